"""Backup directories that are not shared, not mounted, without hard links, or used by several users."""

import json
import os
import shutil
import signal
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from backed import BackedCluster, run, succeed
from backup_checks import (
    assert_command_fails,
    assert_members_wait,
    assert_new_cluster_rejected,
    assert_reports,
    require_program,
)
from backup_scenario import Scenario
from history import read_keys, read_state
from launcher import CLIENT_PORT, Node, encode
from restored import Restorer, Target
from stores import Folder

# Numbers are enough, so no user is created.
GROUP = 54320
FIRST_USER = 54321


def test_unshared_directories_are_reported(scenario: Scenario) -> None:
    """Each member has its own directory at the same path. Followers report it, and later leaders write nothing."""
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
    cluster.transfer_leadership(owner)
    cluster.wait_for_backup()
    others = [node for node in nodes if node is not owner]
    for other in others:
        cluster.wait(f"{other.name} to miss the backup", partial(reports, other, "cannot access the backup"))
    for other in others:
        cluster.transfer_leadership(other)
        cluster.wait(f"{other.name} to refuse its folder", partial(reports, other, "to start a new backup"))
        for node in nodes:
            assert_reports(cluster, node, "is empty", "the same backup volume on all members")
        cluster.wait("a lag on all members", lambda: all(cluster.lag(node) for node in nodes))
        assert not folders[other].names()
    for other in others:
        folders[other].path.rmdir()
        folders[other].path.symlink_to(folders[owner].path)
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()

    # The first full backup may have the first write.
    assert cluster.spans() in ([(1, 1, last)], [(1, first, last)]), f"the backup has a gap: {cluster.spans()}"


def reports(node: Node, words: str) -> bool:
    """True if the member has a finding about itself with these words."""
    verdict = json.loads(node.request(CLIENT_PORT, "/health?verbose", None, 30)[1])["verdict"]
    subject = f'member "{node.name}" '
    return any(each["text"].startswith(subject) and words in each["text"] for each in verdict["findings"])


def test_auto_restore_waits_for_backup_to_be_mounted(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.is_managed = True
    nodes = cluster.bootstrap("abc", "--backup-auto-restore")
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
    assert not cluster.store.names()

    away.replace(folder)
    cluster.settle()
    assert [each["key"] for each in read_keys(cluster, cluster.leader(), 0)] == [encode("kept")]


@pytest.mark.parametrize("cache", ["off", "writes"], ids="cache_{}".format)
def test_backup_works_without_hard_links(scenario: Scenario, cache: str) -> None:
    """On a FUSE mount, leaders change, objects expire, and another cluster is rejected."""
    store = Folder(mount(scenario, cache) / "backup")
    store.put("file", b"content")
    with suppress(OSError):
        os.link(store.path / "file", store.path / "link")
        pytest.skip("this rclone has hard links")
    store.delete("file")
    cluster = scenario.new_cluster(store)
    cluster.bootstrap("abc", "--backup-retention", "6s")
    rotate_leader_and_restore(cluster, written_in_place=store.path)
    other = scenario.new_cluster(store)
    other.enlist("a")
    assert_new_cluster_rejected(other)


def mount(scenario: Scenario, cache: str) -> Path:
    """Mounts a local directory with rclone, until the scenario ends."""
    rclone = require_program("rclone")
    fusermount = require_program("fusermount3")
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        pytest.skip("this user cannot use FUSE")
    home = scenario.workdir / f"rclone-{cache}"
    disk = home / "disk"
    point = home / "mount"
    for folder in (disk, point):
        folder.mkdir(parents=True)
    command = [rclone, "mount", str(disk), str(point), "--vfs-cache-mode", cache, "--log-file", str(home / "log")]
    process = subprocess.Popen(command, env={"HOME": str(home), "PATH": os.environ["PATH"]})
    scenario.cleanup.callback(process.wait)
    scenario.cleanup.callback(process.kill)
    scenario.cleanup.callback(run, [fusermount, "-u", "-z", str(point)], {})
    scenario.new_cluster().wait("the mount", lambda: point.is_mount() or process.poll() is not None)
    if not point.is_mount():
        pytest.skip(f"rclone cannot mount: {(home / 'log').read_text()}")
    return point


def test_members_with_different_users_share_backup_by_group(scenario: Scenario) -> None:
    """Only users in the directory's group can restore."""
    setpriv = require_program("setpriv")
    if os.geteuid():
        pytest.skip("only root can change the user id")

    def as_user(user: int, group: int = GROUP) -> list[str]:
        return [setpriv, f"--reuid={user}", f"--regid={user}", f"--groups={group}"]

    scenario.workdir.chmod(0o755)
    scenario.binary = Path(shutil.copy(scenario.binary, scenario.workdir))
    if run([*as_user(FIRST_USER), str(scenario.binary), "--version"], {}).returncode:
        pytest.skip(f"other users cannot run programs in {scenario.workdir}")
    cluster = scenario.new_cluster()
    os.chown(cluster.store.url, 0, GROUP)
    Path(cluster.store.url).chmod(0o775)
    for user, node in enumerate(cluster.enlist("abc"), FIRST_USER):
        os.chown(node.data, user, user)
        node.wrapper = as_user(user)
    cluster.flags += ["--backup-retention", "6s"]
    cluster.start_and_back_up()
    rotate_leader_and_restore(cluster)
    operator = FIRST_USER + 3
    home = scenario.workdir / "operator"
    home.mkdir()
    os.chown(home, operator, operator)
    restore = cluster.command("restore", "--file", str(home / "state.db"))
    assert_command_fails(cluster, [*as_user(operator, operator), *restore], "permissions")
    succeed([*as_user(operator), *restore], {})


def freeze_between_objects(cluster: BackedCluster, folder: Path) -> bool:
    """Freezes all members, unless one has a file of the directory open."""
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
    """Lets each member lead until it has deleted the full backups of the one before, and restores the last state."""
    for node in cluster.listed:
        cluster.transfer_leadership(node)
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
