"""Trials in which a cluster loses all its members, or most of them."""

import re
import shutil
import time
from contextlib import nullcontext

from backed import BackedCluster, make_key
from backup_checks import assert_members_wait
from backup_scenario import Scenario
from history import current_revision, read_state
from launcher import Failure
from restored import Restorer, Target
from writer import Writer

RECOVER_LINE = re.compile(r"recover \w+ [0-9a-f]{16} \d+@\d+")
BILLION = 1_000_000_000


def all_killed(scenario: Scenario) -> None:
    """All members are killed under load and restored by hand. The new cluster continues the backup."""
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap("abc", *scenario.quick_heartbeats())
    writer = scenario.start_writer(cluster)
    revision = lose_everything(scenario, cluster, writer)
    for node in nodes:
        cluster.backup("restore", "--revision", str(revision), *node.restore_flags(), *cluster.initial_cluster())
    cluster.start_all()
    assert_backup_continues(cluster, writer)


def three_lost(scenario: Scenario) -> None:
    """A managed cluster loses all volumes. It waits and says why, until it may restore itself."""
    restore_by_itself(scenario, "abc")


def one_lost(scenario: Scenario) -> None:
    """The same with one member."""
    restore_by_itself(scenario, "a")


def restore_by_itself(scenario: Scenario, names: str) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    key = cluster.key = make_key(scenario.workdir / "key")
    nodes = cluster.bootstrap(names, *scenario.quick_heartbeats())
    writer = scenario.start_writer(cluster)
    lose_everything(scenario, cluster, writer)
    before = cluster.store.names()
    assert_members_wait(cluster, "--backup-auto-restore")

    cluster.flags.append("--backup-auto-restore")
    cluster.key = make_key(scenario.workdir / "wrong key")
    assert_members_wait(cluster, "a different key")
    cluster.key = key
    cluster.url = scenario.missing_url()
    assert_members_wait(cluster, "does not exist")
    cluster.url = cluster.store.url
    if gone := set(before) - set(cluster.store.names()):
        raise Failure(f"members without data have deleted {gone}")

    for node in scenario.rng.sample(nodes, len(nodes)):
        cluster.start(node)
    if assert_backup_continues(cluster, writer) < BILLION:
        raise Failure("the revision has not jumped")


def lost_again(scenario: Scenario) -> None:
    """A restored cluster is lost before it has written to the backup. The next restore has a higher revision still."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore")
    cluster.wait_for_backup()
    seen = 0
    for _ in range(2):
        node.destroy()
        cluster.start(node)
        cluster.settle()
        if (found := current_revision(cluster, node)) <= seen:
            raise Failure(f"clients have seen the revision {seen}, and the restored one is {found}")
        seen = cluster.put("seen")


def restored_beside(scenario: Scenario) -> None:
    """A person restores into the directory of a member that waits. It waits for the end of that, and serves the data."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a")
    revision = cluster.put("kept")
    cluster.wait_for_backup()
    node.destroy()
    cluster.start(node)
    cluster.wait("the member to wait", lambda: "--backup-auto-restore" in node.probe("/readyz")[1])
    (node.data / "unfinished-restore").mkdir()
    cluster.wait("it to see the restore", lambda: "is waiting for a restore" in node.probe("/readyz")[1])
    cluster.backup("restore", *node.restore_flags())
    cluster.settle()
    if (found := current_revision(cluster, node)) != revision:
        raise Failure(f"the member serves the revision {found} instead of {revision}")


def recovered(scenario: Scenario) -> None:
    """A managed cluster is recovered from its last member, and continues the backup."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    survivor, *lost = scenario.rng.sample(
        cluster.bootstrap("abc", "--backup-auto-restore", *scenario.quick_heartbeats()), 3
    )
    writer = scenario.start_writer(cluster)
    writer.progress()
    writer.verify(survivor)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
        cluster.start(node)
    cluster.wait("the survivor's advice", lambda: RECOVER_LINE.search(survivor.log()))
    writer.allow_recovery(survivor)

    def follow_advice() -> bool:
        cluster.write_file(cluster.listed, RECOVER_LINE.findall(survivor.log())[-1])
        return len(writer.revisions) > 1

    cluster.wait("the new cluster", follow_advice, every=0.5)
    assert_backup_continues(cluster, writer)


def lose_everything(scenario: Scenario, cluster: BackedCluster, writer: Writer) -> int:
    """Kills all members under load, and empties their directories. Returns the last revision of the backup."""
    with cluster.load(5000) if scenario.is_long else nullcontext():
        writer.progress()
        safe = cluster.wait_for_backup()
        cluster.pause(scenario.rng.uniform(5, 8) if scenario.is_long else scenario.rng.random())
        killed = time.monotonic()
        cluster.kill_all()
    for node in cluster.listed:
        shutil.rmtree(node.data)
    (span,) = cluster.spans()
    if span.last < safe:
        raise Failure(f"the backup had the revision {safe}, and ends at {span.last}")
    (cluster_id,) = writer.revisions
    writer.kept_until[cluster_id] = span.last
    scenario.record_duration("lost writes", max(0, killed - (writer.first_time_after(span.last) or killed)), limit=5)
    return span.last


def assert_backup_continues(cluster: BackedCluster, writer: Writer) -> int:
    """Checks that the new cluster has the writes that must last, and a second lineage. Returns its revision."""
    cluster.settle()
    writer.progress()
    writer.close()
    for node in cluster.listed:
        writer.verify(node)
    revision = cluster.wait_for_backup(lineage=2)
    state = read_state(cluster, cluster.leader(), revision)
    cluster.wait_for_no_finding()
    cluster.kill_all()
    cluster.backup("verify")
    restorer = Restorer(cluster)
    restorer.check(Target.DIRECTORY, revision, state)
    restorer.start(Target.DIRECTORY, "--lineage", "1")
    return revision
