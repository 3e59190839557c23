"""Recovering several stopped members creates one cluster on each, of which only one may accept writes."""

import pytest
from secure_cluster import SecureCluster

NEEDS_DECISION = 4


@pytest.mark.parametrize("roles", [(), ("witness",)], ids=["full", "witness"])
@pytest.mark.parametrize("backup", [False, True], ids=["no-backup", "backup"])
def test_one_of_two_recovered_members_waits_for_the_operator(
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

    if backup:
        # The second recovery has taken the backup location from the first.
        secure.start(a)
        secure.wait("a to find its replacement", lambda: "has replaced this member's cluster" in a.probe("/readyz")[1])
        secure.start(b)
        secure.write(b)
    else:
        secure.start(a)
        secure.write(a)
        secure.start(b)
        secure.wait("b to find the other cluster", lambda: "elects no leader" in b.log())
        assert b.probe("/readyz")[0] != 200
    secure.start(c)
    assert "split brain" in secure.run("recover", "--data-dir", b.data, "--yes", code=NEEDS_DECISION).text

    secure.run("recover", "--data-dir", b.data, "--keep", "b" if backup else "a", "--yes")
    wait_until_healthy()
    secure.write(b)
    for node in (a, b):
        secure.writer.verify(node)
