"""Recovering several stopped members creates one cluster on each, of which only one may accept writes."""

import pytest
from secure_cluster import SecureCluster

NEEDS_DECISION = 4


@pytest.mark.parametrize("roles", [(), ("witness",)], ids=["full", "witness"])
@pytest.mark.parametrize("backup", [False, True], ids=["no-backup", "backup"])
def test_second_recovered_member_waits_for_the_operator(
    secure: SecureCluster, roles: tuple[str, ...], *, backup: bool
) -> None:
    a, b, c = nodes = secure.prepare("abc", *roles, backup=backup)

    def wait_until_healthy() -> None:
        secure.retry("status", "--data-dir", a.data)

    secure.start_all()
    wait_until_healthy()
    revision = secure.write(a)
    secure.writer.verify(b)
    if backup:
        secure.wait_for_backup(revision)
    for node in nodes:
        node.kill()
    (cluster_id,) = secure.writer.revisions
    secure.writer.kept_until[cluster_id] = revision
    for node in (a, b):
        secure.run("recover", "--data-dir", node.data, "--yes")

    secure.start(a)
    secure.write(a)
    secure.start(b)
    secure.start(c)
    secure.wait("b to find the other cluster", lambda: "elects no leader" in b.log())
    assert b.probe("/readyz")[0] != 200
    assert "split brain" in secure.run("recover", "--data-dir", b.data, "--yes", code=NEEDS_DECISION).text

    secure.run("recover", "--data-dir", b.data, "--keep", "a", "--yes")
    wait_until_healthy()
    secure.write(b)
    for node in (a, b):
        secure.writer.verify(node)
