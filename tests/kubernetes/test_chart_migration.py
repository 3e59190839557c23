"""Executes the manual's Helm migrations under a client that writes through etcd's Service.

Requires etcd and etcdctl 3.5 or later on PATH.
"""

import re
import signal
from collections.abc import Iterator
from contextlib import closing

import pytest
from chart_cluster import ROOT_PASSWORD, ChartCluster
from etcd_statefulset import PODS, Client, Etcd
from guides import code_blocks
from isolated_machine import REPOSITORY, require_programs, wait_for
from release import Release

pytestmark = [pytest.mark.chart_cluster(volumes=10), pytest.mark.usefixtures("unshared_cluster")]

GUIDE = "migration-helm.md"
INSTALL, PREPARE, CUT_OVER, ROLL_BACK, FINISH = code_blocks(GUIDE, "Live migration")
MOVE_SERVICE, KEEP_ONLY_PROXIES, STOP_ETCD = code_blocks(GUIDE, "Moving the Service")
FORCE_ROLLBACK, UNINSTALL, REMOVE_PROXIES = code_blocks(GUIDE, "Canceling a live migration")


@pytest.fixture
def etcd(kubernetes: ChartCluster, scheme: str) -> Etcd:
    require_programs("etcd", "etcdctl", "iptables", "openssl")
    machine = kubernetes.machine
    machine.provision("start_kube_proxy")
    (machine.scratch / "packaging").symlink_to(REPOSITORY / "packaging")
    values = code_blocks(GUIDE, "TLS and passwords", "yaml")[0] if scheme == "https" else ""
    (machine.scratch / "values.yaml").write_text(values)
    return Etcd(machine, scheme)


@pytest.fixture
def client(etcd: Etcd) -> Iterator[Client]:
    with closing(Client(etcd)) as started:
        yield started


def follow(etcd: Etcd, *steps: str) -> None:
    """Runs commands from the manual, and confirms the interactive ones."""
    for step in steps:
        script = re.sub(r"exec -it (.* migrate \w+)", r"exec \1 --yes", step).replace("http://", f"{etcd.scheme}://")
        command = ["env", f"PASSWORD={ROOT_PASSWORD}", "timeout", "600", "bash", "-ec", f"exec 2>&1\n{script}"]
        print(script, etcd.machine.run(*command, cwd=etcd.machine.scratch), sep="", flush=True)


def stop_etcd(etcd: Etcd) -> None:
    follow(etcd, STOP_ETCD)
    wait_for("etcd's pods are gone", lambda: not etcd.machine.run("kubectl", "get", "pods", "-l", "app=etcd", "-o", "name"))


@pytest.mark.parametrize("scheme", ["https"])
def test_live_migration_with_rollback(etcd: Etcd, client: Client) -> None:
    etcd_id = client.check()
    follow(etcd, INSTALL, PREPARE)
    etcd.wait_for_rollout()
    assert client.check() == etcd_id

    follow(etcd, CUT_OVER)
    quorate_id = client.check()
    assert quorate_id != etcd_id
    for change in (REMOVE_PROXIES, "kubectl set env statefulset/etcd -c etcd ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379"):
        assert "migration.protectProxy=false" in etcd.machine.attempt("bash", "-c", change).stderr
    follow(etcd, ROLL_BACK)
    assert client.check() == etcd_id

    follow(etcd, CUT_OVER, FINISH, MOVE_SERVICE, KEEP_ONLY_PROXIES)
    etcd.wait_for_rollout()
    assert {client.check(pod) for pod in PODS} == {quorate_id}
    stop_etcd(etcd)
    assert client.check() == quorate_id
    assert '"enabled":true' in etcd.ctl("auth", "status")


@pytest.mark.parametrize("scheme", ["http"])
def test_clients_survive_failure_and_removal_of_quorate(etcd: Etcd, client: Client, release: Release) -> None:
    etcd_id = client.check()
    original = etcd.statefulset()["spec"]
    generate_patch, apply_patch = PREPARE.splitlines()
    follow(etcd, INSTALL, generate_patch)

    # The first proxy cannot register, so the rollout must leave the other two pods alone.
    members = [release.pid(pod) for pod in release.ready(3).values()]
    etcd.machine.send(signal.SIGSTOP, *members)
    follow(etcd, apply_patch)
    etcd.machine.retry("sh", "-c", "kubectl logs etcd-2 -c quorate-proxy | grep 'waiting to register'")
    assert client.check() == etcd_id
    assert etcd.statefulset()["status"]["currentReplicas"] == 2
    etcd.machine.send(signal.SIGCONT, *members)
    etcd.wait_for_rollout()
    assert {client.check(pod) for pod in PODS} == {etcd_id}

    client.failures.clear()
    follow(etcd, UNINSTALL)
    assert client.check() == etcd_id
    assert not client.failures
    release.kubectl("delete", "pods", "-l", "app=etcd")
    assert {client.check(pod) for pod in PODS} == {etcd_id}

    follow(etcd, INSTALL, PREPARE, "kubectl rollout restart statefulset/etcd")
    etcd.wait_for_rollout()
    assert {client.check(pod) for pod in PODS} == {etcd_id}
    # A forced rollback may lose writes that Quorate has acknowledged.
    client.close()
    follow(etcd, CUT_OVER, UNINSTALL, FORCE_ROLLBACK)
    client.start()
    assert client.check() == etcd_id

    follow(etcd, REMOVE_PROXIES)
    etcd.wait_for_rollout()
    assert client.check() == etcd_id
    assert etcd.statefulset()["spec"]["template"]["spec"] == original["template"]["spec"]


@pytest.mark.parametrize("scheme", ["https"])
def test_offline_migration(etcd: Etcd, client: Client) -> None:
    install, copy = code_blocks(GUIDE, "Offline migration")
    etcd_id = client.check()
    follow(etcd, install)
    client.close()
    follow(etcd, copy, MOVE_SERVICE)
    stop_etcd(etcd)
    client.start()
    assert client.check() != etcd_id
    assert '"enabled":true' in etcd.ctl("auth", "status")
