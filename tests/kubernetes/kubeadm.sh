#!/usr/bin/env bash
# Follows docs/3-run/kubernetes-control-plane.md on one node: kubeadm's static pods of etcd and the API server, run by a real kubelet, move to
# Quorate, are restored as docs/3-run/disaster-recovery.md says, and move back. Quorate then follows etcd, and takes its place.
# Last, a new control plane begins on Quorate.
#
#   tests/kubernetes/kubeadm.sh target/release/quorate
#
# It needs etcd and etcdutl of 3.5 or later on the path, cc, and what `machine` needs.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 1 ] || { echo "usage: $0 QUORATE" >&2; exit 2; }
command -v etcdutl >/dev/null || { echo "$0 needs etcd and etcdutl 3.5 or later on PATH" >&2; exit 2; }
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
[ -n "${IN_MACHINE:-}" ] || exec tests/kubernetes/machine tests/kubernetes/kubeadm.sh "$program"
# shellcheck source=tests/kubernetes/lib.sh
. tests/kubernetes/lib.sh
# shellcheck source=tests/kubernetes/node.sh
. tests/kubernetes/node.sh
# shellcheck source=tests/e2e/page.sh
. tests/e2e/page.sh
page=docs/3-run/kubernetes-control-plane.md
etcds_version=$(etcd --version | sed -n 's/^etcd Version: //p')
our_version=$("$program" start --version | sed -n 's/^etcd Version: //p')
mkdir "$scratch/bin"
ln -s "$program" "$scratch/bin/quorate"
PATH=$scratch/bin:$PATH

start_node() {
    start_containerd
    load_image "localhost/etcd:$etcds_version" "$(command -v etcd)" etcd
    load_image "localhost/kube-apiserver:$(kubeadm version -o short | cut -d+ -f1)" "$(command -v kube-apiserver)" kube-apiserver
    tests/kubernetes/image.py "$(grep -om1 'localhost/quorate/etcd:[0-9a-z.-]*' $page)" "$program" quorate etcd \
        >"$scratch/$(grep -om1 'quorate_.*_image.tar' $page)"
    mkdir -p /etc/kubernetes/manifests
    start_kubelet <<<$'staticPodPath: /etc/kubernetes/manifests\nenableServer: false'
}

# in_shell COMMANDS: runs them in the shell that the page sets up, for a cluster of one node. Each must succeed.
in_shell() {
    (cd "$scratch" && timeout 300 bash -ec "$(sed 's/,b=.*//; /^OLD=/s/,.*//' "$scratch"/{there,beside}/1)"$'\n'"$1")
}

follow() {
    local step code
    for step in "$@"; do
        in_shell "$(cat "$scratch/$step")" >"$LOGS/step.log" 2>&1
        code=$?
        check "$(cat "$scratch/$step")" 0 "$code"
        [ "$failed" -eq 0 ] || { tail "$LOGS/step.log" >&2; summary; exit; }
    done
}

objects() { kubectl get secrets,namespaces -o 'jsonpath={range .items[*]}{.metadata.uid} {.metadata.resourceVersion} {.data}{"\n"}{end}'; }

# serves NAME VERSION [PORT]: the store is that program, has the objects that were noted, and takes another.
serves() {
    check_like "$1 is the store" "\"Version\" : \"$2\"" "$(in_shell "ETCDCTL_ENDPOINTS=https://127.0.0.1:${3:-2379} quorate ctl endpoint status -w fields")"
    [ ! -e "$scratch/objects" ] || check "$1 has all objects, at their revisions" "$(cat "$scratch/objects")" "$(objects)"
    must "$1 takes a write" kubectl create secret generic "$1" --from-literal "written-to=$1"
    objects >"$scratch/objects"
}

blocks $page "Loading the image" sh "$scratch/image"
blocks $page "Creating a control plane" yaml "$scratch/new"
blocks $page "Flags, probes and memory" yaml "$scratch/memory"
blocks $page "Live migration" sh "$scratch/beside"
blocks $page "Offline migration" sh "$scratch/there"
blocks $page "Migrating back to etcd" sh "$scratch/back"
blocks docs/3-run/disaster-recovery.md "Before you begin" sh "$scratch/shell"
blocks docs/3-run/disaster-recovery.md "Kubernetes control plane" sh "$scratch/node"
blocks docs/3-run/disaster-recovery.md "Restoring a backup" sh "$scratch/restore"
sed 's/,b=.*//' "$scratch"/{shell/1,there/1,node/1,restore/{1,2,3,5,6}} >"$scratch/restore/all"
make_credentials
start_node
echo "etcd: {local: {imageTag: $etcds_version}}" >>"$LOGS/cluster.yaml"
kubeadm_phase etcd local
kubeadm_phase control-plane apiserver
must "the control plane starts with etcd" kubectl get --raw /readyz
serves etcd "$etcds_version"

follow image/1 there/{2,3,4,5,6}
serves quorate "$our_version"
follow there/3
must "a write after the backup" kubectl create secret generic later
follow there/2 restore/all there/6
serves restored "$our_version"
follow there/{2,3} back/1 there/6
serves etcd-again "$etcds_version"

rm -rf /var/lib/etcd.old
follow beside/{2,3,4}
serves relayed-etcd "$etcds_version" 2579
follow beside/5
serves relayed-quorate "$our_version" 2579
for probe in {2381,2481}/{livez,readyz}; do must "the probe $probe while etcd follows" curl -fs "http://127.0.0.1:$probe"; done
follow beside/6
serves relayed-etcd-again "$etcds_version" 2579
for probe in {2381,2481}/{livez,readyz}; do must "the probe $probe while Quorate follows" curl -fs "http://127.0.0.1:$probe"; done
follow beside/{5,7,8}
must "etcd ends after following" bash -c '! curl -s http://127.0.0.1:2381/livez'
serves quorate-alone "$our_version" 2579
follow beside/9
serves quorate-in-place "$our_version"
check_like "the member has the addresses that kubeadm expects" "a, https://$node_address:2380, https://$node_address:2379," \
    "$(in_shell "quorate ctl member list")"

follow there/2
rm /etc/kubernetes/manifests/etcd.yaml
must "etcd ends" bash -c '! pgrep -x etcd'
rm -r /var/lib/etcd "$scratch/objects"
cp "$scratch/new/1" "$LOGS/cluster.yaml"
cp "$scratch/memory/1" "$LOGS/patches/etcd.yaml"
kubeadm_phase etcd local
follow there/6
serves new-quorate "$our_version"
for probe in livez readyz; do must "kubeadm's probe /$probe" curl -fs "http://127.0.0.1:2381/$probe"; done
group=$(sed -n 's/^[0-9]*:memory://p' "/proc/$(pgrep -x etcd)/cgroup")
check "the memory limit holds" $((1 << 30)) "$(cat "/sys/fs/cgroup/memory$group/memory.limit_in_bytes")"
summary
