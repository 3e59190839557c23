"""Chart scenarios with authentication enabled. Each runs with `helm install` and with rendered manifests."""

import json
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import chart_backups as backups
import pytest
from chart_cluster import ROOT_PASSWORD, ChartCluster
from guides import RELEASED_RUNBOOK
from isolated_machine import KUBECONFIG, PKI, wait_for
from launcher import encode
from load import Load
from release import Release, Rendered

SECOND_API = "https://10.0.0.1:6444"


@pytest.fixture(params=[Release, Rendered], ids=["installed", "rendered"])
def release(request: pytest.FixtureRequest, kubernetes: ChartCluster) -> Release:
    kind: type[Release] = request.param
    return kind(kubernetes.machine, "quorate", password=ROOT_PASSWORD)


def test_release_without_backup_waits_for_snapshot_restore(release: Release, start_load: Callable[..., Load]) -> None:
    """There is no continuous backup. The release is reinstalled, changes its image, and loses all volumes twice."""
    release.install()
    load = start_load(release)
    load.check(3)
    load.stop()
    status, text = release.ready(3)[0].ask(2379, "/v3/kv/range", {"key": encode("any")})
    assert status != 200
    assert "user name is empty" in text
    release.remove()
    wait_for("the pods are gone", lambda: not release.pods())
    release.install()
    certificates = ["get", "secret", "quorate-peer-tls", "-o", "jsonpath={.data}"]
    before = release.kubectl(*certificates)
    release.upgrade()
    release.upgrade("image.tag=next")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    assert "tls.key" in before
    assert release.kubectl(*certificates) == before
    with tempfile.TemporaryDirectory() as directory:
        file = f"FILE={directory}/backup.db"
        release.follow_guide("helm.md", "Saving a snapshot", file, f"PASSWORD={release.password}")
        for _ in range(2):
            release.destroy(0, 1, 2)
            backups.assert_bootstrap_blocked(release, "--initial-cluster-state existing")
            release.follow_guide(RELEASED_RUNBOOK, "Restoring a file", file)
            release.voters(3)
    load.start()
    load.check(3)
    load.stop()
    release.uninstall()


def test_staging_copy_does_not_take_over_production_backup(release: Release, start_load: Callable[..., Load]) -> None:
    """A copy with production's values runs beside it. Then production loses all volumes, twice."""
    settings = backup_settings(release, "staging")
    release.install(*settings)
    load = start_load(release)
    load.check(3)
    load.stop()
    before = backups.wait_for_backup(release, load)
    copy = replace(release, name="quorate-staging")
    copy.install(*settings)

    def has_given_up() -> bool:
        return any("was still writing to it" in pod.ask(2381, "/readyz")[1] for pod in copy.pods().values())

    wait_for("production objects", has_given_up)
    load.start()
    load.check(3)
    after = backups.wait_for_backup(release, load)
    assert all(after[key] == before[key] for key in ("lineage", "clusterId")), "the copy took over production's backup"
    for _ in range(2):
        backups.Disaster(release, load).verify_restore()
        assert has_given_up()
    load.stop()
    copy.uninstall()
    release.uninstall()


def test_control_plane_survives_repeated_point_in_time_recovery(release: Release) -> None:
    """A second control plane uses the release as its store, which is restored to the same point in time twice."""

    def ctl(*words: str) -> str:
        return release.kubectl("exec", "quorate-0", "--", "quorate", "ctl", f"--user=root:{release.password}", "--command-timeout=1m", *words)

    def revision() -> int:
        return int(json.loads(ctl("get", "any", "--write-out=json"))["header"]["revision"])

    def second(*words: str) -> str:
        return release.machine.attempt("kubectl", "--server", SECOND_API, "--request-timeout=5s", *words).stdout

    def deploy(name: str) -> None:
        def is_handled() -> bool:
            second("create", "deployment", name, "--image=none", "--replicas=0")
            return f"/{name}-" in second("get", "replicasets", "-o", "name")

        wait_for(f"the Deployment {name} has a ReplicaSet", is_handled)

    release.install(*backup_settings(release, "time"), "backup.retention=200s", "backup.autoRestore=false", "tls.clients=true")
    release.ready(3)
    ctl("user", "add", "quorate-client", "--no-password")
    ctl("user", "grant-role", "quorate-client", "root")
    with control_plane(release):
        deploy("first")
        backups.wait_for_revision(release, revision())
        moment = datetime.now().astimezone().isoformat()
        deploy("mistake")
        for number in range(2):
            before = revision()
            backups.wait_for_revision(release, before)
            release.destroy(0, 1, 2)
            backups.assert_bootstrap_blocked(release, "because a backup exists")
            release.follow_guide(RELEASED_RUNBOOK, "Point-in-time recovery with Helm", f"TIME={moment}")
            release.ready(3)
            assert revision() > before + 10**8
            deploy(f"after{number}")
            names = second("get", "deployments", "-o", "jsonpath={.items[*].metadata.name}")
            assert names == f"after{number} first"
    release.uninstall()


def test_password_only_tls_works_and_deleted_secret_is_recreated(release: Release) -> None:
    """Clients use TLS with a password alone. A deleted Secret is recreated."""
    release.install("size=1", "tls.clients=true", "tls.clientCertificates=false")
    release.ready(1)
    answer = release.kubectl("exec", "quorate-0", "--", "quorate", "ctl", f"--user=root:{release.password}", "put", "a", "b")
    assert answer == "OK\n"
    authority = ["get", "secret", "quorate-server-tls", "-o", r"jsonpath={.data.ca\.crt}"]
    before = release.kubectl(*authority)
    release.machine.run("kubectl", "delete", "secret", "quorate-server-tls")
    release.machine.run("kubectl", "delete", "jobs", "--selector", "app.kubernetes.io/instance=quorate")
    release.upgrade("auth.secret=")
    assert wait_for("the Secret is filled", lambda: release.kubectl(*authority)) != before, "the CA was not regenerated"
    release.uninstall()


def backup_settings(release: Release, scenario: str) -> tuple[str, ...]:
    return (*backups.SETTINGS, f"backup.url=s3://backups/{scenario}-{type(release).__name__}")


@contextmanager
def control_plane(release: Release) -> Iterator[None]:
    """Runs an API server that logs in with the release's certificate for clients, and the controller of Deployments."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
        for name in ("ca.crt", "tls.crt", "tls.key"):
            template = f'{{{{index .data "{name}" | base64decode}}}}'
            Path(directory, name).write_text(release.kubectl("get", "secret", "quorate-client-tls", "--template", template), encoding="utf-8")
        members = ",".join(f"https://quorate-{number}.quorate-members.default.svc.cluster.local:2379" for number in range(3))
        api_server = f"""kube-apiserver --etcd-servers={members} --etcd-cafile={directory}/ca.crt --etcd-certfile={directory}/tls.crt
            --etcd-keyfile={directory}/tls.key --secure-port=6444 --advertise-address=10.0.0.1 --service-cluster-ip-range=10.97.0.0/16
            --client-ca-file={PKI}/ca.crt --tls-cert-file={PKI}/apiserver.crt --tls-private-key-file={PKI}/apiserver.key
            --service-account-key-file={PKI}/sa.pub --service-account-signing-key-file={PKI}/sa.key --service-account-issuer=second"""
        controllers = f"""kube-controller-manager --kubeconfig={KUBECONFIG} --master={SECOND_API}
            --controllers=deployment --leader-elect=false --secure-port=0"""
        machine = release.machine
        processes.callback(machine.kill, machine.daemon("second-api-server", *api_server.split()))
        machine.retry("kubectl", "--server", SECOND_API, "get", "--raw", "/readyz")
        processes.callback(machine.kill, machine.daemon("second-controllers", *controllers.split()))
        yield
