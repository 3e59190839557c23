"""Trials with a relay between the members and the bucket."""

import json
import signal
import time
from functools import partial

from backed import BackedCluster, disk_usage, succeed
from backup_checks import assert_output
from backup_scenario import Scenario
from history import read_state
from launcher import Failure
from restored import Restorer, Target
from stores import Fault

MIB = 1 << 20


def dead(scenario: Scenario) -> None:
    """A dead bucket stops no write and no shutdown, all members report it, and the backup catches up."""
    outage(scenario, Fault.DEAD, scenario.members())


def hanging(scenario: Scenario) -> None:
    """The same with a bucket that never answers."""
    outage(scenario, Fault.HANGING, "abc")


def crawling(scenario: Scenario) -> None:
    """The same with a bucket that is too slow."""
    outage(scenario, Fault.CRAWLING, scenario.members())


def outage(scenario: Scenario, fault: Fault, names: str) -> None:
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    nodes = cluster.bootstrap(names, "--snapshot-count", "20", "--snapshot-catchup-entries", "5")
    writer = scenario.start_writer(cluster)
    relay.set(fault)
    began = time.monotonic()
    # The crawling bucket needs longer for this than any wait lasts.
    writer.fill(1, scenario.rng)
    for node in nodes:
        assert_output(cluster, cluster.wait_for_finding(node))
        cluster.wait(f"{node.name} to have a lag", partial(cluster.lag, node))
        cluster.wait(f"{node.name} to be ready", node.is_ready)
    scenario.record_duration("until all members reported it", time.monotonic() - began, limit=15)
    writer.progress()
    if alarms := cluster.call(nodes[0], "maintenance/alarm", {}).get("alarms"):
        raise Failure(f"an alarm of etcd is raised: {alarms}")

    leader = cluster.leader()
    cluster.listed = [node for node in nodes if node is not leader]
    began = time.monotonic()
    leader.send(signal.SIGTERM)
    cluster.wait("the leader to stop", leader.has_exited, every=0.02)
    scenario.record_duration("the leader's stop", time.monotonic() - began, limit=5)
    cluster.listed = nodes
    cluster.start(leader)
    cluster.settle()
    writer.progress()
    writer.close()

    relay.set(None)
    began = time.monotonic()
    last = cluster.wait_for_backup()
    scenario.record_duration("catching up", time.monotonic() - began, limit=60)
    cluster.wait_for_no_finding()
    if len(spans := cluster.spans()) != 1 or spans[0].first != 1:
        raise Failure(f"the backup has a gap: {spans}")
    assert_restorable(cluster, last // 2, last)


def assert_restorable(cluster: BackedCluster, *revisions: int) -> None:
    assert_output(cluster, cluster.backup("verify"), "Verification succeeded")
    json.loads(cluster.backup("verify", "--output", "json"))
    restorer = Restorer(cluster)
    for revision in revisions:
        restorer.check(Target.DIRECTORY, revision, read_state(cluster, cluster.leader(), revision))


def overflow(scenario: Scenario) -> None:
    """While the bucket hangs, more is written than members keep. The disk does not fill, and a new lineage begins."""
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    (node,) = cluster.bootstrap("a")
    relay.set(Fault.HANGING)
    sizes = []
    for _ in range(20):
        succeed(cluster.bench("--clients", "4", "--total", "1000", "--val-size", "100000", "--key-space", "10"), {})
        cluster.call(node, "kv/compaction", {"revision": cluster.put("round"), "physical": True})
        sizes.append(disk_usage(node.data) // MIB)
    scenario.figures.append(f"the data directory had {max(sizes)} MiB at most while 2 GB were written")
    # The backup holds back 256 MiB. The rest is for spare files of the log, and for segments that wait for collection.
    if max(sizes) > 1024:
        raise Failure(f"the data directory grows, in MiB: {sizes}")
    cluster.wait_for_finding(node)
    relay.set(None)
    last = cluster.put("last")
    cluster.wait("a new lineage", lambda: any(span.lineage > 1 and span.last == last for span in cluster.spans()), 0.4)
    cluster.wait_for_no_finding()
    cluster.wait_for_finding(node, "backup_gap")
    resumed = next(span.first for span in cluster.spans() if span.lineage == 2)
    assert_output(
        cluster, cluster.backup("verify"), "Gap: the backup has no restore points", f"and revision {resumed} "
    )
    assert_restorable(cluster, last)


def idle(scenario: Scenario) -> None:
    """An idle cluster makes two requests a minute at most."""
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    cluster.bootstrap(scenario.members())
    cluster.put("key")
    cluster.wait_for_backup()
    seconds = 120 if scenario.is_long else 6

    # Each new leader looks at the backup, and a busy machine causes elections.
    def is_quiet() -> bool:
        before = len(relay.requests)
        cluster.pause(seconds)
        scenario.figures = [f"{len(relay.requests) - before} requests in {seconds} s, after {before} at the start"]
        return 0 < before and len(relay.requests) - before <= seconds // 30

    cluster.wait("a time with next to no requests", is_quiet)
