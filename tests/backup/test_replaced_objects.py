"""Backup objects are moved, truncated or overwritten."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from backed import BackedCluster, run
from backup_checks import (
    assert_command_fails,
    assert_restore_fails,
    names_with,
    restart,
    write_objects,
)
from backup_scenario import Scenario
from history import read_state
from mock_clouds import Request, cluster_with_mock
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores


def assert_backup_repaired(cluster: BackedCluster, *, is_idle: bool = False) -> None:
    """Waits until health reports the break and is then current again, and restores the latest state."""

    def is_reported() -> bool:
        if not is_idle:
            cluster.put("next")
        return bool(cluster.finding(cluster.leader(), "backup_gap"))

    cluster.wait("health to report the break", is_reported, every=0.5)
    cluster.put("last")
    last = cluster.wait_for_backup(lineage=None)
    cluster.wait_for_no_finding()
    state = read_state(cluster, cluster.leader(), last)
    cluster.kill_all()
    Restorer(cluster).check(Target.DIRECTORY, last, state)
    survey = json.loads(run(cluster.command("verify", "--output", "json"), cluster.store.environment).stdout)
    assert survey["spans"][-1]["last"]["revision"] == last, (
        f"verify must report the damage, and revision {last} as restorable: {survey}"
    )
    assert survey["damage"], f"verify must report the damage, and revision {last} as restorable: {survey}"


@pytest.mark.parametrize(
    "members", [pytest.param("abc", marks=pytest.mark.quick), "a"], ids=["three_members", "one_member"]
)
def test_log_overwritten_after_move_is_repaired(scenario: Scenario, members: str) -> None:
    """Copying again after a move overwrites log chunks. The leader reports it and writes a new full backup."""
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap(members)
    old = Path(cluster.store.url)
    new = scenario.workdir / "new location"
    shutil.copytree(old, new)
    write_objects(cluster, 3)
    cluster.url = str(new)
    for node in nodes:
        restart(cluster, node)
    write_objects(cluster, len(names_with(cluster, "/log/")))
    shutil.copytree(old, new, dirs_exist_ok=True)
    assert_backup_repaired(cluster)


def test_documented_move_keeps_all_revisions(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap("abc")
    cluster.url = str(shutil.copytree(cluster.store.url, scenario.workdir / "new location"))
    leader = cluster.leader()
    for node in sorted(nodes, key=lambda node: node is leader):
        cluster.put("during the move")
        restart(cluster, node)
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    cluster.backup("verify")
    assert cluster.spans() == [(1, 1, last)], f"the moved backup has a gap: {cluster.spans()}"


def rewrite(cluster: BackedCluster, name: str, change: Callable[[bytes], bytes]) -> None:
    cluster.store.put(name, change(cluster.store.get(name)))


@pytest.mark.quick
def test_truncated_full_backup_is_repaired(scenario: Scenario) -> None:
    cluster, _ = cluster_with_mock(scenario)
    cluster.bootstrap("a")
    cluster.wait_for_no_finding()
    rewrite(cluster, names_with(cluster, ".part-")[0], lambda content: content[:-1])
    assert_backup_repaired(cluster)


@pytest.mark.quick
def test_overwritten_full_backup_is_repaired_while_idle(scenario: Scenario) -> None:
    """The overwritten file keeps its size and modification time."""
    cluster = scenario.new_cluster()
    cluster.bootstrap("a")
    cluster.wait_for_no_finding()
    path = Path(cluster.store.url, names_with(cluster, ".part-")[0])
    before = path.stat()
    path.write_bytes(bytes(before.st_size))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert_backup_repaired(cluster, is_idle=True)


@with_stores(ALL_STORES)
def test_full_backup_overwritten_during_downtime_is_repaired(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.bootstrap("abc")
    write_objects(cluster, 2)
    cluster.kill_all()
    for name in names_with(cluster, ".part-"):
        rewrite(cluster, name, lambda content: content[::-1])
    cluster.start_all()
    assert_backup_repaired(cluster)


def test_log_chunks_of_another_cluster_are_rejected(scenario: Scenario) -> None:
    """The chunks are not restored even if their log indexes fit."""
    other = scenario.new_cluster()
    cluster = scenario.new_cluster()
    for each, objects in ((other, 2), (cluster, 1)):
        each.bootstrap("a")
        write_objects(each, objects)
        each.kill_all()
    for name in names_with(other, "/log/"):
        cluster.store.put(name, other.store.get(name))
    assert_restore_fails(cluster, [])
    assert_command_fails(cluster, cluster.command("verify"), "written by a different cluster")


def test_new_leaders_do_not_download_full_backup_again(scenario: Scenario) -> None:
    cluster, cloud = cluster_with_mock(scenario)
    nodes = cluster.bootstrap("abc")
    cluster.wait_for_no_finding()
    requests: list[Request] = []
    cloud.fault = requests.append
    for node in nodes:
        cluster.transfer_leadership(node)
        write_objects(cluster, 1)
        cluster.wait_for_no_finding()
    parts = [request.name for request in requests if ".part-" in request.name]
    assert not parts, f"leader changes have transferred {parts}"
