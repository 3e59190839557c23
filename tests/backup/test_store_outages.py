"""A relay between the members and the bucket injects outages and counts requests."""

import json
import re
import signal
import time
from functools import partial

import pytest
from backed import BackedCluster, disk_usage, succeed
from backup_checks import assert_output
from backup_scenario import Scenario
from history import read_state
from restored import Restorer, Target
from store_marks import BUCKETS, with_stores
from stores import Fault

# An idle leader reads the name of its next log chunk, where a recovery would put its claim.
LOOK_FOR_CLAIM = re.compile(r"GET /\S*/\d{12} ")

MIB = 1 << 20


@pytest.mark.parametrize("fault", list(Fault), ids=lambda fault: fault.name.lower())
@with_stores(BUCKETS, quick="s3")
def test_backup_catches_up_after_outage(scenario: Scenario, fault: Fault) -> None:
    """All members report the outage, which blocks neither writes nor shutdown."""
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    names = "abc" if fault is Fault.HANGING else scenario.members()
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
    alarms = cluster.call(nodes[0], "maintenance/alarm", {}).get("alarms")
    assert not alarms, f"an alarm of etcd is raised: {alarms}"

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
    spans = cluster.spans()
    assert len(spans) == 1, f"the backup has a gap: {spans}"
    assert spans[0].first == 1, f"the backup has a gap: {spans}"
    assert_restorable(cluster, last // 2, last)


def assert_restorable(cluster: BackedCluster, *revisions: int) -> None:
    assert_output(cluster, cluster.backup("verify"), "Verification succeeded")
    json.loads(cluster.backup("verify", "--output", "json"))
    restorer = Restorer(cluster)
    for revision in revisions:
        restorer.check(Target.DIRECTORY, revision, read_state(cluster, cluster.leader(), revision))


@pytest.mark.heavy
@with_stores(BUCKETS)
def test_long_outage_does_not_fill_disk(scenario: Scenario) -> None:
    """More is written during the outage than members retain for the backup, so a new lineage starts."""
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    (node,) = cluster.bootstrap("a")
    relay.set(Fault.HANGING)
    sizes = []
    for _ in range(20):
        succeed(cluster.bench("--clients", "4", "--total", "1000", "--val-size", "100000", "--key-space", "10"), {})
        cluster.call(node, "kv/compaction", {"revision": cluster.put("round"), "physical": True})
        sizes.append(disk_usage(node.data) // MIB)
    scenario.record("peak size of the data directory while 2 GB were written", f"{max(sizes)} MiB")

    # The backup holds back 256 MiB. The rest is for spare files of the log, and for segments that wait for collection.
    assert max(sizes) <= 1024, f"the data directory grows, in MiB: {sizes}"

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


@with_stores(BUCKETS, quick="s3")
def test_idle_cluster_sends_two_requests_per_minute_besides_looking_for_claims(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    cluster.bootstrap(scenario.members())
    cluster.put("key")
    cluster.wait_for_backup()
    seconds = 120 if scenario.is_long else 6

    # Each new leader looks at the backup, and a busy machine causes elections.
    def is_quiet() -> bool:
        before = len(relay.requests)
        began = time.monotonic()
        cluster.pause(seconds)
        requests = relay.requests[before:]
        most_looks = (time.monotonic() - began) // 2 + 1
        looks = sum(bool(LOOK_FOR_CLAIM.match(request)) for request in requests)
        scenario.record(f"requests in {seconds} s", f"{looks} looks for a claim, and {len(requests) - looks} others")
        return 0 < looks <= most_looks and len(requests) - looks <= seconds // 30

    cluster.wait("a time with next to no requests", is_quiet)
