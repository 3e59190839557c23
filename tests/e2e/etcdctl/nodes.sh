# For etcdctl.sh: starts and asks the nodes, of Quorate or of etcd. Sourced, not run.

# start_node N [FLAG...]
start_node() {
    # What Quorate does by itself, etcd does when it is told to.
    [[ $(basename "$program") == etcd* ]] || set -- "$@" --auto-promote-learners=false
    nodes start "$@" --bcrypt-cost 4 >/dev/null
}

# Waits until keys are served at these endpoints.
await_service() {
    local endpoint
    for endpoint in "$@"; do
        for _ in $(seq 300); do
            "$etcdctl" --endpoints "$endpoint" get none --command-timeout 2s >/dev/null 2>&1 && continue 2
            sleep 0.1
        done
        echo "nothing is served at $endpoint" >&2
        exit 1
    done
}

# Three nodes, which every command asks unless it is told otherwise.
start_cluster() {
    local n
    open_cluster "$program"
    # This pattern matches the address of any node.
    host="$net.[1-4]"
    for n in 1 2 3; do start_node "$n"; done
    await_service "$(endpoint 1)" "$(endpoint 2)" "$(endpoint 3)"
    asked=$(endpoint 1),$(endpoint 2),$(endpoint 3)
}

# Waits until the three nodes have applied all that was acknowledged. etcdctl asks any of them, and some calls are
# answered from what that node knows.
catch_up() {
    await_service "$(endpoint 1)" "$(endpoint 2)" "$(endpoint 3)"
}

# at N ARGUMENT...: etcdctl that asks this node only.
at() {
    local n=$1
    shift
    asked=$(endpoint "$n") ctl "$@"
}
