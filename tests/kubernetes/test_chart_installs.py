"""Scenarios that each install the Helm chart with their own values."""

import json
import tempfile
from collections.abc import Callable
from datetime import datetime

import chart_backups as backups
from chart_cluster import ChartCluster
from chart_steps import CTL, replace_volume
from guides import RELEASED_RUNBOOK
from isolated_machine import wait_for
from launcher import encode
from load import Load
from release import CHART, Release

RELEASE_0_2_0 = "172da0d7"
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


def test_point_in_time_recovery_from_backup_volume(release: Release, start_load: Callable[..., Load]) -> None:
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps(CLAIM), file=file, flush=True)
        release.kubectl("create", "-f", file.name)
    release.install("backup.claim=backups", "backup.url=quorate")
    load = start_load(release)
    load.check(3)
    load.stop()
    span = backups.wait_for_backup(release, load)
    moment = datetime.now().astimezone().isoformat()
    mistake = release.ready(3)[0].call("kv/deleterange", key=encode("load/"), range_end=encode("load0"))
    backups.wait_for_revision(release, int(mistake["header"]["revision"]))
    release.destroy(0, 1, 2)
    backups.assert_bootstrap_blocked(release, "because a backup exists")
    release.follow_guide(RELEASED_RUNBOOK, "Point-in-time recovery with Helm", f"TIME={moment}")
    backups.assert_resumes(release, load, span)
    load.stop()
    release.uninstall()


def test_snapshot_file_is_restored_and_backup_enabled_later(release: Release, start_load: Callable[..., Load]) -> None:
    """The release has no continuous backup, until an upgrade turns it on."""
    release.install()
    load = start_load(release)
    load.check(3)
    load.stop()
    with tempfile.TemporaryDirectory() as directory:
        file = f"FILE={directory}/backup.db"
        release.follow_guide("helm.md", "Saving a snapshot", file, "PASSWORD=unused")
        release.destroy(0, 1, 2)
        backups.assert_bootstrap_blocked(release, "--initial-cluster-state existing")
        release.follow_guide(RELEASED_RUNBOOK, "Restoring a file", file)
    release.voters(3)
    load.start()
    release.upgrade("backup.url=s3://backups/later", "backup.secret=bucket")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    load.check(3)
    assert backups.wait_for_backup(release, load)["lineage"] == 1
    load.stop()
    release.uninstall()


def test_cluster_with_witness_replaces_lost_volumes(kubernetes: ChartCluster, start_load: Callable[..., Load]) -> None:
    release = Release(kubernetes.machine, "quorate-witness")
    release.install("witness=true")
    status, text = release.ready(3)[2].ask(2379, "/v3/kv/range", {"key": encode("any")})
    assert status != 200
    assert "is a witness" in text
    load = start_load(release, witnesses=(2,))
    load.check(3)
    for number in (0, 2):
        replace_volume(release, load, number)
    assert not load.failures, "writes through healthy members failed"
    load.stop()
    release.uninstall()


def test_client_tls_requires_certificate(kubernetes: ChartCluster) -> None:
    release = Release(kubernetes.machine, "quorate-tls")
    release.install("tls.clients=true", "size=1")
    release.upgrade("size=3")
    release.ready(3)
    answer = release.kubectl("exec", "quorate-tls-2", "--", *CTL, "put", "a", "b")
    assert answer == "OK\n"
    with tempfile.NamedTemporaryFile("w") as authority:
        template = '{{index .data "ca.crt" | base64decode}}'
        print(release.kubectl("get", "secret", "quorate-tls-client-tls", "--template", template), file=authority, flush=True)
        route = f"localhost:2379:{release.ready(3)[2].address}"
        done = release.machine.attempt("curl", "-sS", "--cacert", authority.name, "--resolve", route, "https://localhost:2379/version")
    wait_for("the member logs the refusal", lambda: "did not present a TLS certificate" in release.kubectl("logs", "quorate-tls-2"))
    assert done.returncode != 0, "a client without a certificate was served"
    release.uninstall()
    left = release.kubectl("get", "configmaps,secrets", "--selector", "app.kubernetes.io/instance=quorate-tls", "-o", "name")
    assert not left, "leftover objects would prevent a new release from bootstrapping"


def test_custom_name_labels_service_and_environment_apply(kubernetes: ChartCluster) -> None:
    release = Release(kubernetes.machine, "store")
    on_linux = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}
    values = {
        "size": 1,
        "history": "1d",
        "fullnameOverride": release.name,
        "commonLabels": {"team": "data"},
        "extraEnv": [{"name": "QUORATE_MAX_TXN_OPS", "value": "1"}],
        "service": {"type": "NodePort"},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on_linux]}}},
    }
    release.machine.run("helm", "install", release.name, CHART, *(f"--set-json={key}={json.dumps(it)}" for key, it in values.items()))
    labeled = release.kubectl("get", "pods,services", "--selector", "team=data", "-o", "name").split()
    assert labeled == ["pod/store-0", "service/store", "service/store-members"]
    assert release.kubectl("get", "service", "store", "-o", "jsonpath={..nodePort}")
    puts = [{"request_put": {"key": encode(key)}} for key in "ab"]
    _, text = release.ready(1)[0].ask(2379, "/v3/kv/txn", {"success": puts})
    assert "too many operations" in text
    assert 'set fullnameOverride to "store"' in release.rejected_upgrade("fullnameOverride=other")
    release.uninstall()


def test_plain_manifests_heal_and_never_bootstrap_twice(kubernetes: ChartCluster, start_load: Callable[..., Load]) -> None:
    release = Release(kubernetes.machine, "quorate", namespace="quorate")
    release.follow_guide("helm.md", "Installing without Helm")
    load = start_load(release)
    load.check(3)
    replace_volume(release, load)
    load.stop()
    release.destroy(0, 1, 2)
    backups.assert_bootstrap_blocked(release, "--initial-cluster-state existing")
    release.kubectl("delete", "namespace", release.namespace, "--wait=false")


def test_missing_image_is_reported(kubernetes: ChartCluster) -> None:
    release = Release(kubernetes.machine, "quorate-none")
    done = release.machine.attempt("helm", "install", release.name, CHART, "--timeout=15s", "--set=size=1,image.tag=none,image.pullPolicy=Never")
    assert done.returncode != 0
    assert "image-or-members-see-kubectl-get-pods" in done.stderr
    wait_for("the pod status names the cause", lambda: "ErrImageNeverPull" in release.kubectl("get", "pods"))
    release.uninstall()


def test_upgrade_from_earlier_chart_keeps_certificates_and_enables_auth(kubernetes: ChartCluster, release: Release) -> None:
    chart = kubernetes.released_chart(RELEASE_0_2_0)
    # The default image of that chart has an earlier tag, which the node does not have.
    release.machine.run("helm", "install", release.name, chart, "--set=size=1,tls.clients=true,image.tag=next")
    kept = ["get", "secret/quorate-peer-tls", "secret/quorate-client-tls", "configmap/quorate-begun", "-o", "jsonpath={.items[*].data}"]
    before = release.kubectl(*kept)
    release.upgrade()
    release.upgrade("auth.secret=root")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    assert "existing" in before
    assert release.kubectl(*kept) == before
    status = release.kubectl("exec", "quorate-0", "--", *CTL, "auth", "status")
    assert "true" in status
    release.uninstall()
