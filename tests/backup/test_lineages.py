"""Two clusters use the same backup location, concurrently or in succession."""

import shutil
import signal
import time
from pathlib import Path

from backup_checks import (
    assert_command_fails,
    assert_output,
    assert_restore_fails,
    assert_start_refused,
    names_with,
    restore_and_start,
    restored_revision,
)
from backup_scenario import Scenario
from history import History, current_revision, read_keys
from launcher import encode
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores

BILLION = 1_000_000_000


@with_stores(ALL_STORES, quick="directory")
def test_idle_cluster_objects_to_an_automatic_restore(scenario: Scenario) -> None:
    """The second cluster has production's settings by mistake. It does not try again once production is down."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore")
    cluster.put("production")
    cluster.wait_for_backup()
    before = cluster.store.contents()
    second = scenario.new_cluster(cluster.store)
    second.is_managed = True
    second.flags = ["--backup-auto-restore", "--backup-retention", "2s"]
    (waiting,) = second.enlist("a")
    second.start_all()
    second.wait("the objection", lambda: "was still writing to it" in waiting.probe("/readyz")[1])

    last = cluster.put("later")
    cluster.wait_for_backup()
    assert cluster.spans() == [(1, 1, last)]
    assert before.items() <= cluster.store.contents().items()

    node.destroy()
    cluster.start(node)
    cluster.settle()
    assert [each["key"] for each in read_keys(cluster, node, 0)] == [encode("later"), encode("production")]
    cluster.wait_for_backup(lineage=2)
    assert "was still writing to it" in waiting.probe("/readyz")[1]
    cluster.backup("verify")


@with_stores(ALL_STORES)
def test_replaced_lineage_expires_and_still_stops_its_cluster(scenario: Scenario) -> None:
    old = scenario.new_cluster()
    old.bootstrap("a")
    old.put("old")
    old.wait_for_backup()
    old.kill_all()
    new = scenario.new_cluster(old.store)
    new.enlist("a")
    new.flags = ["--backup-retention", "2s"]
    restore_and_start(new)

    def has_expired() -> bool:
        new.put("next")
        return len(names_with(new, "lineage-000001/")) == 1

    new.wait("the first lineage to expire", has_expired, every=0.5)
    new.kill_all()
    new.backup("verify")
    # A member starts if its store does not answer within five seconds, which an emulator misses on a busy machine.
    if not scenario.service:
        assert_start_refused(old, "has replaced this member's cluster")


# A member starts if its store does not answer within five seconds, which an emulator misses on a busy machine.
@with_stores(["directory"])
def test_predecessor_does_not_start_after_its_successor(scenario: Scenario) -> None:
    old = scenario.new_cluster()
    old.bootstrap("a")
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
def test_paused_cluster_stops_when_it_finds_its_replacement(scenario: Scenario) -> None:
    """The two clusters know none of each other's addresses, and share only the backup."""
    old = scenario.new_cluster()
    (node,) = old.bootstrap("a")
    old.put("old")
    old.wait_for_backup()
    node.freeze()
    new = scenario.new_cluster(old.store)
    new.write_file([new.add("a")])
    restore_and_start(new)
    last = new.put("new")
    new.wait_for_backup(lineage=2)

    resumed = time.monotonic()
    node.send(signal.SIGCONT)
    assert node.wait_for_exit() == 1
    scenario.record_duration("until the replaced cluster stopped", time.monotonic() - resumed, limit=10)
    assert_output(old, node.log(), "has replaced this one, according to the continuous backup")
    assert restored_revision(new) == last
    new.backup("verify")

    # The member remembers its replacement.
    old.url = None
    assert_start_refused(old, "has replaced this member's cluster")


@with_stores(ALL_STORES)
def test_clones_keep_separate_lineages(scenario: Scenario) -> None:
    """Two clusters run on copies of one data directory. A restore then requires --lineage."""
    old = scenario.new_cluster()
    (node,) = old.bootstrap("a", "--backup-retention", "100s")
    old.put("old")
    old.wait_for_backup()
    node.freeze()
    new = scenario.new_cluster(old.store)
    (clone,) = new.enlist("a")
    shutil.copytree(node.data, clone.data, dirs_exist_ok=True)
    new.flags = old.flags
    new.start_all()
    new_revision = new.put("new")
    new.wait_for_backup()
    node.send(signal.SIGCONT)
    old_revision = old.put("old again")
    old.wait_for_backup(lineage=2)
    for cluster in (old, new):
        assert_output(cluster, cluster.wait_for_finding(cluster.listed[0], "backup_shared"), "another cluster")
    assert_restore_fails(old, [], "more than one backup lineage", "lineage 1", "lineage 2", "--lineage")
    assert_command_fails(old, old.command("verify"), "multiple clusters are writing")
    for lineage, last in ((2, old_revision), (1, new_revision)):
        assert restored_revision(old, "--lineage", str(lineage)) == last

    new.kill_all()
    for name in names_with(old, "lineage-000001/"):
        old.store.delete(name)
    old.wait("the finding to end", lambda: old.put("alone") and not old.finding(node, "backup_shared"), every=1)
    old.backup("verify")


@with_stores(ALL_STORES, quick="directory")
def test_repeated_restore_of_same_revision_bumps_it_further(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    early = cluster.put("early")
    for lineage in (1, 2):
        cluster.put("mistake")
        seen = cluster.wait_for_backup(lineage)
        node.kill()
        shutil.rmtree(node.data)
        restore_and_start(cluster, "--revision", str(early), "--bump-revision", str(BILLION), "--mark-compacted")
        found = current_revision(cluster, node)
        assert found == early + lineage * BILLION, f"clients have seen the revision {seen}, and the restore has {found}"
