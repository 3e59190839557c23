#!/usr/bin/env bash
# Under a real API server with its controllers and a kubelet, the store switches from etcd to Quorate and back.
#
#   tests/kubernetes/switches.sh target/release/quorate
#
# SECRETS_MB (1000) is the size of the data, and ROUNDS (20) the number of switches in each direction.
# RATE (100) is the number of writes a second. etcd must commit as many one after the other, which a busy machine prevents.
# switches.py runs both clusters and has the checks. It needs etcd and etcdctl of 3.5 on the path, cc, and what `machine` needs.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 1 ] || { echo "usage: $0 QUORATE" >&2; exit 2; }
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
[ -n "${IN_MACHINE:-}" ] || exec tests/kubernetes/machine tests/kubernetes/switches.sh "$program"
# shellcheck source=tests/kubernetes/lib.sh
. tests/kubernetes/lib.sh
# shellcheck source=tests/kubernetes/node.sh
. tests/kubernetes/node.sh
etcd=$(command -v etcd) || { echo "$0 needs etcd on the path" >&2; exit 2; }
megabytes=${SECRETS_MB:-1000}

make_credentials
start_containerd
tests/kubernetes/switches.py "$program" "$etcd" "$LOGS" "$megabytes" "${ROUNDS:-20}" "${RATE:-100}" &
switches=$!
until "$program" ctl get any >/dev/null 2>&1; do
    kill -0 $switches 2>/dev/null || { check "both clusters and the relay start" yes no; summary; exit; }
    sleep 1
done
# No event may expire during the run. The lag, and a comparison of all keys, must fit between two compactions.
# Go would let the API server grow to twice its caches, for which the six members leave no room.
GOMEMLIMIT=8GiB start_api_server "the API server is ready" --event-ttl=24h --etcd-compaction-interval=$((30 + megabytes / 20))s
daemon controllers kube-controller-manager --kubeconfig="$KUBECONFIG" --secure-port=0 --root-ca-file=/etc/kubernetes/pki/ca.crt
controllers=$!
start_kubelet --kubeconfig="$KUBECONFIG" </dev/null
must "the controllers and the kubelet run" kubectl get serviceaccount/default node/a
# switches.py waits for this proxy, which has the credentials.
daemon proxy kubectl proxy --port 8001
wait $switches
check "the switches lose nothing, and rebuild no cache" 0 $?
check "the controller manager is still the leader" yes "$(kill -0 $controllers && echo yes)"
[ "$failed" -eq 0 ] || tail -n 15 "$LOGS"/tools/*/log "$LOGS/api-server.log" >&2
summary
