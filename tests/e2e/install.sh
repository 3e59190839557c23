#!/usr/bin/env bash
# Installs the program from this repository, as a stranger would from its address:
#
#   tests/e2e/install.sh TARGET       where to build
#
# What is not committed is left out.
set -uo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
target=$(realpath "$1")
# Both attempts must install the same commit, even if HEAD moves in between.
commit=$(git rev-parse HEAD)

install() {
    CARGO_NET_RETRY=0 cargo install --quiet --debug --locked --git "file://$PWD" --rev "$commit" \
        --root "$scratch/root" --target-dir "$target" "$@" quorate-cli
}

# Without a network the first call only clones the repository. The second then has all that it needs.
install 2>"$scratch/first.err" || install --offline || { cat "$scratch/first.err" >&2 && false; }
check "the program is installed" 0 $?
version=$(cargo pkgid -p quorate-cli | sed 's/.*@//')
check "the installed program runs" "quorate $version" "$("$scratch/root/bin/quorate" --version)"
summary
