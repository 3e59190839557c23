#!/usr/bin/env bash
# Publishes both images and the chart to a registry of its own, and reads them back. It needs root for its namespace.
#
#   tests/e2e/publish.sh AMD64-IMAGE.tar ARM64-IMAGE.tar
set -uo pipefail
[ $$ -eq 1 ] || exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
# shellcheck source=tests/e2e/lib.sh
. "$(dirname "$0")/lib.sh"
export HOME=$scratch
registry=127.0.0.1:5000
ip link set lo up
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $scratch/blobs}}, http: {addr: '$registry'}}" >"$scratch/registry.yml"
launch registry docker-registry serve "$scratch/registry.yml"
await '{}' curl -s $registry/v2/

"$(dirname "$0")/../../packaging/publish" $registry/ours "$@" >/dev/null
check "the images and the chart are pushed" 0 $?
image=$(helm template --plain-http oci://$registry/ours/charts/quorate | sed -n 's/.* image: //p' | tr -d '"' | sort -u)
check "the chart names the pushed image" $registry/ours/etcd "${image%:*}"
for machine in amd64:X86-64 arm64:AArch64; do
    buildah=(buildah --storage-driver vfs --root "$scratch/${machine%:*}" --runroot "$scratch/state")
    root=$("${buildah[@]}" mount "$("${buildah[@]}" from --quiet --tls-verify=false --arch "${machine%:*}" "$image")")
    check_like "${machine%:*} gets its own program" "${machine#*:}" "$(readelf -h "$root/usr/local/bin/etcd")"
done
summary
