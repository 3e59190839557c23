"""A cluster with its operator's own certificates, or without TLS, adopts a cluster file with one rolling restart."""

import shutil

import pytest
from launcher import PEER_PORT, Node
from secure_cluster import SecureCluster, file_of
from secure_procedures import configure_own_authority

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")


def adopt(secure: SecureCluster, mode: str, *, managed: bool = False) -> list[Node]:
    secure.is_managed = managed
    nodes = list(secure.enlist("abc"))
    if mode == "mutual":
        configure_own_authority(secure)
        secure.connect_as(secure.admin)
    secure.start_all()
    secure.settle()
    secure.start_load()

    secure.backup_directory.mkdir()
    secure.init("--client-tls", mode, "--peer-tls", mode, "--backup-url", secure.backup_directory)
    for node in nodes:
        secure.distribute(node)
        secure.restart(node)
        secure.write(node)
    return nodes


@pytest.mark.parametrize(
    ("mode", "managed"), [pytest.param("mutual", False, marks=pytest.mark.quick), ("mutual", True), ("off", False)]
)
def test_adopted_cluster_repairs_a_member_and_recovers_from_total_loss(
    secure: SecureCluster, mode: str, *, managed: bool
) -> None:
    a, _, c = nodes = adopt(secure, mode, managed=managed)
    assert not secure.call(a, "auth/status", {}).get("enabled")
    c.destroy()
    secure.start(c)
    secure.verify()
    secure.retry("status", "--data-dir", c.data)

    revision = secure.write(a)
    secure.wait_for_backup(revision)
    for node in nodes:
        node.destroy()
    secure.start_all()
    for node in nodes:
        secure.assert_no_bootstrap(node)
    (cluster_id,) = secure.writer.revisions
    secure.writer.kept_until[cluster_id] = revision
    secure.run("recover", "--data-dir", a.data, "--yes")
    secure.verify()


def test_mistakes_are_refused_or_reported(secure: SecureCluster) -> None:
    a, _, c = adopt(secure, "mutual")
    for command in (["credentials", "issue", "app"], ["secret", "rotate"]):
        assert "issues no certificates" in secure.refusal(*command)

    c.destroy()
    for marker in c.folder.glob("*.state"):
        marker.unlink()
    members = [f"{node.name}={node.host}:{PEER_PORT}" for node in secure.listed]
    secure.run("init", *members, "--client-tls=mutual", "--peer-tls=mutual", "--output-dir", "other")
    shutil.copy(secure.home / "other/cluster.conf", file_of(c))
    assert "another secret" in secure.refusal(*secure.start_arguments(c))
    secure.distribute(c)
    secure.start(c)
    secure.verify()

    file_of(a).write_text(secure.file.read_text().replace("peer-tls = mutual", "peer-tls = yes"))

    def reports_typo() -> bool:
        output = secure.run("status", "--data-dir", a.data, code=None).text
        return "accepts writes" in output and "peer-tls must be mutual, server or off" in output

    secure.wait("status to report the typo", reports_typo)
