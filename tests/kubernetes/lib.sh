# For the scripts beside it, within `machine`. Sourced, not run, from the root of the repository.
# shellcheck shell=bash

# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
export KUBECONFIG=/etc/kubernetes/super-admin.conf
node_address=10.0.0.1 api_port=6443 service_network=10.96.0.0/16

# daemon NAME COMMAND...: runs it in the background until the machine is gone, with a log of that name.
daemon() {
    local name=$1
    shift
    "$@" >>"$LOGS/$name.log" 2>&1 &
}

# must WHAT COMMAND...: repeats the command until it succeeds. After five minutes the script ends as failed.
must() {
    local what=$1 end=$((SECONDS + 300))
    shift
    until "$@" >"$LOGS/must.log" 2>&1; do
        if [ $SECONDS -ge $end ]; then
            check "$what (KEEP=1 keeps the logs)" "" "$(tail -5 "$LOGS/must.log" && echo "not within five minutes")"
            summary
            exit
        fi
        sleep 1
    done
    check "$what" "" ""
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

# start_api_server WHAT [FLAG...]: starts one with the store at 127.0.0.1:2379, and waits for it. Its process is $api_server.
start_api_server() {
    local started=$SECONDS pki=/etc/kubernetes/pki
    daemon api-server kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$node_address" --secure-port="$api_port" \
        --service-cluster-ip-range="$service_network" --authorization-mode=RBAC --client-ca-file=$pki/ca.crt \
        --tls-cert-file=$pki/apiserver.crt --tls-private-key-file=$pki/apiserver.key --request-timeout=5m \
        --service-account-key-file=$pki/sa.pub --service-account-signing-key-file=$pki/sa.key \
        --service-account-issuer=https://kubernetes.default.svc "${@:2}"
    # shellcheck disable=SC2034 # For the scripts that end it.
    api_server=$!
    must "$1" kubectl get --raw /readyz
    echo "$1 after $((SECONDS - started)) s"
}
