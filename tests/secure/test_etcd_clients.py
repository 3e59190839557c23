"""etcd's clients connect with issued credentials. tests/kubernetes/test_secure_store.py covers the API server.

The tests need the packages of tests/e2e/requirements.txt and requirements-patroni.txt, and etcd3 from npm in NODE_PATH.
"""

import shutil
import sys
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, encode
from operator_tools import run_command
from secure_cluster import SecureCluster, endpoint
from secure_procedures import rotate

TESTS = Path(__file__).resolve().parents[1]


@pytest.fixture(params=["stable", "issued_before_rotation", "issued_during_rotation"])
def credentials(request: pytest.FixtureRequest, secure: SecureCluster) -> Path:
    """During a rotation, members present a cross-signed chain, which each TLS library validates in its own way."""
    secure.bootstrap("a")
    if request.param == "issued_during_rotation":
        rotate(secure)
    directory = secure.issue("app", "--prefix", "app/", "--prefix", "/patroni/")
    if request.param == "issued_before_rotation":
        rotate(secure)
    return directory


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_etcdctl(secure: SecureCluster, credentials: Path) -> None:
    files = [f"--cacert={credentials}/ca.pem", f"--cert={credentials}/client.pem", f"--key={credentials}/client-key.pem"]
    connection = [f"--endpoints={endpoint(secure.listed[0])}", "--dial-timeout=60s", "--command-timeout=60s"]
    run_command(["etcdctl", *connection, *files, "put", "app/key", "value"], secure.variables())
    assert_written(secure)


def test_python_client(secure: SecureCluster, credentials: Path) -> None:
    etcd3 = pytest.importorskip("etcd3")
    with etcd3.client(
        secure.listed[0].host,
        CLIENT_PORT,
        ca_cert=credentials / "ca.pem",
        cert_cert=credentials / "client.pem",
        cert_key=credentials / "client-key.pem",
        grpc_options=[("grpc.enable_http_proxy", 0)],
    ) as client:
        client.put("app/key", "value")
    assert_written(secure)


@pytest.mark.skipif(not shutil.which("node"), reason="needs node")
def test_node_client(secure: SecureCluster, credentials: Path) -> None:
    if run_command(["node", "--eval", "require.resolve('etcd3')"], secure.variables(), code=None).code != 0:
        pytest.skip("needs the npm package etcd3 in NODE_PATH")
    script = TESTS / "secure/node_client.cjs"
    run_command(["node", str(script), endpoint(secure.listed[0]), str(credentials), "app/key"], secure.variables())
    assert_written(secure)


def test_patroni_needs_no_password(secure: SecureCluster, credentials: Path) -> None:
    pytest.importorskip("patroni")
    script = TESTS / "e2e/test_patroni.py"
    run_command([sys.executable, str(script), f"{secure.listed[0].host}:{CLIENT_PORT}", str(credentials)], secure.variables())


def assert_written(secure: SecureCluster) -> None:
    (pair,) = secure.call(secure.listed[0], "kv/range", {"key": encode("app/key")})["kvs"]
    assert pair["value"] == encode("value")
