"""A cluster is healthy only if its active clients can connect. Members remember those clients across a restart."""

import shutil
from pathlib import Path

import pytest
from fake_clock import DAY, HOUR, LIBFAKETIME, FakeClock
from launcher import CLIENT_PORT, Node
from operator_tools import (
    create_authority,
    create_certificate,
    issue_certificate,
    run_command,
)
from secure_cluster import (
    SecureCluster,
    assert_certificate_rejected,
    client_of,
    put_request,
    unverified_connection,
)
from secure_procedures import configure_own_authority, rotate
from status_checks import wait_for_problem, wait_until_healthy

LOCKED_OUT = "client_locked_out"


@pytest.fixture
def clock(secure: SecureCluster, workdir: Path) -> FakeClock:
    if not LIBFAKETIME:
        pytest.skip("libfaketime is not installed")
    secure.clock = FakeClock(workdir / "clock")
    return secure.clock


def use_once(secure: SecureCluster, node: Node, user: str, *flags: str) -> Path:
    credentials = secure.issue(user, "--prefix", "app/", *flags)
    secure.call(client_of(node, credentials), "kv/put", put_request("app/key"))
    return credentials


def wait_until_saved(secure: SecureCluster, node: Node, user: str) -> None:
    file = node.data / "active-clients.json"
    secure.wait("the record of the client", lambda: file.exists() and user in file.read_text())


@pytest.mark.parametrize("remedy", [pytest.param("issue", marks=pytest.mark.quick), "revoke"])
def test_expired_certificate_in_use_is_a_problem_across_a_restart(secure: SecureCluster, clock: FakeClock, remedy: str) -> None:
    (a,) = secure.bootstrap("a")
    secure.issue("dormant", "--prefix", "app/", "--valid-for", "1h")
    use_once(secure, a, "billing", "--valid-for", "1h")
    clock.set(2 * HOUR)
    wait_for_problem(secure, a, LOCKED_OUT)

    wait_until_saved(secure, a, "billing")
    a.kill()
    secure.start(a)
    (detail,) = wait_for_problem(secure, a, LOCKED_OUT)["details"]
    assert '"billing" has expired' in detail
    secure.run("status", "--data-dir", a.data, "--bundle", "bundle.json", code=None)
    assert "billing" not in a.probe("/health?verbose")[1] + (secure.home / "bundle.json").read_text()
    secure.wait("the readiness probe", a.is_ready)

    secure.retry("credentials", remedy, "billing")
    wait_until_healthy(secure, a)


def test_refused_client_is_reported_until_it_uses_its_renewed_certificate(secure: SecureCluster, clock: FakeClock) -> None:
    (a,) = secure.bootstrap("a")
    expired = secure.issue("billing", "--prefix", "app/", "--valid-for", "1h")
    renewed = secure.issue("billing", directory="renewed")
    clock.set(2 * HOUR)
    wait_until_healthy(secure, a)

    assert_certificate_rejected(secure, a, CLIENT_PORT, expired)
    wait_for_problem(secure, a, LOCKED_OUT)
    assert any("rejected" in line and "billing" in line for line in a.log().splitlines())
    secure.call(client_of(a, renewed), "kv/put", put_request("app/key"))
    wait_until_healthy(secure, a)


def test_expiry_of_all_credentials_is_a_problem_without_any_connection(secure: SecureCluster, clock: FakeClock) -> None:
    (a,) = secure.bootstrap("a")
    a.stop()
    clock.set(11 * 366 * DAY)
    secure.start(a)
    assert "no valid client credentials" in wait_for_problem(secure, a, LOCKED_OUT)["text"]
    secure.issue("root", directory="admin")
    wait_until_healthy(secure, a)


def test_client_of_a_retired_secret_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    use_once(secure, a, "billing")
    rotate(secure)
    secure.issue("root", directory="admin")
    secure.run("secret", "retire", "--force")
    secure.distribute()
    assert '"billing" is no longer trusted' in wait_for_problem(secure, a, LOCKED_OUT)["details"][0]
    secure.issue("billing")
    wait_until_healthy(secure, a)


def test_client_of_a_replaced_authority_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    trusted = shutil.copy(secure.home / "ca.pem", a.folder / "clients.pem")
    a.flags[a.flags.index("--trusted-ca-file") + 1] = str(trusted)
    secure.connect_as(secure.admin)
    secure.start(a)
    secure.write(a)

    create_authority(secure.home / "other")
    shutil.copy(secure.home / "other.pem", trusted)
    assert_certificate_rejected(secure, a, CLIENT_PORT, secure.admin)
    assert '"root" is no longer trusted' in wait_for_problem(secure, a, LOCKED_OUT)["details"][0]
    shutil.copy(secure.home / "ca.pem", trusted)
    wait_until_healthy(secure, a)


def test_client_of_an_expired_intermediate_authority_is_a_problem(secure: SecureCluster, clock: FakeClock) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    intermediate = secure.home / "intermediate"
    issuer = ["-CA", f"{secure.home}/ca.pem", "-CAkey", f"{secure.home}/ca.key"]
    create_certificate(intermediate, "-subj", "/CN=intermediate", *issuer, "-days", "1", "-addext", "keyUsage=keyCertSign")
    app = shutil.copytree(secure.admin, secure.home / "app")
    issue_certificate(app / "client", intermediate, subject="/CN=app")
    (app / "client.key").rename(app / "client-key.pem")
    with (app / "client.pem").open("a") as chain:
        chain.write(intermediate.with_suffix(".pem").read_text())

    a.wrapper = clock.wrapper
    secure.connect_as(secure.admin)
    secure.start(a)
    secure.write(a)
    # An open connection keeps the client in use while the clock jumps.
    with unverified_connection(a, CLIENT_PORT, app) as connection:
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n")
        assert connection.recv(12) == b"HTTP/1.1 200"
        clock.set(DAY + HOUR)
        assert_certificate_rejected(secure, a, CLIENT_PORT, app)
        assert '"app" is no longer trusted' in wait_for_problem(secure, a, LOCKED_OUT)["details"][0]


def test_long_expired_certificate_of_an_own_authority_is_unknown(secure: SecureCluster, clock: FakeClock) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    a.wrapper = clock.wrapper
    clock.set(30 * DAY + HOUR)
    secure.connect_as(secure.admin)
    secure.start(a)
    secure.write(a)

    for user, days in [("former", "1"), ("recent", "30")]:
        credentials = shutil.copytree(secure.admin, secure.home / user)
        issuer = ["-CA", f"{secure.home}/ca.pem", "-CAkey", f"{secure.home}/ca.key"]
        files = ["-key", f"{credentials}/client-key.pem", "-out", f"{credentials}/client.pem"]
        contents = ["-subj", f"/CN={user}", "-days", days, "-addext", "basicConstraints=CA:FALSE"]
        run_command(["openssl", "req", "-x509", *issuer, *files, *contents], secure.variables())
        assert_certificate_rejected(secure, a, CLIENT_PORT, credentials)
    (detail,) = wait_for_problem(secure, a, LOCKED_OUT)["details"]
    assert '"recent" has expired' in detail


def test_unknown_and_revoked_clients_change_nothing(secure: SecureCluster, clock: FakeClock, foreign: Path) -> None:
    (a,) = secure.bootstrap("a")
    revoked = use_once(secure, a, "former")
    expired = use_once(secure, a, "expired", "--valid-for", "1h")
    for user in ("former", "expired"):
        secure.retry("credentials", "revoke", user)
    clock.set(2 * HOUR)

    for _ in range(10):
        for credentials in (None, foreign / "admin", expired):
            assert_certificate_rejected(secure, a, CLIENT_PORT, credentials)
        secure.wait_for_rejection(client_of(a, revoked), "revoked")
        secure.pause(0.3)
    wait_until_healthy(secure, a)
    assert LOCKED_OUT not in a.log()
    for reason in ("did not present", "cannot verify the remote host", "revoked or never registered"):
        assert a.log().count(reason) == 1, reason


@pytest.mark.parametrize("record", ["kept", "lost"])
def test_retire_remembers_an_idle_client_across_a_restart(secure: SecureCluster, record: str) -> None:
    (a,) = secure.bootstrap("a")
    use_once(secure, a, "billing")
    rotate(secure)
    secure.connect_as(secure.issue("root", directory="admin"))
    if record == "kept":
        wait_until_saved(secure, a, "billing")
    a.kill()
    if record == "lost":
        (a.data / "active-clients.json").unlink(missing_ok=True)
    secure.start(a)
    secure.settle()

    secure.wait("the client's name", lambda: "billing" in secure.refusal("secret", "retire"))
    secure.issue("billing")
    secure.retry("secret", "retire")
