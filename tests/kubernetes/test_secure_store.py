"""A real API server uses a cluster from `quorate init`, with issued credentials."""

from pathlib import Path

from isolated_machine import Machine


def test_api_server_connects_with_issued_credentials(machine: Machine, binary: Path) -> None:
    home = machine.scratch
    admin = f"--credentials={home}/admin/credentials.conf"
    machine.run(binary, "init", "a=10.0.0.1", cwd=home)
    machine.daemon("store", binary, "start", "--cluster-file", home / "cluster.conf", "--data-dir", "/var/lib/quorate")
    machine.retry(binary, "status", admin)
    machine.run(binary, "credentials", "issue", "kubernetes", "--role", "root", cwd=home)

    machine.environment["STORE_URLS"] = "https://10.0.0.1:2379"
    machine.start_api_server(
        f"--etcd-cafile={home}/kubernetes/ca.pem",
        f"--etcd-certfile={home}/kubernetes/client.pem",
        f"--etcd-keyfile={home}/kubernetes/client-key.pem",
    )
    machine.retry("kubectl", "create", "namespace", "secured")
    key = "/registry/namespaces/secured"
    assert machine.run(binary, "ctl", "get", key, "--keys-only", admin).split() == [key]
