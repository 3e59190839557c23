"""Two clusters use the same backup location, concurrently or in succession."""

import json
import shutil
import signal
from pathlib import Path

from backup_checks import (
    assert_command_fails,
    assert_output,
    assert_reports,
    assert_restore_fails,
    assert_start_refused,
    restore_and_start,
)
from backup_scenario import Scenario
from history import History, current_revision, read_keys
from launcher import encode
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores

BILLION = 1_000_000_000


@with_stores(ALL_STORES, quick="directory")
def test_staging_copy_leaves_production_backup_unchanged(scenario: Scenario) -> None:
    """A second cluster with a short retention restores itself from the backup of an idle cluster."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore", *scenario.quick_heartbeats())
    cluster.put("production")
    cluster.wait_for_backup()
    before = cluster.store.contents()
    copy = scenario.new_cluster(cluster.store)
    copy.is_managed = True
    copy.flags = ["--backup-auto-restore", "--backup-retention", "2s"]
    copy.write_file([copy.add("a")])
    copy.start_all()
    copy.settle()
    assert_reports(copy, copy.listed[0], "its own backup location")
    cluster.put("later")
    last = cluster.wait_for_backup()
    assert [span.last for span in cluster.spans()] == [last], f"the copy has changed the backup: {cluster.spans()}"
    assert not before.items() - cluster.store.contents().items(), f"the copy has changed the backup: {cluster.spans()}"

    finding = cluster.finding(node, "backup_shared")
    assert not finding, f"the original has a finding: {finding}"


@with_stores(ALL_STORES)
def test_production_restores_own_data_while_staging_copy_runs(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore", "--backup-retention", "60s")
    cluster.put("production")
    cluster.wait_for_backup()
    copy = scenario.new_cluster(cluster.store)
    copy.is_managed = True
    copy.flags = cluster.flags
    copy.enlist("a")
    copy.start_all()
    copy.put("staging")
    assert_reports(copy, copy.listed[0], "its own backup location")
    node.destroy()

    # A successor would wait 12 seconds with this retention. A restart must not make the copy forget what it has seen.
    for _ in range(2):
        copy.put("staging")
        copy.pause(15)
        copy.kill_all()
        copy.start_all()
    cluster.start(node)
    cluster.settle()
    keys = [each["key"] for each in read_keys(cluster, node, 0)]
    assert keys == [encode("production")], f"production has restored the keys {keys} from {cluster.spans()}"

    cluster.put("later")
    cluster.wait_for_backup(lineage=2)
    cluster.wait_for_no_finding()
    assert_reports(copy, copy.listed[0], "its own backup location")
    cluster.backup("verify")


@with_stores(ALL_STORES)
def test_successor_retention_keeps_previous_lineage(scenario: Scenario) -> None:
    """A successor with a short retention deletes only its own objects."""
    old = scenario.new_cluster()
    old.bootstrap("a", *scenario.quick_heartbeats())
    old.put("old")
    last = old.wait_for_backup()
    old.kill_all()
    before = old.store.contents()
    new = scenario.new_cluster(old.store)
    new.enlist("a")
    new.flags = ["--backup-retention", "2s"]
    restore_and_start(new)
    for _ in range(2):
        new.put("new")
        safe = new.wait_for_backup(lineage=2)

        def has_expired(safe: int = safe) -> bool:
            new.put("next")
            return any(span.first > safe for span in new.spans()[-1:])

        new.wait("its own objects to expire", has_expired, every=0.5)
        new.kill_all()
        new.start_all()
    new.kill_all()
    changed = before.items() - old.store.contents().items()
    assert not changed, f"the successor has deleted or changed {[name for name, _ in changed]}"
    assert old.spans()[0] == (1, 1, last), f"the first lineage is no longer whole: {old.spans()}"

    old.backup("verify")


# A member starts if its store does not answer within five seconds, which an emulator misses on a busy machine.
@with_stores(["directory"])
def test_predecessor_does_not_start_after_its_successor(scenario: Scenario) -> None:
    old = scenario.new_cluster()
    old.bootstrap("a", *scenario.quick_heartbeats())
    old.put("old")
    old.wait_for_backup()
    old.kill_all()
    new = scenario.new_cluster(old.store)
    new.enlist("a")
    restore_and_start(new)
    new.put("new")
    new.wait_for_backup(lineage=2)
    new.kill_all()

    before = old.store.contents()
    assert_start_refused(old, "has replaced this member's cluster")
    assert old.store.contents() == before


@with_stores(ALL_STORES)
def test_upgrade_continues_lineage_of_old_release(scenario: Scenario, old_binary: Path) -> None:
    """Release 0.2.0 starts the lineage. This release continues it after a full stop."""
    cluster = scenario.new_cluster()
    cluster.binary = old_binary
    nodes = cluster.bootstrap("abc")
    cluster.binary = scenario.binary
    history = History(cluster, scenario.rng)
    history.write(10)
    cluster.wait_for_backup()
    cluster.kill_all()
    cluster.start_all()
    cluster.settle()
    for leader in nodes:
        cluster.transfer_leadership(leader)
        history.write(10)
        cluster.wait_for_backup()
    # While a lease exists, the leader commits a checkpoint every second, so the backup lag may never reach zero.
    history.revoke_all()
    last = cluster.wait_for_backup()
    history.note()
    cluster.wait_for_no_finding()
    findings = [text for cause in ("backup_gap", "backup_shared") if (text := cluster.finding(nodes[0], cause))]
    assert not findings, f"the upgrade has left a finding: {findings}"

    cluster.kill_all()
    assert [(span.lineage, span.first) for span in cluster.spans()] == [(1, 1)], (
        f"the backup has a gap: {cluster.spans()}"
    )
    cluster.backup("verify", "--max-age", "5m")
    restorer = Restorer(cluster)
    for revision in (*scenario.rng.sample(range(1, last), min(scenario.restores, last - 1)), last):
        restorer.check(Target.DIRECTORY, revision, history.states[revision])


@with_stores(ALL_STORES, quick="directory")
def test_diverged_clusters_keep_separate_lineages(scenario: Scenario) -> None:
    """The original cluster resumes after a restored one has replaced it. A restore then requires --lineage."""
    old = scenario.new_cluster()
    (node,) = old.bootstrap("a", *scenario.quick_heartbeats())
    old.put("old")
    old.wait_for_backup()
    node.freeze()
    new = scenario.new_cluster(old.store)
    new.write_file([new.add("a")])
    restore_and_start(new)
    new.put("new")
    new.wait_for_backup(lineage=2)
    node.send(signal.SIGCONT)
    old_revision = old.put("old again")
    old.wait_for_backup(lineage=3)
    new_revision = new.put("new again")
    for cluster in (old, new):
        assert_output(cluster, cluster.wait_for_finding(cluster.listed[0], "backup_shared"), "another cluster")
    assert_restore_fails(old, [], "more than one backup lineage", "lineage 2", "lineage 3", "--lineage")
    assert_command_fails(old, old.command("verify"), "multiple clusters are writing")
    for lineage, last in ((3, old_revision), (2, new_revision)):
        flags = ["--lineage", str(lineage), "--file", str(scenario.workdir / f"{lineage}.db"), "--output", "json"]
        assert json.loads(old.backup("restore", *flags))["revision"] == last

    new.kill_all()
    for name in old.store.names():
        if name.startswith("lineage-000002/"):
            old.store.delete(name)
    old.wait("the finding to end", lambda: old.put("alone") and not old.finding(node, "backup_shared"), every=1)
    old.backup("verify")


@with_stores(ALL_STORES, quick="directory")
def test_repeated_restore_of_same_revision_bumps_it_further(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a", *scenario.quick_heartbeats())
    early = cluster.put("early")
    for lineage in (1, 2):
        cluster.put("mistake")
        seen = cluster.wait_for_backup(lineage)
        node.kill()
        shutil.rmtree(node.data)
        restore_and_start(cluster, "--revision", str(early), "--bump-revision", str(BILLION), "--mark-compacted")
        found = current_revision(cluster, node)
        assert found == early + lineage * BILLION, f"clients have seen the revision {seen}, and the restore has {found}"
