"""A cluster from `quorate init` is ready for production from its first start."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, PEER_PORT, Unanswered, encode
from secure_cluster import (
    SecureCluster,
    assert_certificate_rejected,
    client_of,
    put_request,
    tls_context,
)


@pytest.mark.quick
@pytest.mark.parametrize("names", ["a", "abc"])
def test_new_cluster_is_healthy_and_requires_authentication(secure: SecureCluster, names: str) -> None:
    nodes = secure.bootstrap(names)
    assert secure.call(nodes[0], "auth/status", {})["enabled"]
    status = secure.retry("status", "--credentials", "admin/credentials.conf", "-w", "json").json
    assert sorted(member["name"] for member in status["members"]) == list(names)
    assert status["warnings"] == []
    for member in secure.call(nodes[0], "cluster/member/list", {})["members"]:
        assert all(url.startswith("https://") for url in member["peerURLs"] + member["clientURLs"])

    secure.refusal("ctl", "auth", "disable", "--credentials", "admin/credentials.conf")
    secure.write(nodes[0])
    secure.kill_all()
    secure.start_all()
    secure.verify()
    assert secure.call(nodes[0], "auth/status", {})["enabled"]


def test_anonymous_clients_are_never_served_during_bootstrap(secure: SecureCluster) -> None:
    a, _, _ = secure.prepare()
    without_certificate = client_of(a, None)
    without_certificate.tls = ssl.create_default_context(cafile=secure.admin / "ca.pem")
    secure.start_all()
    with ThreadPoolExecutor(1) as pool:
        settled = pool.submit(secure.settle)
        while True:
            for client in (client_of(a, None), without_certificate):
                with pytest.raises(Unanswered):
                    client.call("kv/put", put_request("anonymous"))
            if settled.done():
                break
            secure.pause(0.005)
        settled.result()
    assert "kvs" not in secure.call(a, "kv/range", {"key": encode("anonymous")})


@pytest.mark.quick
def test_missing_foreign_and_misplaced_certificates_are_rejected(secure: SecureCluster, foreign: Path) -> None:
    (a,) = secure.bootstrap("a")
    for port in (CLIENT_PORT, PEER_PORT):
        assert_certificate_rejected(secure, a, port, None)
        assert_certificate_rejected(secure, a, port, foreign / "admin")
    assert_certificate_rejected(secure, a, PEER_PORT, secure.admin)
    secure.verify()


def test_history_is_compacted_automatically(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a", "--auto-compaction-retention", "1s")
    request = {"key": encode("any"), "revision": secure.write(a)}
    secure.start_load()
    secure.wait("a compaction", lambda: b"compacted" in a.request(CLIENT_PORT, "/v3/kv/range", request, 30)[1])
    secure.verify()


def test_server_certificate_covers_client_hosts(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a", "--client-host", "store.example")
    context = tls_context(secure.admin)
    address = (a.host, CLIENT_PORT)
    context.wrap_socket(socket.create_connection(address), server_hostname="store.example").close()
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        context.wrap_socket(socket.create_connection(address), server_hostname="other.example")


@pytest.mark.quick
def test_no_secret_is_in_logs_arguments_bundles_or_data(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a", backup=True)
    a.flags += ["--log-level", "debug"]
    secure.start(a)
    secure.wait_for_backup(secure.write(a))
    with pytest.raises(AssertionError, match="contains a secret"):
        secure.assert_no_secret(secure.file.read_text(), "the cluster file")

    files = [Path(f"/proc/{a.process.pid}/{name}") for name in ("cmdline", "environ")]
    for access in (["--data-dir", a.data], ["--credentials", "admin/credentials.conf"], ["--credentials", secure.file]):
        bundle = secure.home / f"bundle-{len(files)}.json"
        secure.retry("status", *access)
        secure.run("status", *access, "--bundle", bundle, code=None)
        files.append(bundle)
    secure.assert_no_secret(a.probe("/metrics")[1], "the metrics page")

    a.freeze()
    files += [path for path in a.data.rglob("*") if path.is_file()]
    for path in files:
        secure.assert_no_secret(path.read_text(encoding="latin-1"), str(path))
    secure.assert_clean_output()
