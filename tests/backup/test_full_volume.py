"""A backup volume that runs out of space."""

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


def wait_until_only_new_write_is_retained(cluster: BackedCluster) -> int:
    """Writes a key, and returns its revision once it is in a full backup and all earlier revisions have expired."""
    revision = cluster.put("next")
    cluster.wait("a full backup and expiry", lambda: cluster.spans() == [(1, revision, revision)], every=0.4)
    return revision


def mount_small_volume(scenario: Scenario, mount_namespace: list[str]) -> Folder:
    """Mounts 8 MiB in a private namespace, and makes the scenario run `quorate` in that namespace."""
    nsenter = require_program("nsenter")
    point = scenario.workdir / "volume"
    point.mkdir()
    script = 'mount -t tmpfs -o size=8m quorate "$0" && echo mounted && exec cat'
    command = [*mount_namespace, "sh", "-c", script, str(point)]
    holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    scenario.cleanup.enter_context(holder)
    assert holder.stdout
    assert holder.stdout.readline() == "mounted\n"

    inside = [nsenter, f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", str(scenario.binary)]
    scenario.binary = scenario.workdir / "quorate"
    scenario.binary.write_text(f'#!/bin/sh\nexec {shlex.join(inside)} "$@"\n')
    scenario.binary.chmod(0o755)

    # The test runs outside the namespace, so it uses another path than the members.
    store = Folder(Path(f"/proc/{holder.pid}/root{point}/backup"))
    store.url = str(point / "backup")
    return store
