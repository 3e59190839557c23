"""Backup settings are wrong, differ between members, or change."""

import os
import secrets
import shutil
from pathlib import Path

import pytest
from backed import BackedCluster, make_key, run
from backup_checks import (
    assert_command_fails,
    assert_output,
    assert_reports,
    assert_restore_fails,
    names_with,
    require_program,
    restart,
    restored_revision,
    write_objects,
)
from backup_scenario import Scenario


def assert_history_retained(cluster: BackedCluster) -> None:
    """Writes for longer than a new leader waits before it deletes anything."""
    write_objects(cluster, 8)
    assert cluster.spans()[0].first == 1, f"one member's retention has deleted history: {cluster.spans()}"


@pytest.mark.quick
def test_shorter_retention_applies_only_when_all_members_agree(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    first, second, third = cluster.bootstrap("abc")
    cluster.flags = ["--backup-retention", "2s"]
    restart(cluster, first)
    cluster.transfer_leadership(first)
    for node in cluster.listed:
        assert_reports(cluster, node, "retention is 2s", "7days")
    write_objects(cluster, 1)

    # The only member with the long retention is down, and the others have not heard from it since they started.
    cluster.kill_all()
    cluster.listed = [first, second]
    cluster.start_all()
    assert_history_retained(cluster)

    cluster.listed.append(third)
    short = cluster.flags
    cluster.flags = []
    cluster.start(third)
    assert_history_retained(cluster)

    cluster.flags = short
    restart(cluster, third)
    cluster.wait("expiry", lambda: cluster.put("next") and any(it.first > 1 for it in cluster.spans()[:1]), every=0.5)
    cluster.wait_for_no_finding()


def test_follower_with_different_settings_is_reported(scenario: Scenario) -> None:
    """A follower with another key, another URL or no backup is reported before it becomes leader."""
    cluster = scenario.new_cluster()
    leader, _, follower = cluster.bootstrap("abc")
    for url, key, words in (
        (cluster.store.url, make_key(scenario.workdir / "key"), "encryption key differs"),
        (str(shutil.copytree(cluster.store.url, scenario.workdir / "other")), None, "URL differs"),
        (None, None, "no backup URL is set"),
    ):
        cluster.url = url
        cluster.key = key
        cluster.transfer_leadership(leader)
        restart(cluster, follower)
        cluster.transfer_leadership(leader)

        def is_reported(words: str = words) -> bool:
            return words in leader.probe("/health?verbose")[1]

        cluster.wait(f"health to report that {words}", is_reported, every=0.3)


@pytest.mark.quick
def test_ambiguous_key_file_is_rejected(scenario: Scenario) -> None:
    """A key with a comment after it and an unresolved reference are rejected with their line numbers."""
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    cluster.key = scenario.workdir / "backup.key"
    start = [str(scenario.binary), "start", "--data-dir", str(node.data), *node.listen_flags()]
    start += ["--backup-url", cluster.store.url, "--backup-key-file", str(cluster.key)]
    for content, words in (
        (f"{secrets.token_hex(32)}  # since January\n{secrets.token_hex(32)}\n", "line 1 is not a random key"),
        ("# production\nop://Production/Quorate/BackupKey\n", "line 2 is not a random key"),
    ):
        cluster.key.write_text(content)
        assert_command_fails(cluster, start, "backup.key", words)


@pytest.mark.quick
def test_removed_key_affects_only_objects_it_encrypted(scenario: Scenario) -> None:
    """A lineage and a full backup need a removed key. The rest is still listed, verified and restored."""
    cluster = scenario.new_cluster()
    old = make_key(scenario.workdir / "old")
    new = make_key(scenario.workdir / "new")
    both = scenario.workdir / "both"
    both.write_text(new.read_text() + old.read_text())
    cluster.key = old
    (node,) = cluster.bootstrap("a")
    write_objects(cluster, 2)
    node.kill()

    # A corrupt last object makes the member begin the next lineage.
    cluster.store.put(names_with(cluster, "/log/")[-1], b"")
    cluster.start(node)
    cluster.wait_for_backup(lineage=2)
    for cluster.key in (both, new):
        restart(cluster, node)
        cluster.put("rotated")
        last = cluster.wait_for_backup(lineage=2)
    node.kill()
    assert_output(cluster, cluster.backup("list"), "lineage-000001", "a different key", f"to {last}")
    assert_command_fails(cluster, cluster.command("verify"), "add that key", f"to {last}")
    assert_restore_fails(cluster, ["--revision", "2"], "a different key")
    assert restored_revision(cluster) == last, "the new key does not restore the latest state"

    cluster.key = both
    restored_revision(cluster, "--revision", "2")


def test_backup_continues_when_chown_is_denied(scenario: Scenario) -> None:
    """A member that cannot give its files to the directory's group logs that, and still writes the backup."""
    if os.geteuid():
        pytest.skip("only root can give the directory to another group")
    without_chown = [require_program("setpriv"), "--bounding-set=-chown", "--inh-caps=-chown"]
    if run([*without_chown, str(scenario.binary), "--version"], {}).returncode:
        pytest.skip("this process cannot drop capabilities")
    cluster = scenario.new_cluster()
    os.chown(cluster.store.url, 0, 4242)
    Path(cluster.store.url).chmod(0o770)
    (node,) = cluster.enlist("a")
    node.wrapper = without_chown
    cluster.start_and_back_up()
    assert_output(cluster, node.log(), "cannot share backup files", cluster.store.url, "4242")
