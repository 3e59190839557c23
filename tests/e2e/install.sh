#!/usr/bin/env bash
# Installs the binary from the URL of this repository, with and without the laboratory, and runs a development cluster
# with each installation. Uncommitted changes are not included.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
checkout=$PWD
version=$(cargo pkgid -p quorate-cli | sed 's/.*@//')
# Both attempts must install the same commit, even if HEAD moves in between.
commit=$(git rev-parse HEAD)
# Each run has its own loopback address, so concurrent runs do not share a cluster.
host=127.82.$(($$ / 250 % 250)).$(($$ % 250 + 1))

# install NAME CARGO-ARGUMENT...: installs into $scratch/NAME. Cargo runs outside the checkout, away from its settings.
install() (
    cd "$scratch" || exit
    CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 CARGO_NET_RETRY=0 \
        cargo install --quiet --debug --locked --root "$scratch/$1" --target-dir "$scratch/build" "${@:2}" quorate-cli
)

# install_from_repository NAME CARGO-ARGUMENT...
install_from_repository() {
    local arguments=("$@" --git "file://$checkout" --rev "$commit")
    # Without a network the first call only clones the repository. The second then has all that it needs.
    install "${arguments[@]}" 2>"$scratch/first.err" || install "${arguments[@]}" --offline ||
        { cat "$scratch/first.err" >&2 && false; }
}

# Uses the first member, unless $port names another one.
ctl() { "$quorate" ctl --endpoints "$host:${port:-2379}" --dial-timeout 60s --command-timeout 60s "$@" 2>&1; }

start_cluster() {
    launch cluster "$quorate" dev --listen-client "$host:2379"
    await 1 grep -c 'development cluster is ready' "$scratch/cluster"
    check_like "the cluster starts" 'development cluster is ready' "$(cat "$scratch"/cluster{,.err})"
}

# follow_quickstart NAME: tries `quorate dev` and the basic client commands with the installation in $scratch/NAME.
follow_quickstart() {
    local quorate=$scratch/$1/bin/quorate lease
    local first_values=$'config/color\nblue\nconfig/size\nlarge' changes=$'PUT\nconfig/color\ngreen\nDELETE\nconfig/size'
    cd "$scratch/$1" || return
    check "$1: the version" "quorate $version" "$("$quorate" --version)"
    check_like "$1: the manual is built in" "Start a local cluster" "$("$quorate" docs quickstart)"

    start_cluster
    check "$1: three members are healthy" 3 "$(ctl endpoint health --cluster | grep -c ' is healthy')"
    check "$1: two writes" $'OK\nOK' "$(ctl put config/color blue && ctl put config/size large)"
    check "$1: the second member has them" "$first_values" "$(port=22379 ctl get --prefix config/)"

    # The revision makes the watch see both changes, however late it starts.
    launch watch "$quorate" ctl watch --prefix config/ --rev 4 --endpoints "$host:2379" --dial-timeout 60s
    check "$1: an update and a deletion" $'OK\n1' "$(ctl put config/color green && ctl del config/size)"
    await "$changes" cat "$scratch/watch"
    check "$1: the watch prints them" "$changes" "$(cat "$scratch/watch")"
    finish watch TERM
    check "$1: an earlier revision" "$first_values" "$(ctl get --prefix config/ --rev 3)"

    lease=$(ctl lease grant 600 | cut -d' ' -f2)
    check "$1: a key with a lease" OK "$(ctl put services/web 10.0.0.7:8080 --lease "$lease")"
    check "$1: revoking deletes the key" "lease $lease revoked" "$(ctl lease revoke "$lease" && ctl get services/web)"
    check_like "$1: the dashboard is built in" "<title>Quorate" \
        "$(curl --silent --compressed --max-time 60 --noproxy '*' "http://$host:2379/dashboard/")"

    finish cluster TERM
    check "$1: the cluster stops" 0 $?
    start_cluster
    check "$1: the keys survive a restart" green "$(ctl get config/color --print-value-only)"
    finish cluster TERM
    cd "$checkout" || return
}

install_from_repository complete
check "the binary is installed" 0 $?
install_from_repository server --no-default-features
check "the binary without the laboratory is installed" 0 $?
for name in complete server; do
    [ ! -x "$scratch/$name/bin/quorate" ] || follow_quickstart "$name"
done
laboratory_commands() { "$scratch/$1/bin/quorate" --help | grep -cE '^  (learn|lab|sim) '; }
check "only the complete binary has the laboratory" "3 0" "$(laboratory_commands complete) $(laboratory_commands server)"
summary
