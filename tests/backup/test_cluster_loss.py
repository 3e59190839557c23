"""A cluster loses all or most of its members, and its successor continues the backup."""

import shutil
import time
from contextlib import nullcontext

import pytest
from backed import BackedCluster, make_key, succeed
from backup_checks import assert_members_wait, assert_reports
from backup_scenario import Scenario
from history import current_revision, read_state
from operator_tools import recover_from
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores
from writer import Writer

BILLION = 1_000_000_000


@with_stores(ALL_STORES, quick="s3")
def test_manually_restored_cluster_continues_backup_on_request(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap("abc")
    writer = scenario.start_writer(cluster)
    revision = lose_everything(scenario, cluster, writer)
    for node in nodes:
        cluster.backup("restore", "--revision", str(revision), *node.restore_flags(), *cluster.initial_cluster())
    cluster.start_all()
    cluster.settle()
    assert_reports(cluster, nodes[0], "`quorate recover` with --keep")
    recover_from(cluster, nodes[0], cluster.store.environment)
    assert_backup_continues(cluster, writer)


@with_stores(ALL_STORES, quick="directory")
def test_backup_is_current_when_recover_reports_success(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    nodes = cluster.bootstrap("abc")
    cluster.put("old")
    cluster.wait_for_backup()
    cluster.kill_all()
    for node in nodes:
        node.destroy()
        cluster.start(node)
    for node in nodes:
        cluster.wait(f"{node.name} to wait", lambda node=node: "--backup-auto-restore" in node.probe("/readyz")[1])

    confirmed = time.monotonic()
    report = succeed([str(cluster.binary), "recover", "--data-dir", str(nodes[0].data), "--yes"], cluster.variables())
    assert "Its backup is current" in report
    assert cluster.spans()[-1].lineage == 2
    cluster.put("new")
    cluster.wait_for_backup(lineage=2)
    scenario.record_duration("from the recovery to a backed-up write", time.monotonic() - confirmed, limit=15)


@pytest.mark.parametrize("names", ["abc", "a"], ids=["three_members", "one_member"])
@with_stores(ALL_STORES, quick="directory")
def test_auto_restore_after_losing_all_volumes(scenario: Scenario, names: str) -> None:
    """The members wait and report why until they have --backup-auto-restore, the right key and the right URL."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    key = cluster.key = make_key(scenario.workdir / "key")
    nodes = cluster.bootstrap(names)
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
    gone = set(before) - set(cluster.store.names())
    assert not gone, f"members without data have deleted {gone}"

    for node in scenario.rng.sample(nodes, len(nodes)):
        cluster.start(node)
    revision = assert_backup_continues(cluster, writer)
    assert revision >= BILLION, "the restore did not bump the revision"


@with_stores(ALL_STORES)
def test_second_auto_restore_raises_revision_again(scenario: Scenario) -> None:
    """The restored cluster is lost before it has backed up its last write."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore")
    cluster.wait_for_backup()
    seen = 0
    for _ in range(2):
        node.destroy()
        cluster.start(node)
        cluster.settle()
        found = current_revision(cluster, node)
        assert found > seen, f"clients have seen the revision {seen}, and the restored one is {found}"
        seen = cluster.put("seen")


@with_stores(ALL_STORES, quick="directory")
def test_waiting_member_adopts_manual_restore(scenario: Scenario) -> None:
    """An operator restores into the data directory of a running member, which waits for the restore to finish."""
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
    cluster.backup("restore", "--bump-revision=0", *node.restore_flags())
    cluster.settle()
    assert current_revision(cluster, node) == revision


@with_stores(ALL_STORES, quick="directory")
def test_cluster_recovered_from_survivor_continues_backup(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    survivor, *lost = scenario.rng.sample(
        cluster.bootstrap("abc", "--backup-auto-restore"), 3
    )
    writer = scenario.start_writer(cluster)
    writer.progress()
    writer.verify(survivor)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
        cluster.start(node)
    writer.allow_recovery(survivor)
    recover_from(cluster, survivor, cluster.store.environment)
    cluster.wait("the new cluster", lambda: len(writer.revisions) > 1)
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
    assert span.last >= safe, f"the backup had the revision {safe}, and ends at {span.last}"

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
