# Helpers for the scripts that run inside tests/systems/vm. Sourced, not run.
# shellcheck shell=bash

[ "$PWD" = /in ] || { echo "this script changes the system: run it with .ci/run systemd" >&2 && exit 2; }
# shellcheck source=tests/e2e/lib.sh
. ./lib.sh

ctl() { quorate ctl --dial-timeout 60s --command-timeout 60s "$@" 2>&1; }
# shellcheck disable=SC2120  # Only some scripts pass flags.
value() { ctl get key --print-value-only "$@"; }
property() { systemctl show --value --property "$1" quorate; }
succeeds() { check_like "$* succeeds" "exit code 0$" "$("$@" 2>&1; echo "exit code $?")"; }

# status_with PATTERN: prints the first status that matches, or the last one. An emulated machine can miss its deadline.
status_with() {
    local output
    for _ in $(seq 10); do
        output=$(quorate status 2>&1)
        [[ $output =~ $1 ]] && break
    done
    echo "$output"
}
