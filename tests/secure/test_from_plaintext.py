"""An existing plaintext cluster moves to TLS with two rolling restarts."""

import shutil
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, PEER_PORT, Unanswered
from secure_cluster import (
    SecureCluster,
    assert_certificate_rejected,
    client_of,
    file_of,
    put_request,
)
from secure_procedures import (
    allow_plaintext,
    configure_cluster_file,
    configure_own_authority,
    refuse_plaintext,
    start_plaintext,
)


@pytest.fixture(params=["this_release", "previous_release"])
def release(request: pytest.FixtureRequest, binary: Path) -> Path:
    """The binary of the plaintext cluster."""
    if request.param == "this_release":
        return binary
    if not (path := request.config.getoption("--old-quorate")):
        pytest.skip("pass --old-quorate=PATH with the binary of the previous release")
    return Path(path).resolve()


@pytest.mark.parametrize("names", ["a", "abc"])
@pytest.mark.parametrize("managed", [True, False], ids=["managed", "unmanaged"])
def test_move_to_cluster_file(secure: SecureCluster, release: Path, managed: bool, names: str) -> None:
    secure.is_managed = managed
    nodes = start_plaintext(secure, names, release)
    configure_cluster_file(secure)
    move_under_load(secure)
    assert secure.call(nodes[0], "auth/status", {})["enabled"]


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
@pytest.mark.parametrize("managed", [True, False], ids=["managed", "unmanaged"])
def test_move_to_own_authority(secure: SecureCluster, release: Path, managed: bool) -> None:
    secure.is_managed = managed
    nodes = start_plaintext(secure, "abc", release)
    configure_own_authority(secure)
    move_under_load(secure)
    assert not secure.call(nodes[0], "auth/status", {}).get("enabled")


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_https_client_url_with_own_certificates_stays_protected(secure: SecureCluster) -> None:
    (a,) = start_plaintext(secure, "a")
    configure_own_authority(secure)
    secure.connect_as(secure.admin)
    a.flags.append("--allow-plaintext")
    secure.restart(a)
    secure.wait_for_warning(a, "plaintext_allowed")

    with pytest.raises(Unanswered):
        client_of(a, None).call("kv/put", put_request("plaintext"))
    assert_certificate_rejected(secure, a, CLIENT_PORT, None)
    secure.verify()


def test_premature_authentication_can_be_undone(secure: SecureCluster) -> None:
    a, b, _ = start_plaintext(secure)
    configure_cluster_file(secure)
    allow_plaintext(secure)
    secure.connect_as(secure.admin)
    a.flags.remove("--allow-plaintext")
    secure.restart(a)
    forgotten = client_of(b, None)
    secure.wait_for_rejection(forgotten, "user name is empty")

    a.flags.append("--allow-plaintext")
    secure.restart(a)
    secure.retry("ctl", "--credentials", secure.admin / "credentials.conf", "auth", "disable")
    secure.write(forgotten)

    refuse_plaintext(secure)
    assert secure.call(a, "auth/status", {})["enabled"]
    secure.verify()


def test_skipping_the_transition_is_refused_and_can_be_undone(secure: SecureCluster) -> None:
    a, _, _ = start_plaintext(secure)
    secure.write(a)
    secure.init()
    secure.distribute(a)
    a.stop()
    assert "--allow-plaintext" in secure.refusal(*secure.start_arguments(a))

    file_of(a).unlink()
    secure.start(a)
    secure.verify()


def test_new_cluster_cannot_start_with_plaintext_allowed(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a")
    a.flags.append("--allow-plaintext")
    secure.start(a)
    secure.assert_no_bootstrap(a)

    a.flags.clear()
    secure.restart(a)
    secure.verify()


def move_under_load(secure: SecureCluster) -> None:
    ids = secure.settle()
    secure.start_load()
    allow_plaintext(secure)
    status = secure.retry("status", "--data-dir", secure.listed[0].data, "-w", "json").json
    assert "plaintext_allowed" in [warning["cause"] for warning in status["warnings"]]
    refuse_plaintext(secure)

    for node in secure.listed:
        with pytest.raises(Unanswered):
            client_of(node, None).call("kv/put", put_request("plaintext"))
        for port in (CLIENT_PORT, PEER_PORT):
            assert_certificate_rejected(secure, node, port, None)
    assert secure.settle() == ids
    secure.verify()
