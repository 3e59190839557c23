"""Executes the upgrade and rollback of docs/3-run/helm.md, starting from the previous release's chart and binary."""

import json
from collections.abc import Callable
from pathlib import Path

import chart_backups as backups
import pytest
from chart_cluster import NEXT_IMAGE, ChartCluster, default_image
from chart_steps import CTL
from guides import code_blocks, first_match
from isolated_machine import REPOSITORY
from load import Load
from release import Release

pytestmark = pytest.mark.chart_cluster(volumes=10)


def test_documented_helm_upgrade_and_rollback(
    kubernetes: ChartCluster, release: Release, start_load: Callable[..., Load], binary: Path, previous_binary: Path, pytestconfig: pytest.Config
) -> None:
    machine = kubernetes.machine
    upgrade = "".join(code_blocks("helm.md", "Upgrading a release"))
    rollback = "".join(code_blocks("helm.md", "Rolling back a release"))
    old_chart = kubernetes.released_chart(pytestconfig.getoption("previous_commit"))
    (machine.scratch / "packaging").symlink_to(REPOSITORY / "packaging")
    (machine.scratch / first_match(r"quorate_\S+_image\.tar", upgrade)).symlink_to(kubernetes.image_archive)

    # The node starts with only the old image, so the guide's steps must load the new one.
    machine.run("ctr", "-n", "k8s.io", "images", "remove", default_image(), NEXT_IMAGE)
    machine.provision("load_image", default_image(old_chart), previous_binary, "quorate")
    machine.run("helm", "install", release.name, old_chart, *release.first_flags(backups.SETTINGS))
    members = release.voters(3)
    load = start_load(release)
    verify_cluster(release, load, previous_binary)

    machine.run("timeout", "600", "bash", "-ec", upgrade, cwd=machine.scratch)
    verify_cluster(release, load, binary)
    assert release.voters(3) == members

    machine.run("timeout", "600", "bash", "-ec", rollback.replace("REVISION", "1"), cwd=machine.scratch)
    verify_cluster(release, load, previous_binary)
    assert release.voters(3) == members

    load.stop()
    release.uninstall()


def verify_cluster(release: Release, load: Load, binary: Path) -> None:
    """Checks the members' version, leader, hashes and backup, and that no write has failed or been lost."""
    version = release.machine.run(binary, "--version").split()[1]
    for pod in release.ready(3).values():
        assert f'quorate_build_info{{version="{version}"}} 1' in pod.ask(2381, "/metrics")[1]
    load.check(3)
    assert not load.failures, "writes through healthy members failed"

    endpoint = ["exec", "quorate-0", "--", *CTL, "endpoint"]
    statuses = release.kubectl(*endpoint, "status", "--cluster").splitlines()
    assert sorted(status.split(", ")[4] for status in statuses) == ["false", "false", "true"]

    revision = load.writes[-1].revision
    # The linearizable reads of this check ensure that every member has applied that revision.
    load.check(3)
    answers = json.loads(release.kubectl(*endpoint, "hashkv", "--cluster", f"--rev={revision}", "--write-out=json"))
    hashes = [answer["HashKV"]["hash"] for answer in answers]
    assert hashes == [hashes[0]] * 3

    assert backups.wait_for_backup(release, load)["lineage"] == 1
    release.kubectl("exec", "quorate-0", "--", "quorate", "backup", "verify", "--max-age=5m")
