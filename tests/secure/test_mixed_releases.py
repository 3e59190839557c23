"""A cluster from `quorate init` in the middle of an upgrade from the previous release."""

from pathlib import Path

import pytest
from launcher import encode
from operator_tools import run_command
from secure_cluster import SecureCluster, client_of, put_request
from status_checks import wait_until_healthy


@pytest.fixture
def previous(pytestconfig: pytest.Config) -> Path:
    if not (path := pytestconfig.getoption("--old-quorate")):
        pytest.skip("pass --old-quorate=PATH with the binary of the previous release")
    return Path(path).resolve()


def test_point_in_time_recovery_includes_members_of_the_previous_release(secure: SecureCluster, previous: Path) -> None:
    a, b, witness = secure.prepare("abc", "witness", backup=True)
    b.binary = previous
    witness.binary = previous
    secure.start_all()
    wait_until_healthy(secure, a)
    leaked = secure.issue("app", "--prefix", "app/")
    revision = secure.write(a)
    # Revisions before the first full backup cannot be restored.
    secure.wait_for_backup(revision)
    secure.call(a, "kv/put", put_request("mistake"))
    run_command([str(previous), "credentials", "revoke", "app", "--cluster-file", str(secure.file)], secure.variables())
    secure.wait_for_backup(secure.write(b))

    secure.run("recover", "--data-dir", a.data, "--revision", str(revision), "--yes")
    wait_until_healthy(secure, a)
    for node in (a, b):
        assert "kvs" not in secure.call(node, "kv/range", {"key": encode("mistake")})
        secure.wait_for_rejection(client_of(node, leaked), "revoked")


def test_backup_continues_across_an_upgrade_and_a_rollback(secure: SecureCluster, previous: Path) -> None:
    nodes = secure.prepare("abc", backup=True)
    for node in nodes:
        node.binary = previous
    secure.start_all()
    secure.settle()
    secure.start_load()

    for binary in (secure.binary, previous):
        for node in nodes:
            node.binary = binary
            secure.restart(node)
            secure.transfer_leadership(node)
            secure.wait_for_backup(secure.write(node))
    secure.verify()
    assert len(list(secure.backup_directory.glob("lineage-*"))) == 1
