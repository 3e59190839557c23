"""Trials in which two clusters meet in one backup, or one follows another."""

import json
import shutil

from backup_checks import (
    assert_command_fails,
    assert_output,
    assert_reports,
    assert_restore_fails,
    restore_and_start,
)
from backup_scenario import Scenario
from history import History, current_revision, read_keys
from launcher import Failure, encode
from restored import Restorer, Target

BILLION = 1_000_000_000


def staging(scenario: Scenario) -> None:
    """A second cluster with the same settings and a short retention restores itself beside an idle one."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore", *scenario.quick_heartbeats())
    cluster.put("production")
    cluster.wait_for_backup()
    before = cluster.store.contents()
    copy = scenario.new_cluster(cluster.store)
    copy.is_managed, copy.flags = True, ["--backup-auto-restore", "--backup-retention", "2s"]
    copy.write_file([copy.add("a")])
    copy.start_all()
    copy.settle()
    assert_reports(copy, copy.listed[0], "its own backup location")
    cluster.put("later")
    last = cluster.wait_for_backup()
    if [span.last for span in cluster.spans()] != [last] or before.items() - cluster.store.contents().items():
        raise Failure(f"the copy has changed the backup: {cluster.spans()}")
    if finding := cluster.finding(node, "backup_shared"):
        raise Failure(f"the original has a finding: {finding}")


def staging_stays(scenario: Scenario) -> None:
    """A cluster loses its volumes while a copy for tests runs beside it, and restores its own data."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    (node,) = cluster.bootstrap("a", "--backup-auto-restore", "--backup-retention", "60s")
    cluster.put("production")
    cluster.wait_for_backup()
    copy = scenario.new_cluster(cluster.store)
    copy.is_managed, copy.flags = True, cluster.flags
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
    if (keys := [each["key"] for each in read_keys(cluster, node, 0)]) != [encode("production")]:
        raise Failure(f"production has restored the keys {keys} from {cluster.spans()}")
    cluster.put("later")
    cluster.wait_for_backup(lineage=2)
    cluster.wait_for_no_finding()
    assert_reports(copy, copy.listed[0], "its own backup location")
    cluster.backup("verify")


def forgetful_heir(scenario: Scenario) -> None:
    """A successor with a short retention deletes its own old objects, and none of the cluster before it."""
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
    if changed := before.items() - old.store.contents().items():
        raise Failure(f"the successor has deleted or changed {[name for name, _ in changed]}")
    if old.spans()[0] != (1, 1, last):
        raise Failure(f"the first lineage is no longer whole: {old.spans()}")
    old.backup("verify")


def upgraded(scenario: Scenario) -> None:
    """Release 0.2.0 begins the lineage, leaders of both releases take turns in it, and this one continues it."""
    cluster = scenario.new_cluster()
    cluster.binary = scenario.old()
    nodes = cluster.bootstrap("abc")
    cluster.binary = scenario.binary
    history = History(cluster, scenario.rng)
    for upgrading in nodes:
        history.write(10)
        cluster.wait_for_backup()
        upgrading.kill()
        cluster.start(upgrading)
        cluster.settle()
        for leader in (upgrading, nodes[-1]):
            cluster.move_leader(leader)
            history.write(10)
            cluster.wait_for_backup()
    last = cluster.wait_for_backup()
    history.note()
    cluster.wait_for_no_finding()
    if findings := [text for cause in ("backup_gap", "backup_shared") if (text := cluster.finding(nodes[0], cause))]:
        raise Failure(f"the upgrade has left a finding: {findings}")
    cluster.kill_all()
    if [(span.lineage, span.first) for span in cluster.spans()] != [(1, 1)]:
        raise Failure(f"the backup has a gap: {cluster.spans()}")
    cluster.backup("verify", "--max-age", "5m")
    restorer = Restorer(cluster)
    for revision in (*scenario.rng.sample(range(1, last), min(scenario.restores, last - 1)), last):
        restorer.check(Target.DIRECTORY, revision, history.states[revision])


def two_histories(scenario: Scenario) -> None:
    """A cluster returns after a restored one has taken its place. Both keep their backups, and a restore asks."""
    old = scenario.new_cluster()
    (node,) = old.bootstrap("a", *scenario.quick_heartbeats())
    revision = old.put("old")
    old.wait_for_backup()
    old.kill_all()
    new = scenario.new_cluster(old.store)
    new.write_file([new.add("a")])
    restore_and_start(new)
    new.put("new")
    new.wait_for_backup(lineage=2)
    old.start_all()
    old.put("old again")
    old.wait_for_backup(lineage=3)
    new.put("new again")
    for cluster in (old, new):
        assert_output(cluster, cluster.wait_for_finding(cluster.listed[0], "backup_shared"), "another cluster")
    assert_restore_fails(old, [], "more than one backup lineage", "lineage 2", "lineage 3", "--lineage")
    assert_command_fails(old, old.command("verify"), "multiple clusters are writing")
    for lineage, last in ((3, revision + 1), (2, revision + 2)):
        flags = ["--lineage", str(lineage), "--file", str(scenario.workdir / "state.db"), "--output", "json"]
        if (found := json.loads(old.backup("restore", *flags))["revision"]) != last:
            raise Failure(f"the lineage {lineage} ends at {found} instead of {last}")

    new.kill_all()
    for name in old.store.names():
        if name.startswith("lineage-000002/"):
            old.store.delete(name)
    old.wait("the finding to end", lambda: old.put("alone") and not old.finding(node, "backup_shared"), every=1)
    old.backup("verify")


def back_twice(scenario: Scenario) -> None:
    """A cluster goes back to the same revision twice, and its revision rises both times."""
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a", *scenario.quick_heartbeats())
    early = cluster.put("early")
    for lineage in (1, 2):
        cluster.put("mistake")
        seen = cluster.wait_for_backup(lineage)
        node.kill()
        shutil.rmtree(node.data)
        restore_and_start(cluster, "--revision", str(early), "--bump-revision", str(BILLION), "--mark-compacted")
        if (found := current_revision(cluster, node)) != early + lineage * BILLION:
            raise Failure(f"clients have seen the revision {seen}, and the restore has {found}")
