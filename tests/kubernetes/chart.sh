#!/usr/bin/env bash
# The Helm chart on a real Kubernetes, under writes that are all checked.
#
#   tests/kubernetes/chart.sh target/release/quorate [SCENE...]
#
# chart_scenes.py has the scenes. Without a name all of them run, and `short` names a few that no clock decides.
# The scene `ipv6` runs only alone, because it needs another network.
# IMAGE=target/packages/quorate_VERSION_image.tar runs the pods from that archive, and not from an image of QUORATE.
#
# It needs cc, curl, openssl, `weed` of SeaweedFS, and what `machine` needs.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -ge 1 ] || { echo "usage: $0 QUORATE [SCENE...]" >&2; exit 2; }
command -v weed >/dev/null || { echo "$0 needs weed, the program of SeaweedFS" >&2; exit 2; }
program=$(realpath "$1")
[ -z "${IMAGE:-}" ] || IMAGE=$(realpath "$IMAGE")
cd "$(dirname "$0")/../.." || exit
[ -n "${IN_MACHINE:-}" ] || exec tests/kubernetes/machine tests/kubernetes/chart.sh "$program" "${@:2}"
# shellcheck source=tests/kubernetes/lib.sh
. tests/kubernetes/lib.sh
# shellcheck source=tests/kubernetes/node.sh
. tests/kubernetes/node.sh
export HELM_CACHE_HOME=$scratch HELM_CONFIG_HOME=$scratch HELM_DATA_HOME=$scratch KUBECACHEDIR=$scratch
image=localhost/quorate/etcd:$(sed -n 's/^appVersion: //p' packaging/helm/quorate/Chart.yaml)

daemon s3 env PYTHONPATH=tests/backup tests/kubernetes/s3.py 10.0.0.1 "$LOGS/s3"
s3=$!
# The service has files in /tmp, which s3.py removes when it is asked to end.
trap 'kill $s3 && wait $s3; cleanup' EXIT
# Each volume is used once.
[ "${2:-}" = short ] && VOLUMES=20 || VOLUMES=160
if [ "${2:-}" = ipv6 ]; then
    node_address=fd00:10::1 pod_network=fd00:10::/64 api_address=fd00:96::1 service_network=fd00:96::/112
    ip address add $node_address/64 dev node nodad
fi
start_whole_kubernetes "$program"
if [ -n "${IMAGE:-}" ]; then ctr -n k8s.io images import "$IMAGE" >/dev/null; else load_image "$image" "$program" quorate; fi
ctr -n k8s.io images tag "$image" localhost/quorate/etcd:next >/dev/null
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null

must "the bucket works" test -s "$LOGS/s3/variables"
echo "backup.key=$(openssl rand -hex 32)" |
    kubectl create secret generic bucket --from-env-file="$LOGS/s3/variables" --from-env-file=/dev/stdin >/dev/null
export ROOT_PASSWORD=sesame
kubectl create secret generic root --from-literal=password=$ROOT_PASSWORD >/dev/null

S3_PROCESS=$(<"$LOGS/s3/process") tests/kubernetes/chart_scenes.py "$program" "${@:2}"
check "the chart gets through all scenes" 0 $?
if [ "$failed" -ne 0 ]; then
    kubectl get pods,pvc --all-namespaces -o wide
    kubectl get events --all-namespaces --field-selector type=Warning | tail -n 15
    tail -n 25 /var/log/pods/*/*/*.log
fi >&2
summary
