"""Request latency at the leader (member 0) and at a follower (member 1)."""

import random
import statistics
import time
from contextlib import ExitStack

from hardware import probes
from hardware.conditions import CONDITIONS, Condition
from hardware.network import LinkSpeed

from ..process import Failure, wait_until
from .api import TIMEOUT_SECONDS
from .catalog import Figures, Job
from .cluster import SimulatedCluster, running
from .load import Call, open_loop, timed

ROLES = ["leader", "follower", "other_follower"]
# Each member receives this many puts, and as many reads.
REQUESTS_PER_SECOND = 10
WARM_UP_SECONDS = 1
DISTANT = Condition(links=(LinkSpeed(rtt_ms=100),) * 3)
VERY_DISTANT = Condition(links=(LinkSpeed(rtt_ms=520),) * 3)


def under_condition(job: Job) -> Figures:
    condition = CONDITIONS[job.scenario]
    figures = {}
    with running(job, Condition(has_journal=condition.has_journal)) as cluster:
        if job.scenario == "slow-leader":
            figures["healthy_put_ms"] = mixed_load(cluster, job)["leader_put_ms"]
        cluster.simulate(condition)
        return figures | mixed_load(cluster, job) | measure_hardware(cluster)


def leader_read(job: Job) -> Figures:
    with running(job, DISTANT) as cluster:
        return mixed_load(cluster, job) | measure_hardware(cluster)


def follower_read(job: Job) -> Figures:
    with running(job, DISTANT) as cluster:
        calls = []
        for _ in range(5 if job.quick else 15):
            # Random pauses keep the reads from synchronizing with heartbeats.
            time.sleep(random.uniform(0.12, 0.25))
            calls.append(timed(cluster.connections[1].read))
        return summarize("follower_read", calls) | measure_hardware(cluster)


def failed_reads(job: Job) -> Figures:
    count = 10 if job.quick else 45
    with running(job, VERY_DISTANT) as cluster:
        # TCP needs a few round trips to adapt its retransmission timeout.
        time.sleep(5)
        follower = cluster.connections[(cluster.leader() + 1) % 3]
        with open_loop([follower.read], per_second=3) as calls:
            wait_until("all reads have finished", lambda: len(calls) >= count)
        first = sorted(calls, key=lambda call: call.began)[:count]
        return {"reads": count, "failed": sum(call.failed for call in first)} | measure_hardware(cluster)


def mixed_load(cluster: SimulatedCluster, job: Job) -> Figures:
    term = cluster.term()
    start = time.monotonic() + WARM_UP_SECONDS
    with ExitStack() as loads:
        series = {
            f"{role}_{kind}": loads.enter_context(open_loop([request], REQUESTS_PER_SECOND))
            for role, connection in zip(ROLES, cluster.connections, strict=True)
            for kind, request in (("put", connection.put), ("read", connection.read))
        }
        time.sleep(WARM_UP_SECONDS + (2 if job.quick else 10))
        end = time.monotonic()
    failed = sum(call.failed for calls in series.values() for call in calls)
    figures: Figures = {"new_terms": cluster.term() - term, "failed": failed}
    for name, calls in series.items():
        figures |= summarize(name, [call for call in calls if start <= call.began <= end])
    return figures


def summarize(name: str, calls: list[Call]) -> Figures:
    """A failed request counts as a timeout, so that failing early cannot improve a result."""
    if all(call.failed for call in calls):
        raise Failure(f"no request succeeded while measuring {name}")
    times = [1000 * TIMEOUT_SECONDS if call.failed else call.milliseconds for call in calls]
    deciles = statistics.quantiles(times, n=10, method="inclusive")
    return {f"{name}_ms": statistics.median(times), f"{name}_p90_ms": deciles[-1]}


def measure_hardware(cluster: SimulatedCluster) -> Figures:
    """Stops the members first, so that the probes do not queue behind their writes."""
    cluster.check_running()
    for member in cluster.members:
        cluster.kill(member)
    return {
        "rtt_ms": probes.rtt_ms(cluster.hosts[0], cluster.hosts[1]),
        "leader_fsync_ms": probes.fsync_ms(cluster.disks[0]),
        "follower_fsync_ms": probes.fsync_ms(cluster.disks[1]),
    }
