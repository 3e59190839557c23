"""The workloads of the comparison. Each is a function of a cluster and the options, and returns figures."""

import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from .client import Client, fill, measure, write
from .clusters import EmptyServer, EtcdCluster, ZooKeeperCluster
from .process import cpu_seconds, wait_until

KEYS = 10_000
# A load that every system carries easily, so that latency shows the disturbance alone.
PACED = {"clients": 100, "rate": 1000}
# A run that the comparison interrupts.
ENDLESS = "10m"
DURING_FAILOVER = {"expects_failover": True, "clients": 8, "conns": 8, "duration": ENDLESS}


def saturate(workload, clients):
    return lambda cluster, options: measure(cluster, workload, options.seconds, clients=clients)


def transactions(cluster, options):
    flags = {}
    if isinstance(cluster, ZooKeeperCluster):
        flags["prefix"] = f"/_qb{time.time_ns() % 16**6:06x}-"
        fill(cluster, 2000, **flags)
    return measure(cluster, "txn", options.seconds, clients=100, key_space=2000, **flags)


def fan_out(cluster, options):
    return measure(cluster, "watch", options.seconds, conns=9, watchers=100 if options.quick else 10_000)


def node_leases(cluster, options):
    nodes = 2000 if options.quick else 130_000
    return measure(cluster, "node-leases", 4 * options.seconds, clients=400, conns=5, key_space=nodes)


def listed_keys(options):
    return {"prefix": "/_qb-pods/", "key_size": 32, "key_space": 1000 if options.quick else 60_000}


def load_objects(cluster, options):
    """Writes each key of the lists twice. A cluster gets them only once, whichever workload comes first."""
    if not cluster.loaded:
        keys = listed_keys(options)
        # A transaction has 50 of these values.
        flags = {"objects": True, "val_size": 5120, "total": 2 * keys["key_space"] // 50}
        cluster.loaded = write(cluster, "fill", clients=16, conns=1, **flags, **keys)
        cluster.settle()
    return cluster.loaded


def lists(**flags):
    def run(cluster, options):
        load_objects(cluster, options)
        return measure(cluster, "list", options.seconds, **flags, **listed_keys(options))

    return run


def hashing(cluster, options):
    load_objects(cluster, options)
    leader, began = cluster.leader(), time.monotonic()
    cluster.request(leader, "/v3/maintenance/hash", {})
    return {"wait_seconds": time.monotonic() - began, "failed": 0}


def restart(cluster, options):
    load_objects(cluster, options)
    follower = (cluster.leader() + 1) % len(cluster.members)
    cluster.kill(follower)
    began = time.monotonic()
    cluster.start(follower)
    wait_until("the follower answers", lambda: cluster.serves_reads(follower), pause=0.01)
    return {"wait_seconds": time.monotonic() - began, "failed": 0}


def idle(cluster, options):
    def used():
        return sum(cpu_seconds(process.pid) for process in cluster.processes.values())

    # Members count as busy for some seconds after their last write.
    time.sleep(2 * options.seconds)
    before, seconds = used(), 5 * options.seconds
    time.sleep(seconds)
    cluster.check_running()
    return {"idle_percent": 100 * (used() - before) / seconds / len(cluster.members), "failed": 0}


def during(cluster, options, event):
    """Measures paced puts until `event` has returned, and at least for the usual time."""
    with Client(cluster, "put", duration=ENDLESS, **PACED) as client:
        client.wait_for(seconds=0)
        began = time.monotonic()
        event()
        event_seconds = time.monotonic() - began
        client.wait_for(seconds=options.seconds, answered=1)
        client.interrupt()
        return client.figures() | {"event_seconds": event_seconds}


def undisturbed(cluster, options):
    return measure(cluster, "put", options.seconds, **PACED)


def compaction(cluster, options):
    fill(cluster, KEYS, total=20 if options.quick else 400)
    cluster.settle()
    return during(cluster, options, cluster.compact)


def snapshot(cluster, options):
    leader = cluster.leader()
    follower = (leader + 1) % len(cluster.members)
    cluster.kill(follower)
    # The leader's log must drop the follower's place: etcd and Quorate keep 5,000 entries before a snapshot.
    write(cluster, "put", clients=500, conns=2, total=8000, val_size=1024)
    # Such a snapshot is due after enough bytes and enough entries.
    fill(cluster, 100 if options.quick else 10_000, val_size=4096, prefix="/_qb-state")
    write(cluster, "put", clients=500, conns=2, total=8000, val_size=1024)

    def rejoin():
        cluster.start(follower)
        wait_until("the follower has caught up", lambda: cluster.has_caught_up(follower, leader), pause=0.1)

    figures = during(cluster, options, rejoin)
    wait_until("the follower reports a snapshot", lambda: cluster.got_snapshot(follower), pause=0.1)
    return figures


def outage(cluster, _options, timeout):
    for member in cluster.members:
        if member not in cluster.processes:
            cluster.start(member)
    cluster.wait_until_ready()
    leader = cluster.leader()
    with Client(cluster, "put", timeout=timeout, **DURING_FAILOVER) as client:
        client.wait_for(seconds=0.3, answered=100)
        cluster.kill(leader)
        return until_writes_resume(client)


def freeze(cluster, _options):
    # Quorate shortens its timeout once it has seen heartbeats for three seconds.
    time.sleep(3.5)
    leader = cluster.leader()
    with Client(cluster, "put", timeout="100ms", **DURING_FAILOVER) as client:
        client.wait_for(seconds=0.3, answered=100)
        cluster.processes[leader].send_signal(signal.SIGSTOP)
        return until_writes_resume(client)


def until_writes_resume(client):
    # Only a count from after the failure can prove that writes have resumed.
    client.wait_for(seconds=client.progress["seconds"] + 0.2)
    client.wait_for(answered=client.progress["answered"] + 100)
    # The final report would wait for each stuck request, and count that silence as a gap.
    return {name: client.progress[name] for name in ("longest_gap_us", "failed")}


@dataclass
class Workload:
    title: str
    # The workloads of a group share one cluster.
    group: str
    clusters: tuple
    run: Callable


ETCD = (EtcdCluster,)
STORES = (*ETCD, ZooKeeperCluster)
ALL = (*STORES, EmptyServer)
WORKLOADS = {
    "get-1": Workload("linearizable read, 1 client", "basic", ALL, saturate("range", 1)),
    "get-100": Workload("linearizable read, 100 clients", "basic", ALL, saturate("range", 100)),
    "get-1000": Workload("linearizable read, 1000 clients", "basic", ALL, saturate("range", 1000)),
    "put-1": Workload("put, 1 client", "basic", ALL, saturate("put", 1)),
    "paced": Workload("1000 puts/s", "basic", STORES, undisturbed),
    "put-100": Workload("put, 100 clients", "basic", ALL, saturate("put", 100)),
    "put-1000": Workload("put, 1000 clients", "basic", ALL, saturate("put", 1000)),
    "mixed": Workload("90 reads to 10 puts, 1000 clients", "basic", STORES, saturate("mixed", 1000)),
    "txn": Workload("transaction, 100 clients", "basic", STORES, transactions),
    "lease": Workload("lease lifecycle, 100 clients", "basic", ETCD, saturate("lease", 100)),
    "watch": Workload("put to 10,000 watchers", "basic", ETCD, fan_out),
    "node-leases": Workload("renewal of node leases", "kubernetes", ETCD, node_leases),
    "list-load": Workload("transaction of 50 large values, 16 clients", "lists", ETCD, load_objects),
    "list-10000": Workload("list in pages of 10,000", "lists", ETCD, lists(page=10_000)),
    "list-whole": Workload("list in one response", "lists", ETCD, lists()),
    "list-reads": Workload("list in one response, with small reads", "lists", ETCD, lists(small_reads=True)),
    "list-500": Workload("list in pages of 500", "lists", ETCD, lists(page=500)),
    "list-count": Workload("count of all keys", "lists", ETCD, lists(count_only=True)),
    "hash": Workload("first Hash request", "lists", ETCD, hashing),
    "restart": Workload("follower restart", "lists", ETCD, restart),
    "idle": Workload("idle member", "quiet", ETCD, idle),
    "freeze": Workload("frozen leader, clients wait 100 ms", "quiet", ETCD, freeze),
    "compaction": Workload("1000 puts/s, compaction", "faults", ETCD, compaction),
    "snapshot": Workload("1000 puts/s, snapshot transfer", "faults", STORES, snapshot),
    "outage": Workload("kill -9, clients wait", "faults", STORES, partial(outage, timeout="20s")),
    "outage-retry": Workload("kill -9, clients wait 250 ms", "faults", STORES, partial(outage, timeout="250ms")),
}
# The rows of --headline in docs/6-reference/performance.md, each with its workload and its metric.
HEADLINE = {
    "Write throughput, 1 client (puts/s)": ("put-1", "throughput"),
    "Write throughput, 100 clients (puts/s)": ("put-100", "throughput"),
    "Write throughput, 1000 clients (puts/s)": ("put-1000", "throughput"),
    "Linearizable read throughput, 1 client (reads/s)": ("get-1", "throughput"),
    "Linearizable read throughput, 100 clients (reads/s)": ("get-100", "throughput"),
    "Linearizable read throughput, 1000 clients (reads/s)": ("get-1000", "throughput"),
    "p99 latency of a linearizable read, 1 client (ms)": ("get-1", "p99"),
    "CPU time per put, 1 client (µs)": ("put-1", "cpu"),
    "CPU time per put, 100 clients (µs)": ("put-100", "cpu"),
    "CPU time per linearizable read, 1 client (µs)": ("get-1", "cpu"),
    "CPU usage of an idle member (% of a core)": ("idle", "idle"),
    "Failover time after the leader is killed (ms)": ("outage", "gap"),
    "Failover time after the leader is killed, with a 250 ms request timeout (ms)": ("outage-retry", "gap"),
}
LISTS = ["list-10000", "list-whole", "list-500", "list-count"]
# The settings of each group's cluster.
GROUPS = {"basic": {}, "kubernetes": {}, "lists": {}, "quiet": {}, "faults": {"snapshot_count": 5000}}
