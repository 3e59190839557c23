"""Disk writes and network traffic of a cluster whose keys do not change."""

import statistics
import time
from contextlib import ExitStack

from hardware.conditions import Condition
from hardware.network import LinkSpeed

from ..client import fill
from ..process import Failure
from .catalog import Figures, Job
from .cluster import SimulatedCluster, running
from .load import kept_alive

LOCAL = Condition(links=(LinkSpeed(rtt_ms=1),) * 3, has_journal=True)
# Linux writes back dirty pages after 30 s, so the writes of the preparation have finished by then.
SETTLE_SECONDS = 40


def idle(job: Job) -> Figures:
    return hourly_cost(job, lease_count=0)


def leases(job: Job) -> Figures:
    return hourly_cost(job, lease_count=30)


def hourly_cost(job: Job, lease_count: int) -> Figures:
    seconds = 10 if job.quick else 180
    with running(job, LOCAL) as cluster, ExitStack() as loads:
        fill(cluster, 1000, val_size=3000)
        sessions = [loads.enter_context(kept_alive(cluster.connections[index % 3], ttl=10)) for index in range(lease_count)]
        time.sleep(2 if job.quick else SETTLE_SECONDS)
        before = byte_counts(cluster)
        time.sleep(seconds)
        after = byte_counts(cluster)
        if any(session.expired or not session.connection.keep_alive(session.lease) for session in sessions):
            raise Failure("a lease expired although it was kept alive")
    return {f"{name}_mb_per_hour": (after[name] - before[name]) / 1e6 * 3600 / seconds for name in before}


def byte_counts(cluster: SimulatedCluster) -> Figures:
    return {
        "disk": statistics.mean(disk.state.written_bytes for disk in cluster.disks),
        "network": cluster.network.sent_bytes(),
    }
