"""A backup volume or a data volume that runs out of space."""

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from backed import BackedCluster
from backup_checks import require_program
from backup_scenario import Scenario
from history import read_state
from restored import Restorer, Target
from stores import Folder

VALUE_BYTES = 512 << 10


@pytest.mark.parametrize("members", ["a", "abc"])
def test_expiry_frees_space_for_full_backup(scenario: Scenario, mount_namespace: list[str], members: str) -> None:
    """The volume has space for log chunks, but a new full backup fits only after the expired ones are deleted."""
    store = mount_small_volume(scenario, mount_namespace)
    cluster = scenario.new_cluster(store)
    cluster.bootstrap(members, "--backup-retention", "2s")
    cluster.put("large", scenario.rng.randbytes(VALUE_BYTES))

    # Keep copies of the full backups, to put them back after they have expired.
    bases = store.path / "lineage-000001" / "bases"
    copies = scenario.workdir / "copies"
    for _ in range(3):
        wait_until_only_new_write_is_retained(cluster)
        cluster.kill_all()
        shutil.copytree(bases, copies, dirs_exist_ok=True)
        cluster.start_all()
        cluster.settle()
    cluster.kill_all()
    shutil.copytree(copies, bases, dirs_exist_ok=True)
    filler_bytes = shutil.disk_usage(store.path).free - VALUE_BYTES * 3 // 4
    (store.path.parent / "filler").write_bytes(bytes(filler_bytes))

    cluster.start_all()
    cluster.settle()
    last = wait_until_only_new_write_is_retained(cluster)
    cluster.wait_for_no_finding()

    state = read_state(cluster, cluster.leader(), last)
    cluster.kill_all()
    Restorer(cluster).check(Target.DIRECTORY, last, state)


def test_completely_full_volume_is_reported_steadily(scenario: Scenario, mount_namespace: list[str]) -> None:
    """Reads still succeed between the failed uploads, which must not look like a recovery."""
    store = mount_small_volume(scenario, mount_namespace)
    cluster = scenario.new_cluster(store)
    (node,) = cluster.bootstrap("a")
    filler = store.path.parent / "filler"
    filler.write_bytes(bytes(shutil.disk_usage(store.path).free))
    cluster.put("pending")

    cluster.wait("the finding", lambda: "is full" in (cluster.finding(node, "backup_behind") or ""))
    for _ in range(150):
        assert "is full" in (cluster.finding(node, "backup_behind") or "no finding")
        cluster.pause(0.1)
    assert node.log().count("started writing the continuous backup") == 1

    filler.unlink()
    cluster.wait_for_backup()
    cluster.wait_for_no_finding()


def test_nearly_full_data_volume_leaves_no_gap(scenario: Scenario, mount_namespace: list[str]) -> None:
    """With less than 256 MiB free, the member deletes each WAL file of 64 MiB as soon as it can."""
    volume = mount_volume(scenario, mount_namespace, "250m")
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    node.data.rmdir()
    (volume / "data").mkdir()
    node.data.symlink_to(scenario.workdir / "volume" / "data")
    cluster.start_and_back_up()

    for _ in range(280):
        revision = cluster.put("large", scenario.rng.randbytes(VALUE_BYTES))
        cluster.call(node, "kv/compaction", {"revision": revision})
    assert shutil.disk_usage(volume).used < 280 * VALUE_BYTES
    cluster.wait_for_backup(lineage=None)
    assert cluster.spans() == [(1, 1, revision)]


def wait_until_only_new_write_is_retained(cluster: BackedCluster) -> int:
    """Writes a key, and returns its revision once it is in a full backup and all earlier revisions have expired."""
    revision = cluster.put("next")
    cluster.wait("a full backup and expiry", lambda: cluster.spans() == [(1, revision, revision)], every=0.4)
    return revision


def mount_small_volume(scenario: Scenario, mount_namespace: list[str]) -> Folder:
    store = Folder(mount_volume(scenario, mount_namespace, "8m") / "backup")
    # The test runs outside the namespace, so it uses another path than the members.
    store.url = str(scenario.workdir / "volume" / "backup")
    return store


def mount_volume(scenario: Scenario, mount_namespace: list[str], size: str) -> Path:
    """Mounts `volume` in a private namespace, in which the scenario then runs `quorate`. Returns its path from outside."""
    nsenter = require_program("nsenter")
    point = scenario.workdir / "volume"
    point.mkdir()
    script = f'mount -t tmpfs -o size={size} quorate "$0" && echo mounted && exec cat'
    command = [*mount_namespace, "sh", "-c", script, str(point)]
    holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    scenario.cleanup.enter_context(holder)
    assert holder.stdout
    assert holder.stdout.readline() == "mounted\n"

    inside = [nsenter, f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", str(scenario.binary)]
    scenario.binary = scenario.workdir / "quorate"
    scenario.binary.write_text(f'#!/bin/sh\nexec {shlex.join(inside)} "$@"\n')
    scenario.binary.chmod(0o755)
    return Path(f"/proc/{holder.pid}/root{point}")
