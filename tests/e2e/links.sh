#!/usr/bin/env bash
# Builds the example service against the crates as they would be published, and uses it:
#
#   tests/e2e/links.sh TARGET       where to build
set -uo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
target=$(realpath "$1")

build() (
    # Each crate as an archive, with nothing beside it but the others.
    packaging/published-crates | xargs cargo package --quiet --no-verify --allow-dirty --target-dir "$scratch/packaged" || exit
    mkdir "$scratch/crates" && cp -r examples/links "$scratch/links" && rm -rf "$scratch/links/target" || exit
    sed -i '/^\[patch/,/^$/d' "$scratch/links/Cargo.toml"
    echo '[patch.crates-io]' >>"$scratch/links/Cargo.toml"
    for crate in "$scratch"/packaged/package/*.crate; do
        tar -xzf "$crate" -C "$scratch/crates" || exit
        name=$(basename "$crate" | sed -E 's/-[0-9][^-]*\.crate$//')
        case $name in
        quorate | quorate-connections | quorate-node | quorate-raft | quorate-segments | quorate-tls | quorate-wal)
            echo "$name = { path = \"$scratch/crates/$(basename "$crate" .crate)\" }" >>"$scratch/links/Cargo.toml"
            ;;
        esac
    done
    cd "$scratch/links" && CARGO_TARGET_DIR=$target cargo build --quiet
)

check "the packaged crates build a service" "" "$(build 2>&1 | grep -E '^error' -A9)"
program=$target/debug/links
start() {
    "$program" "$1" "127.0.78.1:800$1" "$scratch/data-$1" 2>>"$scratch/links.err" &
    running[$1]=$!
}
for id in 1 2 3; do start $id; done
status() { curl -s -m 10 -o /dev/null -w '%{http_code}' "$@"; }
await 200 status 127.0.78.1:8003/health

check "a link is put" 201 "$(status -X PUT 127.0.78.1:8001/raft -d https://raft.github.io)"
check "the same link is put again" 201 "$(status -X PUT 127.0.78.1:8002/raft -d https://raft.github.io)"
check "a name is taken once" 409 "$(status -X PUT 127.0.78.1:8003/raft -d https://example.org)"
check "another process follows it" "307 https://raft.github.io/" \
    "$(curl -s -o /dev/null -w '%{http_code} %{redirect_url}' 127.0.78.1:8002/raft)"
check "an unknown link" 404 "$(status 127.0.78.1:8002/paxos)"

kill "${running[1]}"
wait "${running[1]}"
check "a process ends cleanly" 0 $?
unset 'running[1]'
check "the others go on" 201 "$(status -X PUT 127.0.78.1:8002/paper -d https://raft.github.io/raft.pdf)"
start 1
await 200 status 127.0.78.1:8001/health
check "it comes back with what it missed" 307 "$(status 127.0.78.1:8001/paper)"
{ kill -9 "${running[2]}" "${running[3]}" && wait "${running[2]}" "${running[3]}"; } 2>/dev/null
check "without a majority it is not healthy" 503 "$(status 127.0.78.1:8001/health)"
summary
