# Provisions a Kubernetes node that runs pods. Sourced after lib.sh, not run.
# shellcheck shell=bash disable=SC2154,SC2034  # lib.sh sets and reads the other variables.

pod_network=${POD_NETWORK:-10.0.0.0/24}
api_address=${API_ADDRESS:-10.96.0.1}

# load_image TAG PROGRAM NAME...
load_image() { tests/kubernetes/image.py "$@" | ctr -n k8s.io images import - >/dev/null; }

start_containerd() {
    cat >"$LOGS/containerd.toml" <<TOML
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:test"
  restrict_oom_score_adj = true
  disable_apparmor = true
  cni = {bin_dir = "$TOOLS/debian/usr/lib/cni"}
TOML
    daemon containerd containerd --config "$LOGS/containerd.toml"
    retry ctr version
    printf '#include <unistd.h>\nint main(void) { for (;;) pause(); }\n' | cc -static -x c -o "$LOGS/pause" -
    load_image localhost/pause:test "$LOGS/pause" pause
}

# start_kubelet [FLAG...]: starts it with the settings on standard input, and those that this machine needs.
start_kubelet() {
    cat - /dev/fd/3 >"$LOGS/kubelet.yaml" 3<<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
volumePluginDir: $LOGS/plugins
authentication: {x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
failSwapOn: false
failCgroupV1: false
resolvConf: ""
makeIPTablesUtilChains: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
# A share of a large disk would be far more than the tests need.
evictionHard: {nodefs.available: 200Mi}
YAML
    daemon kubelet kubelet --config="$LOGS/kubelet.yaml" --node-ip="$node_address" "$@"
}

# start_whole_kubernetes QUORATE VOLUMES: starts a Kubernetes with a network for pods, DNS and volumes, whose store is that program.
# Without start_kube_proxy, only the addresses of pods and of the API work. Nothing enforces network policies.
start_whole_kubernetes() {
    # The API server itself listens at the address and the port of the Service `kubernetes`.
    api_port=443
    ip address add "$api_address" dev lo
    make_credentials
    mkdir -p /etc/cni/net.d
    cat >/etc/cni/net.d/10-pods.conflist <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "node", "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$pod_network", "gateway": "$node_address",
    "routes": [{"dst": "$service_network"}]}}]}
JSON
    daemon store "$1" start --data-dir /var/lib/quorate
    start_containerd
    start_api_server --kubelet-preferred-address-types=InternalIP \
        --kubelet-client-certificate=/etc/kubernetes/pki/apiserver-kubelet-client.crt \
        --kubelet-client-key=/etc/kubernetes/pki/apiserver-kubelet-client.key
    daemon controllers kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 \
        --root-ca-file=/etc/kubernetes/pki/ca.crt --pvclaimbinder-sync-period=2s
    # A pod can stay pending although its claim is bound. By default, the scheduler would retry only after five minutes.
    daemon scheduler kube-scheduler --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 \
        --pod-max-in-unschedulable-pods-duration=10s
    # By default, a changed ConfigMap would take a minute to reach the pods.
    start_kubelet --kubeconfig="$KUBECONFIG" <<<"clusterDNS: ['$node_address']"$'\nclusterDomain: cluster.local\nsyncFrequency: 5s'
    start_dns
    make_volumes "$2"
    retry kubectl wait --for=condition=Ready node/a --timeout=1s
    retry kubectl get serviceaccount default
}

# Makes the cluster IPs of Services work. The zeros keep kube-proxy from changing settings that the host shares.
start_kube_proxy() {
    echo 1 >/proc/sys/net/ipv4/ip_forward
    ip route add "$service_network" dev node src "$node_address"
    daemon kube-proxy kube-proxy --kubeconfig="$KUBECONFIG" --masquerade-all --oom-score-adj=0 \
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
    retry curl -fs http://127.0.0.1:10256/healthz
}

start_dns() {
    cat >"$LOGS/Corefile" <<COREFILE
cluster.local {
    bind $node_address
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG $(kubectl config current-context)
    }
}
COREFILE
    daemon dns coredns -conf "$LOGS/Corefile"
    rm -f /etc/resolv.conf
    echo "nameserver $node_address" >/etc/resolv.conf
}

# make_volumes COUNT: each is a folder in /var/lib/volumes that is used once, so a new claim always gets an empty one.
make_volumes() {
    local number
    {
        cat <<YAML
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
YAML
        for number in $(seq "$1"); do
            mkdir -p "/var/lib/volumes/v$number"
            cat <<YAML
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: v$number}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/v$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [a]}]}]}
YAML
        done
    } | kubectl create -f - >/dev/null
}
