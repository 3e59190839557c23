"""Failures and changes of a running Helm release, under checked writes.

The scenarios share one release, and each leaves it with three healthy members.
"""

import json
import re
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

import chart_backups as backups
from chart_cluster import ChartCluster
from chart_steps import grow_to_five, kill_leader, replace_volume
from isolated_machine import wait_for
from load import Load
from release import CHART, Pod, Release

MAX_LOST_SECONDS = 5


def test_member_with_lost_volume_is_replaced(release: Release, load: Load) -> None:
    replace_volume(release, load)


def test_resizing_restarts_no_pod_and_rejects_unsafe_changes(release: Release, load: Load) -> None:
    first = release.ready(3)
    # The second round begins with the volumes that the first has left.
    for is_first in (True, False):
        grow_to_five(release, load)
        if is_first:
            assert "set size to 3 first" in release.rejected_upgrade("size=1")
            assert "in a separate upgrade" in release.rejected_upgrade("size=3", "history=1h")
            with frozen_follower(release, load, 5) as frozen:
                assert f'pods are not ready: "{frozen.name}";' in release.rejected_upgrade("size=3")
        notes = release.upgrade("size=3")
        release.voters(3)
        load.check(3)
    assert "delete pvc data-quorate-3 data-quorate-4" in notes
    assert release.ready(3) == first, "resizing restarted a pod"


def test_image_change_keeps_quorum_ids_and_certificates(release: Release, load: Load) -> None:
    certificates = ["get", "secret", "quorate-peer-tls", "-o", "jsonpath={.data}"]
    before = release.voters(3), release.kubectl(*certificates)
    release.upgrade("image.tag=next")
    fewest = 3

    def has_rolled() -> bool:
        nonlocal fewest
        ready = [pod for pod in release.pods().values() if pod.is_ready]
        fewest = min(fewest, len(ready))
        return sum(pod.image.endswith(":next") for pod in ready) == 3

    wait_for("all pods have the new image", has_rolled)
    assert fewest >= 2, "the rollout lost quorum"
    assert (release.voters(3), release.kubectl(*certificates)) == before, "member IDs or certificates changed"
    load.check(3)


def test_unready_pod_blocks_restarts_and_evictions(release: Release, load: Load) -> None:
    with frozen_follower(release, load, 3) as frozen, tempfile.NamedTemporaryFile("w") as file:
        assert f'pods are not ready: "{frozen.name}";' in release.rejected_upgrade("history=2h")
        allowed = ["get", "pdb", "quorate", "-o", "jsonpath={.status.disruptionsAllowed}"]
        wait_for("the budget allows no disruption", lambda: release.kubectl(*allowed) == "0")
        print(json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "quorate-2"}}), file=file, flush=True)
        done = release.machine.attempt("kubectl", "create", "--raw", "/api/v1/namespaces/default/pods/quorate-2/eviction", "-f", file.name)
        assert "disruption budget" in done.stderr


def test_killed_leader_keeps_its_id(release: Release, load: Load) -> None:
    kill_leader(release, load)


def test_deleted_leader_keeps_its_id(release: Release, load: Load) -> None:
    before = release.voters(3)
    release.kubectl("delete", "pod", release.leader().name)
    assert release.voters(3) == before
    load.check(3)


def test_bucket_outage_raises_alert_but_fails_no_probe(kubernetes: ChartCluster, release: Release, load: Load) -> None:
    def is_alarmed(pod: Pod) -> bool:
        metrics = pod.ask(2381, "/metrics")[1]
        lag = re.search(r"^quorate_backup_lag_seconds (\S+)", metrics, re.MULTILINE)
        return lag is not None and float(lag[1]) > 10 and 'cause="backup_behind"} 1' in metrics

    before = backups.wait_for_backup(release, load)
    service = kubernetes.s3.process
    assert service
    pods = release.ready(3)
    service.send_signal(signal.SIGSTOP)
    wait_for("all members have the metrics of the alert", lambda: all(map(is_alarmed, pods.values())))
    answers = [pod.ask(2381, probe) for pod in pods.values() for probe in ("/livez", "/readyz")]
    assert all(status == 200 for status, _ in answers), answers
    assert release.pods() == pods
    release.destroy(1)
    release.voters(3)
    load.check(3)
    service.send_signal(signal.SIGCONT)
    after = backups.wait_for_backup(release, load)
    assert (after["lineage"], after["first"]) == (before["lineage"], before["first"]), "the backup has a gap"


def test_reinstall_reuses_volumes(release: Release, load: Load) -> None:
    before = release.voters(3)
    load.stop()
    release.machine.run("helm", "uninstall", release.name)
    wait_for("the pods are gone", lambda: not release.pods())
    release.install(*backups.SETTINGS)
    assert release.voters(3) == before, "member IDs changed"
    load.start()
    load.check(3)


def test_loss_of_all_volumes_is_restored_automatically(release: Release, load: Load) -> None:
    lost_seconds = backups.Disaster(release, load).verify_restore()
    assert lost_seconds <= MAX_LOST_SECONDS


def test_restore_waits_until_auto_restore_is_enabled(release: Release, load: Load) -> None:
    release.upgrade("backup.autoRestore=false")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    disaster = backups.Disaster(release, load)
    backups.assert_bootstrap_blocked(release, "because a backup exists")
    release.upgrade("backup.autoRestore=true")
    lost_seconds = disaster.verify_restore()
    assert lost_seconds <= MAX_LOST_SECONDS


def test_new_release_restores_existing_backup(release: Release, load: Load) -> None:
    """Nothing of the old release is left but its backup, as in another Kubernetes."""
    load.stop()
    span = backups.wait_for_backup(release, load)
    release.uninstall()
    settings = (*backups.SETTINGS, "backup.autoRestore=false", "backup.url=s3://missing/quorate")
    done = release.machine.attempt("helm", "install", release.name, CHART, "--timeout=5s", *(f"--set={setting}" for setting in settings))
    assert done.returncode != 0
    backups.assert_bootstrap_blocked(release, "while the backup location is unreadable")
    done = release.machine.attempt(*release.upgrade_command(backups.SETTINGS[:1]), "--timeout=20s")
    assert done.returncode != 0
    backups.assert_bootstrap_blocked(release, "because a backup exists")
    release.upgrade("backup.autoRestore=true")
    backups.assert_resumes(release, load, span)


@contextmanager
def frozen_follower(release: Release, load: Load, size: int) -> Iterator[Pod]:
    """Freezes one of the first two pods, which Kubernetes would restart last."""
    pods = release.ready(size)
    frozen = pods[1] if pods[0] == release.leader(size) else pods[0]
    load.excused.add(frozen.container)
    release.machine.send(signal.SIGSTOP, release.pid(frozen))
    wait_for("the frozen pod is not ready", lambda: frozen not in release.pods().values())
    yield frozen
    release.machine.send(signal.SIGCONT, release.pid(frozen))
    load.check(size)
    load.excused.remove(frozen.container)
