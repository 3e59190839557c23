"""Tests in which objects of the backup are replaced, truncated or overwritten while the cluster runs."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from backed import BackedCluster, run
from clouds import Request, in_cloud
from history import read_state
from launcher import Failure, Node
from restored import Restorer, Way
from trial import Trial, refused, restore_refused


def restart(cluster: BackedCluster, node: Node) -> None:
    node.stop()
    cluster.start(node)
    cluster.settle()


def write_objects(cluster: BackedCluster, count: int) -> None:
    """Adds at least that many log objects with entries."""
    for number in range(count):
        cluster.put(f"key {number}")
        cluster.wait_until_safe(lineage=None)


def names_with(cluster: BackedCluster, text: str) -> list[str]:
    return [name for name in cluster.store.names() if text in name and "#" not in name]


def expect_repair(cluster: BackedCluster, *, is_idle: bool = False) -> None:
    """Waits until health reports the break and is then current again, and restores the latest state."""

    def is_reported() -> bool:
        if not is_idle:
            cluster.put("next")
        return bool(cluster.finding(cluster.leader(), "backup_gap"))

    cluster.wait("health to report the break", is_reported, every=0.5)
    cluster.put("last")
    last = cluster.wait_until_safe(lineage=None)
    cluster.wait_for_no_finding()
    state = read_state(cluster, cluster.leader(), last)
    cluster.kill_all()
    Restorer(cluster).check(Way.DIRECTORY, last, state)
    survey = json.loads(run(cluster.command("verify", "--output", "json"), cluster.store.environment).stdout)
    if survey["spans"][-1]["last"]["revision"] != last or not survey["damage"]:
        raise Failure(f"verify must report the damage, and revision {last} as restorable: {survey}")


def move_and_copy_again(trial: Trial, members: str) -> None:
    cluster = trial.cluster()
    nodes = cluster.begin(members)
    old, new = Path(cluster.store.url), trial.folder / "new location"
    shutil.copytree(old, new)
    write_objects(cluster, 3)
    cluster.url = str(new)
    for node in nodes:
        restart(cluster, node)
    write_objects(cluster, len(names_with(cluster, "/log/")))
    shutil.copytree(old, new, dirs_exist_ok=True)
    expect_repair(cluster)


def moved_one(trial: Trial) -> None:
    """A second copy after a move overwrites log objects. The member reports it and writes a new full backup."""
    move_and_copy_again(trial, "a")


def moved_three(trial: Trial) -> None:
    """The same with a rolling restart of three members."""
    move_and_copy_again(trial, "abc")


def moved_as_documented(trial: Trial) -> None:
    """A backup that is moved as the manual describes keeps all revisions."""
    cluster = trial.cluster()
    nodes = cluster.begin("abc")
    cluster.url = str(shutil.copytree(cluster.store.url, trial.folder / "new location"))
    leader = cluster.leader()
    for node in sorted(nodes, key=lambda node: node is leader):
        cluster.put("during the move")
        restart(cluster, node)
    last = cluster.wait_until_safe()
    cluster.wait_for_no_finding()
    cluster.backup("verify")
    if cluster.spans() != [(1, 1, last)]:
        raise Failure(f"the moved backup has a gap: {cluster.spans()}")


def rewrite(cluster: BackedCluster, name: str, change: Callable[[bytes], bytes]) -> None:
    cluster.store.put(name, change(cluster.store.get(name)))


def base_truncated(trial: Trial) -> None:
    """A part of the only full backup is truncated in a bucket."""
    cluster, _ = in_cloud(trial)
    cluster.begin("a")
    cluster.wait_for_no_finding()
    rewrite(cluster, names_with(cluster, ".part-")[0], lambda content: content[:-1])
    expect_repair(cluster)


def base_overwritten(trial: Trial) -> None:
    """The full backup of an idle cluster is overwritten, and keeps its size and modification time."""
    cluster = trial.cluster()
    cluster.begin("a")
    cluster.wait_for_no_finding()
    path = Path(cluster.store.url, names_with(cluster, ".part-")[0])
    before = path.stat()
    path.write_bytes(bytes(before.st_size))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    expect_repair(cluster, is_idle=True)


def replaced_while_down(trial: Trial) -> None:
    """The full backup is overwritten while no member runs."""
    cluster = trial.cluster()
    cluster.begin("abc")
    write_objects(cluster, 2)
    cluster.kill_all()
    for name in names_with(cluster, ".part-"):
        rewrite(cluster, name, lambda content: content[::-1])
    cluster.start_all()
    expect_repair(cluster)


def foreign_log(trial: Trial) -> None:
    """Log objects from another cluster's backup are not restored, even if their indexes fit."""
    other, cluster = trial.cluster(), trial.cluster()
    for each, objects in ((other, 2), (cluster, 1)):
        each.begin("a")
        write_objects(each, objects)
        each.kill_all()
    for name in names_with(other, "/log/"):
        cluster.store.put(name, other.store.get(name))
    restore_refused(cluster, [])
    refused(cluster, cluster.command("verify"), "written by a different cluster")


def verified_once(trial: Trial) -> None:
    """A full backup is downloaded once, and not again by the next leaders."""
    cluster, cloud = in_cloud(trial)
    nodes = cluster.begin("abc")
    cluster.wait_for_no_finding()
    requests: list[Request] = []
    cloud.fault = requests.append
    for node in nodes:
        cluster.move_leader(node)
        write_objects(cluster, 1)
        cluster.wait_for_no_finding()
    if parts := [request.name for request in requests if ".part-" in request.name]:
        raise Failure(f"leader changes have transferred {parts}")
