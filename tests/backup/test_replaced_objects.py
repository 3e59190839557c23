"""Tests in which objects of the backup are replaced, truncated or overwritten while the cluster runs."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path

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
from launcher import Failure
from mock_clouds import Request, cluster_with_mock
from restored import Restorer, Target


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
    if survey["spans"][-1]["last"]["revision"] != last or not survey["damage"]:
        raise Failure(f"verify must report the damage, and revision {last} as restorable: {survey}")


def move_and_copy_again(scenario: Scenario, members: str) -> None:
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap(members)
    old, new = Path(cluster.store.url), scenario.workdir / "new location"
    shutil.copytree(old, new)
    write_objects(cluster, 3)
    cluster.url = str(new)
    for node in nodes:
        restart(cluster, node)
    write_objects(cluster, len(names_with(cluster, "/log/")))
    shutil.copytree(old, new, dirs_exist_ok=True)
    assert_backup_repaired(cluster)


def moved_one(scenario: Scenario) -> None:
    """A second copy after a move overwrites log objects. The member reports it and writes a new full backup."""
    move_and_copy_again(scenario, "a")


def moved_three(scenario: Scenario) -> None:
    """The same with a rolling restart of three members."""
    move_and_copy_again(scenario, "abc")


def moved_as_documented(scenario: Scenario) -> None:
    """A backup that is moved as the manual describes keeps all revisions."""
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
    if cluster.spans() != [(1, 1, last)]:
        raise Failure(f"the moved backup has a gap: {cluster.spans()}")


def rewrite(cluster: BackedCluster, name: str, change: Callable[[bytes], bytes]) -> None:
    cluster.store.put(name, change(cluster.store.get(name)))


def base_truncated(scenario: Scenario) -> None:
    """A part of the only full backup is truncated in a bucket."""
    cluster, _ = cluster_with_mock(scenario)
    cluster.bootstrap("a")
    cluster.wait_for_no_finding()
    rewrite(cluster, names_with(cluster, ".part-")[0], lambda content: content[:-1])
    assert_backup_repaired(cluster)


def base_overwritten(scenario: Scenario) -> None:
    """The full backup of an idle cluster is overwritten, and keeps its size and modification time."""
    cluster = scenario.new_cluster()
    cluster.bootstrap("a")
    cluster.wait_for_no_finding()
    path = Path(cluster.store.url, names_with(cluster, ".part-")[0])
    before = path.stat()
    path.write_bytes(bytes(before.st_size))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert_backup_repaired(cluster, is_idle=True)


def replaced_while_down(scenario: Scenario) -> None:
    """The full backup is overwritten while no member runs."""
    cluster = scenario.new_cluster()
    cluster.bootstrap("abc")
    write_objects(cluster, 2)
    cluster.kill_all()
    for name in names_with(cluster, ".part-"):
        rewrite(cluster, name, lambda content: content[::-1])
    cluster.start_all()
    assert_backup_repaired(cluster)


def foreign_log(scenario: Scenario) -> None:
    """Log objects from another cluster's backup are not restored, even if their indexes fit."""
    other, cluster = scenario.new_cluster(), scenario.new_cluster()
    for each, objects in ((other, 2), (cluster, 1)):
        each.bootstrap("a")
        write_objects(each, objects)
        each.kill_all()
    for name in names_with(other, "/log/"):
        cluster.store.put(name, other.store.get(name))
    assert_restore_fails(cluster, [])
    assert_command_fails(cluster, cluster.command("verify"), "written by a different cluster")


def verified_once(scenario: Scenario) -> None:
    """A full backup is downloaded once, and not again by the next leaders."""
    cluster, cloud = cluster_with_mock(scenario)
    nodes = cluster.bootstrap("abc")
    cluster.wait_for_no_finding()
    requests: list[Request] = []
    cloud.fault = requests.append
    for node in nodes:
        cluster.move_leader(node)
        write_objects(cluster, 1)
        cluster.wait_for_no_finding()
    if parts := [request.name for request in requests if ".part-" in request.name]:
        raise Failure(f"leader changes have transferred {parts}")
