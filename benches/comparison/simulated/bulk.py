"""Transfers of a whole data set, to a new member and to a client."""

import statistics
import time

from hardware import probes
from hardware.conditions import Condition
from hardware.network import LinkSpeed, ip

from ..client import fill, write
from ..clusters import EtcdCluster
from ..process import Failure, wait_until
from ..workloads import listed_keys, load_objects
from .api import Connection
from .catalog import Figures, Job
from .cluster import SimulatedCluster, running
from .load import open_loop

LONG_DISTANCE = Condition(links=(LinkSpeed(rtt_ms=100, megabits_per_second=200),) * 3, disks=())
VALUE_BYTES = 5000
# By default, etcd 3.5 first truncates its log after 100,000 entries. Until then, it would send no snapshot.
LOG_ENTRIES = 101_000
MAX_LAG_REVISIONS = 10
PAGE_KEYS = 500


def catch_up(job: Job) -> Figures:
    megabytes = 10 if job.quick else 300
    with running(job, LONG_DISTANCE, size=1, snapshot_count=1000 if job.quick else None) as cluster:
        fill(cluster, megabytes * probes.MEGABYTE // VALUE_BYTES, val_size=VALUE_BYTES)
        write(cluster, "put", clients=300, total=8000 if job.quick else LOG_ENTRIES, key_size=8, key_space=100, val_size=1)
        # The leader finishes its background work during this transfer.
        tcp_seconds = probes.transfer_seconds(cluster.hosts[0], cluster.hosts[2], megabytes)
        learner = cluster.add_learner()
        sent_before = cluster.network.sent_bytes()
        with open_loop([cluster.connections[0].put], per_second=10):
            began = time.monotonic()
            cluster.start(learner)
            wait_until("the learner has caught up", lambda: has_caught_up(cluster, learner), seconds=300, pause=0.1)
            seconds = time.monotonic() - began
        if not cluster.got_snapshot(learner):
            raise Failure("the learner caught up without a snapshot")
        sent = (cluster.network.sent_bytes() - sent_before) / probes.MEGABYTE
        return {"seconds": seconds, "tcp_seconds": tcp_seconds, "data_mb": megabytes, "sent_mb": sent}


def has_caught_up(cluster: SimulatedCluster, learner: int) -> bool:
    cluster.check_running()
    revision = cluster.connections[learner].revision(serializable=True)
    return revision is not None and revision > cluster.revision(0) - MAX_LAG_REVISIONS


def listing(job: Job) -> Figures:
    ip("link set lo up")
    keys = listed_keys(job)
    cluster = EtcdCluster(job.system, job.scratch)
    cluster.logs = job.logs
    with cluster:
        load_objects(cluster, job)
        leader = Connection(cluster.address(cluster.leader()))
        times = [list_seconds(leader, keys["prefix"].encode(), keys["key_space"]) for _ in range(5)]
    return {"seconds": statistics.median(times), "first_seconds": times[0]}


def list_seconds(connection: Connection, prefix: bytes, expected_keys: int) -> float:
    """Lists a prefix page by page at one revision, as the Kubernetes API server does."""
    end = prefix + b"\xff"
    began = time.monotonic()
    page = connection.read(prefix, range_end=end, limit=PAGE_KEYS)
    revision = page.header.revision
    listed = len(page.kvs)
    while page.more:
        page = connection.read(page.kvs[-1].key + b"\0", range_end=end, limit=PAGE_KEYS, revision=revision)
        listed += len(page.kvs)
    if listed != expected_keys:
        raise Failure(f"the list returned {listed} keys instead of {expected_keys}")
    return time.monotonic() - began
