"""Trials with folders as companies have them: local by mistake, not mounted, without hard links, of several users."""

import json
import os
import shutil
import signal
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path

from backed import BackedCluster, run, succeed
from backup_checks import (
    assert_backup_rejected,
    assert_command_fails,
    assert_members_wait,
    assert_reports,
    require_program,
)
from backup_scenario import Scenario
from history import read_keys, read_state
from launcher import CLIENT_PORT, Failure, Node, Skipped, encode
from restored import Restorer, Target
from stores import Folder

# Numbers are enough, so no user is created.
GROUP, FIRST_USER = 54320, 54321


def local_folders(scenario: Scenario) -> None:
    """Each member has a folder of its own at the same path. The followers say so, and the next leader writes nothing."""
    cluster = scenario.new_cluster()
    cluster.url = "/proc/self/cwd/backup"
    nodes = cluster.enlist("abc")
    folders = {node: Folder(node.folder / "backup") for node in nodes}
    for node in nodes:
        node.wrapper = ["/usr/bin/env", f"--chdir={node.folder}"]
    cluster.start_all()
    first = cluster.put("first")
    owner = cluster.wait("a backup", lambda: next((node for node in nodes if folders[node].names()), None))
    cluster.url = folders[owner].url
    cluster.move_leader(owner)
    cluster.wait_for_backup()
    others = [node for node in nodes if node is not owner]
    for other in others:
        cluster.wait(f"{other.name} to miss the backup", partial(reports, other, "cannot access the backup"))
    for other in others:
        cluster.move_leader(other)
        cluster.wait(f"{other.name} to refuse its folder", partial(reports, other, "to start a new backup"))
        for node in nodes:
            assert_reports(cluster, node, "is empty", "the same backup volume on all members")
        cluster.wait("a lag on all members", lambda: all(cluster.lag(node) for node in nodes))
        if folders[other].names():
            raise Failure(f"its folder has {folders[other].names()}")
    for other in others:
        folders[other].path.rmdir()
        folders[other].path.symlink_to(folders[owner].path)
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    # The first full copy may have the first write.
    if cluster.spans() not in ([(1, 1, last)], [(1, first, last)]):
        raise Failure(f"the backup has a gap: {cluster.spans()}")


def reports(node: Node, words: str) -> bool:
    """True if the member has a finding about itself with these words."""
    verdict = json.loads(node.request(CLIENT_PORT, "/health?verbose", None, 30)[1])["verdict"]
    subject = f'member "{node.name}" '
    return any(each["text"].startswith(subject) and words in each["text"] for each in verdict["findings"])


def not_mounted(scenario: Scenario) -> None:
    """A cluster that has begun loses all volumes, and its backup is not mounted. It waits, and restores it later."""
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    nodes = cluster.bootstrap("abc", "--backup-auto-restore", *scenario.quick_heartbeats())
    cluster.put("kept")
    cluster.wait_for_backup()
    cluster.kill_all()
    for node in nodes:
        node.destroy()
    folder = Path(cluster.store.url)
    away = folder.rename(scenario.workdir / "away")
    folder.mkdir()
    cluster.flags += ["--initial-cluster-state", "existing"]
    assert_members_wait(cluster, "existing")
    cluster.start_all()
    cluster.pause(3)
    if cluster.store.names():
        raise Failure(f"the mount point has {cluster.store.names()}")
    away.replace(folder)
    cluster.settle()
    if (keys := [each["key"] for each in read_keys(cluster, cluster.leader(), 0)]) != [encode("kept")]:
        raise Failure(f"the restored cluster has the keys {keys}")


def no_hard_links(scenario: Scenario) -> None:
    """The folder is a FUSE mount without hard links. Leaders change, objects expire, and a stranger is refused."""
    for cache in ("off", "writes"):
        store = Folder(mount(scenario, cache) / "backup")
        store.put("file", b"content")
        with suppress(OSError):
            os.link(store.path / "file", store.path / "link")
            raise Skipped("this rclone has hard links")
        store.delete("file")
        cluster = scenario.new_cluster(store)
        cluster.bootstrap("abc", "--backup-retention", "6s")
        rotate_leader_and_restore(cluster, written_in_place=store.path)
        other = scenario.new_cluster(store)
        other.enlist("a")
        assert_backup_rejected(other, "its own backup location")


def mount(scenario: Scenario, cache: str) -> Path:
    """Mounts a local folder with rclone, until the scenario ends."""
    rclone, fusermount = require_program("rclone"), require_program("fusermount3")
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        raise Skipped("this user cannot use FUSE")
    home = scenario.workdir / f"rclone-{cache}"
    disk, point = home / "disk", home / "mount"
    for folder in (disk, point):
        folder.mkdir(parents=True)
    command = [rclone, "mount", str(disk), str(point), "--vfs-cache-mode", cache, "--log-file", str(home / "log")]
    process = subprocess.Popen(command, env={"HOME": str(home), "PATH": os.environ["PATH"]})
    scenario.cleanup.callback(process.wait)
    scenario.cleanup.callback(process.kill)
    scenario.cleanup.callback(run, [fusermount, "-u", "-z", str(point)], {})
    scenario.new_cluster().wait("the mount", lambda: point.is_mount() or process.poll() is not None)
    if not point.is_mount():
        raise Skipped(f"rclone cannot mount: {(home / 'log').read_text()}")
    return point


def several_users(scenario: Scenario) -> None:
    """Each member has its own user id, and the folder is their group's. Only users of that group can restore."""
    setpriv = require_program("setpriv")
    if os.geteuid():
        raise Skipped("only root can change the user id")

    def as_user(user: int, group: int = GROUP) -> list[str]:
        return [setpriv, f"--reuid={user}", f"--regid={user}", f"--groups={group}"]

    scenario.workdir.chmod(0o755)
    scenario.binary = Path(shutil.copy(scenario.binary, scenario.workdir))
    if run([*as_user(FIRST_USER), str(scenario.binary), "--version"], {}).returncode:
        raise Skipped(f"other users cannot run programs in {scenario.workdir}")
    cluster = scenario.new_cluster()
    os.chown(cluster.store.url, 0, GROUP)
    Path(cluster.store.url).chmod(0o775)
    for user, node in enumerate(cluster.enlist("abc"), FIRST_USER):
        os.chown(node.data, user, user)
        node.wrapper = as_user(user)
    cluster.flags += ["--backup-retention", "6s"]
    cluster.start_and_back_up()
    rotate_leader_and_restore(cluster)
    operator, home = FIRST_USER + 3, scenario.workdir / "operator"
    home.mkdir()
    os.chown(home, operator, operator)
    restore = cluster.command("restore", "--file", str(home / "state.db"))
    assert_command_fails(cluster, [*as_user(operator, operator), *restore], "permissions")
    succeed([*as_user(operator), *restore], {})


def freeze_between_objects(cluster: BackedCluster, folder: Path) -> bool:
    """Freezes all members, unless one has a file of the folder open."""
    pids = [node.process.pid for node in cluster.listed if node.process]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    files = [link.readlink() for pid in pids for link in Path(f"/proc/{pid}/fd").iterdir()]
    if not any(file.is_relative_to(folder.resolve()) for file in files):
        return True
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
    return False


def rotate_leader_and_restore(cluster: BackedCluster, written_in_place: Path | None = None) -> None:
    """Lets each member lead until it has deleted the full copies of the one before, and restores the last state."""
    for node in cluster.listed:
        cluster.move_leader(node)
        revision = cluster.put("leader", node.name)

        def has_expired(revision: int = revision) -> bool:
            cluster.put("next")
            return any(span.first > revision for span in cluster.spans()[:1])

        cluster.wait(f"{node.name} to delete old objects", has_expired, every=0.5)
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    state = read_state(cluster, cluster.leader(), last)
    if written_in_place:
        # A kill in the middle of an object would cut it short, which `verify` rightly reports.
        cluster.wait("a pause between objects", partial(freeze_between_objects, cluster, written_in_place))
    cluster.kill_all()
    cluster.backup("verify")
    Restorer(cluster).check(Target.DIRECTORY, last, state)
