# shellcheck shell=bash
# A shell script sources this in place of tests/e2e/lib.sh to call command.py. Its clusters end with it.

launcher=$(realpath "$(dirname "${BASH_SOURCE[0]}")/command.py")
# shellcheck source=tests/e2e/lib.sh
. "$(dirname "$launcher")/../e2e/lib.sh"

# open_cluster PROGRAM [NAME...]: makes a cluster of these members, or of n1, n2 and n3, and starts none of them.
# It sets $cluster to the folder and $net to the network, which the functions below use.
open_cluster() {
    [ $# -gt 1 ] || set -- "$1" n1 n2 n3
    cluster=$scratch/cluster-$((++opened_clusters))
    net=$("$launcher" open "$cluster" $$ "$@") || exit
}

# nodes VERB [ARGUMENT...]: command.py lists the verbs.
nodes() { "$launcher" "$1" "$cluster" "${@:2}"; }

endpoint() { echo "$net.$1:26379"; }
client_url() { echo "http://$(endpoint "$1")"; }
peer_url() { echo "http://$net.$1:26380"; }

# It also shows the ends of the logs if the script has failed.
close_clusters() {
    local code=$? cluster
    for cluster in "$scratch"/cluster-*; do
        [ "$code" -eq 0 ] || nodes log >&2 2>/dev/null || true
        nodes close 2>/dev/null || true
    done
}

opened_clusters=0
trap 'close_clusters; cleanup' EXIT
# A command under `timeout` does not see Ctrl-C, and the script would then go on without its nodes.
trap 'exit 130' INT
