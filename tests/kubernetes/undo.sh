#!/usr/bin/env bash
# Under a real API server and its controllers, a deleted namespace comes back by one `quorate ctl undo`.
#
#   tests/kubernetes/undo.sh target/release/quorate
#
# deleted_namespace.py has the checks, and `machine` says what is needed.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 1 ] || { echo "usage: $0 QUORATE" >&2; exit 2; }
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
[ -n "${IN_MACHINE:-}" ] || exec tests/kubernetes/machine tests/kubernetes/undo.sh "$program"
# shellcheck source=tests/kubernetes/lib.sh
. tests/kubernetes/lib.sh

make_credentials
daemon store "$program" start --data-dir /var/lib/quorate
start_api_server "the API server is ready"
daemon controllers kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 \
    --root-ca-file=/etc/kubernetes/pki/ca.crt --kube-api-qps=200 --kube-api-burst=400
must "the controllers run" kubectl get serviceaccount default
tests/kubernetes/deleted_namespace.py "$program"
check "a deleted namespace comes back whole, and nothing else changes" 0 $?
[ "$failed" -eq 0 ] || tail -n 15 "$LOGS"/{store,api-server,controllers}.log >&2
summary
