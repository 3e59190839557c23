# Provisions a Kubernetes control plane in `machine`. isolated_machine.py sources this file and calls its functions.
# shellcheck shell=bash

: "${IN_MACHINE:?these functions change /etc and /var/lib, and must run in tests/kubernetes/machine}"
node_address=${NODE_ADDRESS:-10.0.0.1}
service_network=${SERVICE_NETWORK:-10.96.0.0/16}
api_port=6443

# daemon NAME COMMAND...: runs the command in the background with the log NAME.log, and prints its process ID.
daemon() {
    local name=$1
    shift
    "$@" >>"$LOGS/$name.log" 2>&1 &
    echo $!
}

# retry COMMAND...: retries the command until it succeeds, for at most five minutes.
retry() {
    local deadline=$((SECONDS + 300))
    until "$@" >"$LOGS/retry.log" 2>&1; do
        if [ $SECONDS -ge $deadline ]; then
            echo "still failing after five minutes (KEEP=1 keeps the logs): $*" >&2
            tail -5 "$LOGS/retry.log" >&2
            return 1
        fi
        sleep 1
    done
}

# Prints whatever is available: the API server may be down, and not every scenario has all of these logs.
print_diagnostics() {
    kubectl get pods,pvc --all-namespaces -o wide --request-timeout=5s || true
    kubectl get events --all-namespaces --field-selector type=Warning --request-timeout=5s | tail -n 15 || true
    tail -n 25 "$LOGS"/{store,api-server,controllers,scheduler}.log /var/log/pods/*/*/*.log || true
}

# kubeadm_phase PHASE...: runs a phase of `kubeadm init`, with the ClusterConfiguration in $LOGS/cluster.yaml.
kubeadm_phase() {
    mkdir -p "$LOGS/patches"
    cat - "$LOGS/cluster.yaml" >"$LOGS/kubeadm.yaml" <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$node_address", bindPort: $api_port}
nodeRegistration: {name: a, criSocket: "unix:///run/containerd/containerd.sock"}
patches: {directory: $LOGS/patches}
---
kubernetesVersion: $(kubeadm version -o short | cut -d+ -f1)
imageRepository: localhost
encryptionAlgorithm: ECDSA-P256
YAML
    kubeadm init phase "$@" --config "$LOGS/kubeadm.yaml" >"$LOGS/kubeadm.log" 2>&1 || { cat "$LOGS/kubeadm.log" >&2 && exit 2; }
}

# Makes the certificates, and the file for kubectl.
make_credentials() {
    printf 'apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nnetworking: {serviceSubnet: "%s"}\n' "$service_network" >"$LOGS/cluster.yaml"
    kubeadm_phase certs all
    kubeadm_phase kubeconfig super-admin
}

# start_api_server [FLAG...]: starts it with the store at $STORE_URLS or 127.0.0.1:2379, prints its process ID, and waits until it is ready.
start_api_server() {
    local pki=/etc/kubernetes/pki
    daemon api-server kube-apiserver --etcd-servers="${STORE_URLS:-http://127.0.0.1:2379}" --advertise-address="$node_address" --secure-port="$api_port" \
        --service-cluster-ip-range="$service_network" --authorization-mode=RBAC --client-ca-file=$pki/ca.crt \
        --tls-cert-file=$pki/apiserver.crt --tls-private-key-file=$pki/apiserver.key --request-timeout=5m \
        --service-account-key-file=$pki/sa.pub --service-account-signing-key-file=$pki/sa.key \
        --service-account-issuer=https://kubernetes.default.svc "$@"
    retry kubectl get --raw /readyz
}
