#!/usr/bin/env bash
# A real API server whose Secrets are twice the memory of its store is restarted, becomes ready, and lists them all.
#
#   tests/kubernetes/secrets.sh target/release/quorate
#
# SECRETS_MB (1000) is the size of all Secrets, 250 kB each, and STORE_MIB (512) the limit of the store's control group.
# The API server itself takes about six times SECRETS_MB. `machine` says what else is needed.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 1 ] || { echo "usage: $0 QUORATE" >&2; exit 2; }
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
[ -n "${IN_MACHINE:-}" ] || exec tests/kubernetes/machine tests/kubernetes/secrets.sh "$program"
# shellcheck source=tests/kubernetes/lib.sh
. tests/kubernetes/lib.sh
count=$((${SECRETS_MB:-1000} * 4))
group=/sys/fs/cgroup/memory/store

store() {
    echo $BASHPID >$group/cgroup.procs
    exec "$program" start --data-dir /var/lib/quorate
}

# secrets create|list: by a proxy, which has the credentials.
secrets() { tests/kubernetes/large_secrets.py "$1" http://127.0.0.1:8001 "$count"; }

make_credentials
mkdir $group
echo "${STORE_MIB:-512}M" >$group/memory.limit_in_bytes || exit 2
echo 0 >$group/memory.swappiness
daemon store store
store=$!
start_api_server "the API server is ready"
daemon proxy kubectl proxy --port 8001
must "a namespace is made" kubectl create namespace large
check "the Secrets are created" "$count" "$(secrets create)"

kill -9 "$api_server"
wait "$api_server" 2>/dev/null
start_api_server "the restarted API server is ready"
started=$SECONDS
check "it lists all Secrets, in pages and at once, each with its data" "$count $count" "$(secrets list)"
echo "both lists took $((SECONDS - started)) s"
check "the store still runs" yes "$(kill -0 "$store" && echo yes)"
check "nothing was killed for memory" "oom_kill 0" "$(grep '^oom_kill ' $group/memory.oom_control)"
check_like "the store is healthy" "is healthy" "$("$program" ctl endpoint health 2>&1)"
echo "the store's most resident memory: $(awk '/^VmHWM/ {print int($2 / 1024), "MiB"}' "/proc/$store/status")"
[ "$failed" -eq 0 ] || tail -n 15 "$LOGS"/{store,api-server}.log >&2
summary
