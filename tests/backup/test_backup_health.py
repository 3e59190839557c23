"""Health checks report a backup that is missing, incomplete or lagging."""

import shutil
import signal
import time

import pytest
from backed import utc
from backup_checks import (
    WATCH_SECONDS,
    assert_command_fails,
    assert_output,
    assert_reports,
    assert_restore_fails,
    restored_revision,
)
from backup_scenario import Scenario
from store_marks import BUCKETS, with_stores
from stores import Fault


@pytest.mark.quick
def test_unmounted_directory_is_reported_and_stays_empty(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    folder = scenario.workdir / "backup-1"
    away = scenario.workdir / "away"
    folder.rename(away)
    folder.mkdir()
    for _ in range(2):
        assert_reports(cluster, node, "is empty", "mount the same backup volume")
        assert cluster.lag(node)
        assert not list(folder.iterdir())
        node.kill()
        cluster.start(node)
    folder.rmdir()
    away.rename(folder)
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    assert [(span.first, span.last) for span in cluster.spans()] == [(1, last)], (
        f"the backup has a gap: {cluster.spans()}"
    )

    shutil.rmtree(folder / "lineage-000001")
    assert_reports(cluster, node, "create the subdirectory `lineage-000001`")
    (folder / "lineage-000001").mkdir()
    cluster.wait_for_backup()
    cluster.wait_for_finding(node, "backup_gap")
    node.kill()
    cluster.url = None
    cluster.start(node)
    assert_output(cluster, cluster.wait_for_finding(node), "started without a backup URL")


def test_backup_continues_after_replacing_all_members_while_unmounted(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    nodes = cluster.bootstrap("abc")
    folder = scenario.workdir / "backup-1"
    away = scenario.workdir / "away"
    folder.rename(away)
    folder.mkdir()
    for node in nodes:
        assert_reports(cluster, node, "is empty", "mount the same backup volume")
        node.destroy()
        cluster.start(node)
        cluster.settle()
    # The last replacement has met none of the original members.
    cluster.transfer_leadership(nodes[-1])
    assert_reports(cluster, nodes[-1], f'member "{nodes[-1].name}"', "create the subdirectory `lineage-000001`")
    assert not list(folder.iterdir()), "a new member has written beneath the mount point"

    away.replace(folder)
    last = cluster.wait_for_backup()
    assert cluster.spans() == [(1, 1, last)], f"the backup has a gap: {cluster.spans()}"
    cluster.backup("verify")


@with_stores(BUCKETS, quick="s3")
def test_deleted_objects_are_reported_and_backup_resumes(scenario: Scenario) -> None:
    """First one log chunk is deleted, and later all objects."""
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    for number in range(2):
        cluster.put(f"early {number}")
        cluster.wait_for_backup()
    cluster.store.delete([name for name in cluster.store.names() if "/log/" in name][-2])
    began = time.monotonic()
    cluster.wait("the finding", lambda: cluster.put("next") and cluster.finding(node, "backup_gap"), every=0.5)
    scenario.record_duration("until health reported it", time.monotonic() - began, limit=30)
    for _ in range(2):
        last = cluster.put("last")
        cluster.wait("a whole backup", lambda: cluster.put("more") and cluster.spans(), every=0.5)
        # The member may write one more copy into the old lineage before it begins a new one.
        cluster.wait_for_backup(lineage=None)
        assert restored_revision(cluster) >= last, "the latest state cannot be restored"
        for name in cluster.store.names():
            cluster.store.delete(name)


@with_stores(BUCKETS, quick="s3")
def test_lag_and_timestamps_survive_restart_during_outage(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    relay = scenario.start_relay(cluster)
    nodes = cluster.bootstrap(scenario.members())
    relay.set(Fault.DEAD)
    moments = {}
    for number in range(3):
        revision = cluster.put(f"key {number}")
        cluster.pause(WATCH_SECONDS)
        moments[revision] = time.time()
    through_relay = cluster.environment
    cluster.environment = {}
    assert_restore_fails(cluster, ["--time", utc(time.time())], "the latest restore point is revision 1 ")
    assert_command_fails(cluster, cluster.command("verify", "--max-age", "3s"), "older than --max-age")
    cluster.environment = through_relay
    before = cluster.lag(cluster.leader())
    for node in nodes:
        cluster.listed = [other for other in nodes if other is not node]
        node.send(signal.SIGTERM)
        cluster.wait("the member to stop", node.has_exited)
        cluster.listed = nodes
        cluster.start(node)
        cluster.settle()
    after = min(cluster.lag(node) for node in nodes)
    assert after >= before, f"restarts have cut the lag from {before} to {after}"

    cluster.put("late")
    relay.set(None)
    cluster.wait_for_backup()
    cluster.backup("verify", "--max-age", "1h")
    for revision, moment in moments.items():
        found = restored_revision(cluster, "--time", utc(moment))
        assert found == revision, f"the state at {utc(moment)} had the revision {revision}, and {found} was restored"


@pytest.mark.quick
def test_mounted_backup_of_another_cluster_stays_unchanged(scenario: Scenario) -> None:
    other = scenario.new_cluster()
    cluster = scenario.new_cluster()
    other.bootstrap("a")
    other.kill_all()
    (node,) = cluster.bootstrap("a")
    for number in range(2):
        cluster.put(f"key {number}")
        cluster.wait_for_backup()
    before = other.store.contents()
    (scenario.workdir / "backup-2").rename(scenario.workdir / "away")
    (scenario.workdir / "backup-1").rename(scenario.workdir / "backup-2")
    assert_reports(cluster, node, "another cluster")
    changed = cluster.store.contents().items() ^ before.items()
    assert not changed, f"the other cluster's backup has changed: {[name for name, _ in changed]}"
