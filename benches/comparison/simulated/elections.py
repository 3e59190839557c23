"""Elections after a leader crash, and unnecessary elections while all disks stall."""

import http.client
import random
import statistics
import time
from contextlib import ExitStack, suppress
from functools import partial

from hardware.conditions import CLOUD_DISK, HARD_DISK, Condition
from hardware.network import LinkSpeed

from ..process import say, wait_until
from .catalog import Figures, Job
from .cluster import SimulatedCluster, running
from .load import kept_alive, open_loop, repeating

FAILOVER_LINK = LinkSpeed(rtt_ms=150, jitter_ms=7.5)


def failover(job: Job) -> Figures:
    with running(job, Condition((FAILOVER_LINK,) * 3, (CLOUD_DISK,) * 3, has_journal=True)) as cluster:
        crashes = [crash_leader(cluster) for _ in range(2 if job.quick else 30)]
    times = [milliseconds for milliseconds, _ in crashes]
    return {
        "crashes": len(crashes),
        "failover_ms": statistics.median(times),
        "slowest_ms": max(times),
        "rtt_ms": FAILOVER_LINK.rtt_ms,
        "split_vote_percent": 100 * statistics.mean(terms > 1 for _, terms in crashes),
    }


def crash_leader(cluster: SimulatedCluster) -> tuple[float, int]:
    """Returns the milliseconds until a put that was sent after the crash succeeds, and the number of terms used."""
    time.sleep(4)
    leader = cluster.leader()
    term = cluster.term()
    puts = [cluster.connections[member].put for member in cluster.members if member != leader]
    with open_loop(puts, per_second=30) as calls:
        time.sleep(1.5)
        crashed = time.monotonic()
        cluster.kill(leader)
        successes = wait_until(
            "a put succeeds", lambda: [call.ended for call in calls if call.began > crashed and not call.failed]
        )
        terms = cluster.term() - term
        # The member restarts while the puts that were lost in the crash time out.
        cluster.start(leader)
    cluster.wait_until_ready()
    milliseconds = 1000 * (min(successes) - crashed)
    say(f"failover from member {leader}: {milliseconds:.0f} ms, {terms} terms")
    return milliseconds, terms


def stalls(job: Job) -> Figures:
    count = 2 if job.quick else 17
    # Every system gets the same stalls.
    schedule = random.Random(1)
    with running(job, Condition(disks=(HARD_DISK,) * 3, has_journal=True)) as cluster, ExitStack() as loads:
        loads.enter_context(open_loop([connection.put for connection in cluster.connections], per_second=5))
        loads.enter_context(open_loop([connection.read for connection in cluster.connections], per_second=5))
        sessions = [loads.enter_context(kept_alive(connection, ttl=5)) for connection in cluster.connections]
        for member in cluster.members:
            loads.enter_context(repeating(partial(poll_health, cluster, member), lambda: 1))
        time.sleep(5)
        term = cluster.term()
        for _ in range(count):
            seconds = schedule.uniform(1, 4)
            for disk in cluster.disks:
                disk.stall(seconds)
            time.sleep(8 if job.quick else schedule.uniform(8, 20))
            say(f"term {cluster.term()} after a stall of {seconds:.1f} s")
        expired = sum(len(session.expired) for session in sessions)
        return {"stalls": count, "new_terms": cluster.term() - term, "expired_leases": expired}


def poll_health(cluster: SimulatedCluster, member: int) -> None:
    with suppress(OSError, http.client.HTTPException):
        cluster.request(member, "/health")
