"""Procedures that must not interrupt a cluster. The tests check their results, and benches/secure.py times them."""

import shutil
from functools import partial
from pathlib import Path

from fake_clock import DAY, FakeClock
from launcher import CLIENT_PORT, PEER_PORT, Node, Unanswered
from operator_tools import create_authority, issue_certificate
from secure_cluster import SecureCluster, unverified_connection


def outlive_certificates(cluster: SecureCluster, clock: FakeClock) -> None:
    """Advances the clock past the 90 days of the first certificates, and waits for the renewals on the way."""
    ports = [(node, port) for node in cluster.listed for port in (CLIENT_PORT, PEER_PORT)]

    def certificate(node: Node, port: int, other_than: bytes | None = None) -> bytes | None:
        try:
            with unverified_connection(node, port, cluster.admin) as connection:
                presented = connection.getpeercert(binary_form=True)
        except OSError as error:
            raise Unanswered(f"{node.name}: {error}") from error
        return None if presented == other_than else presented

    for days in (40, 80, 120):
        before = {port: cluster.wait("a certificate", partial(certificate, *port)) for port in ports}
        clock.set(days * DAY)
        for port in ports:
            cluster.wait("a renewed certificate", partial(certificate, *port, before[port]))
        cluster.writer.progress()


def rotate(cluster: SecureCluster) -> None:
    """The first stage of a rotation. Writes must succeed with every mix of old and new files."""
    cluster.retry("secret", "rotate")
    for node in cluster.listed:
        cluster.distribute(node)
        cluster.wait_for_warning(node, "rotation_unfinished")
        cluster.write(node)


def retire(cluster: SecureCluster) -> None:
    """The second stage of a rotation, which replaces the administrator's credentials first."""
    cluster.connect_as(cluster.issue("root", directory="admin"))
    cluster.retry("secret", "retire")
    for node in cluster.listed:
        cluster.distribute(node)
        cluster.wait_for_no_warning(node, "rotation_unfinished")
        cluster.write(node)


def start_plaintext(cluster: SecureCluster, names: str = "abc", release: Path | None = None) -> list[Node]:
    """Starts members without TLS, optionally with the binary of an earlier release."""
    nodes = cluster.enlist(names)
    current = cluster.binary
    cluster.binary = release or current
    cluster.start_all()
    cluster.binary = current
    cluster.settle()
    return list(nodes)


def configure_cluster_file(cluster: SecureCluster) -> None:
    """Makes the next start of each member use a new cluster file."""
    cluster.init()
    cluster.distribute()


def configure_own_authority(cluster: SecureCluster) -> None:
    """Makes the next start of each member use mutual TLS through etcd's flags, with certificates from openssl."""
    authority = cluster.home / "ca"
    create_authority(authority)
    cluster.admin.mkdir()
    issue_certificate(cluster.admin / "client", authority, subject="/CN=root")
    (cluster.admin / "client.key").rename(cluster.admin / "client-key.pem")
    shutil.copy(f"{authority}.pem", cluster.admin)
    for node in cluster.listed:
        stem = node.folder / "member"
        issue_certificate(stem, authority, [node.host])
        for prefix in ("--", "--peer-"):
            node.flags += [f"{prefix}cert-file", f"{stem}.pem", f"{prefix}key-file", f"{stem}.key"]
            node.flags += [f"{prefix}trusted-ca-file", f"{authority}.pem", f"{prefix}client-cert-auth"]


def transition_flags(node: Node) -> list[str]:
    """With its own certificates, a member serves plaintext clients only on an http:// URL."""
    urls = [f"--listen-client-urls=http://{node.host}:{node.client_port}"] if "--cert-file" in node.flags else []
    return ["--allow-plaintext", *urls]


def allow_plaintext(cluster: SecureCluster) -> None:
    """The first rolling restart, throughout which the clients use plaintext."""
    for node in cluster.listed:
        node.flags += transition_flags(node)
        cluster.restart(node)
        cluster.wait_for_warning(node, "plaintext_allowed")
        cluster.write(node)


def refuse_plaintext(cluster: SecureCluster) -> None:
    """Moves the clients to TLS, and performs the second rolling restart."""
    cluster.connect_as(cluster.admin)
    for node in cluster.listed:
        node.flags = [flag for flag in node.flags if flag not in transition_flags(node)]
        cluster.restart(node)
        cluster.wait_for_no_warning(node, "plaintext_allowed")
        cluster.write(node)
