"""Encodings and rotation of backup key files."""

import re
import secrets
from pathlib import Path

from backed import BackedCluster, make_key, succeed
from backup_checks import (
    assert_command_fails,
    assert_output,
    require_program,
    restored_revision,
)
from backup_scenario import Scenario
from launcher import Node
from store_marks import ALL_STORES, with_stores

TITLE = b"The backup key of the production cluster\n"
FRAME = b"-----BEGIN OPENSSH PRIVATE KEY-----\n"


def saved_forms(key: str) -> dict[str, bytes]:
    """Files that all mean this key."""
    return {
        "plain": f"{key}\n".encode(),
        "after a comment": b"# " + TITLE + f"{key}\n".encode(),
        "UTF-16": f"\ufeff{key}\r\n".encode("utf-16-le"),
        "UTF-16, big end first": f"\ufeff{key}\r\n".encode("utf-16-be"),
        "UTF-8 with a mark": f"\ufeff{key}\r\n".encode(),
        "after a comment in Latin-1": f"# cl\xe9 de sauvegarde\n{key}\n".encode("latin-1"),
    }


def ssh_key(scenario: Scenario) -> bytes:
    succeed(
        [require_program("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(scenario.workdir / "ssh")],
        {},
    )
    return (scenario.workdir / "ssh").read_bytes()


def raw_key(scenario: Scenario) -> bytes:
    # The first byte makes sure that it is no text.
    return b"\x80" + scenario.rng.randbytes(31)


def use_key_file(scenario: Scenario, cluster: BackedCluster, name: str, content: bytes) -> Path:
    cluster.key = scenario.workdir / name
    cluster.key.write_bytes(content)
    return cluster.key


def restart_and_read_fingerprint(cluster: BackedCluster, node: Node) -> str:
    """Restarts the member, waits until a new write is safe, and returns the fingerprint in its log."""
    node.kill()
    cluster.start(node)
    cluster.put("next")
    cluster.wait_for_backup()
    assert_output(cluster, node.log())
    found = re.search(r"fingerprint\W+([0-9a-f]{8})\b", node.log())
    assert found, f"with the key file {cluster.key}, the log has no fingerprint"
    return found[1]


@with_stores(ALL_STORES)
def test_key_is_independent_of_file_encoding(scenario: Scenario) -> None:
    """Also checks that a title or a PEM header is never used as a key."""
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    for name, content in (("ssh key", ssh_key(scenario)), ("title", TITLE)):
        key = use_key_file(scenario, cluster, name, content)
        start = [str(scenario.binary), "start", "--data-dir", str(node.data), *node.listen_flags()]
        start += ["--backup-url", cluster.store.url, "--backup-key-file", str(key)]
        assert_command_fails(cluster, start, "random key", "openssl rand")
    names = cluster.store.names()
    assert not names, f"a member without a key has written {names}"

    forms = saved_forms(secrets.token_hex(32))
    fingerprints = {}
    for name, content in forms.items():
        use_key_file(scenario, cluster, name, content)
        fingerprints[name] = restart_and_read_fingerprint(cluster, node)
    assert len(set(fingerprints.values())) == 1, f"one key has several fingerprints: {fingerprints}"

    node.kill()
    for name, content in forms.items():
        use_key_file(scenario, cluster, name, content)
        cluster.backup("verify")
    assert_command_fails(
        cluster, cluster.command("restore", "--file", str(cluster.key)), "not an intact snapshot file"
    )
    for public in (TITLE, FRAME):
        use_key_file(scenario, cluster, "public", public)
        assert_command_fails(cluster, cluster.command("verify"), "a different key")


@with_stores(ALL_STORES)
def test_binary_key_can_be_rotated(scenario: Scenario) -> None:
    """The logged fingerprint shows which key encrypts."""
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    raw = raw_key(scenario)
    new = make_key(scenario.workdir / "new").read_bytes()
    fingerprints = []
    for content in (raw, raw + b"\n" + new, new + raw, new + raw + b"\n"):
        use_key_file(scenario, cluster, "key", content)
        fingerprints.append(restart_and_read_fingerprint(cluster, node))
        cluster.backup("verify")
    assert fingerprints[0] == fingerprints[1] != fingerprints[2] == fingerprints[3], (
        f"the first key must encrypt, but the fingerprints are {fingerprints}"
    )


@with_stores(ALL_STORES)
def test_key_files_of_old_release_still_decrypt(scenario: Scenario, old_binary: Path) -> None:
    """Backups that release 0.2.0 encrypted can be restored, and continue after a new key is prepended."""
    files = saved_forms(secrets.token_hex(32)) | {
        "title": TITLE,
        "after a title": TITLE + f"{secrets.token_hex(32)}\n".encode(),
        "ssh key": ssh_key(scenario),
        "raw": raw_key(scenario),
    }
    for name, content in files.items():
        cluster = scenario.new_cluster()
        cluster.binary = old_binary
        use_key_file(scenario, cluster, name, content)
        (node,) = cluster.bootstrap("a")
        revision = cluster.put("old")
        cluster.wait_for_backup()
        node.kill()
        cluster.binary = scenario.binary
        found = restored_revision(cluster)
        assert found == revision, f"with the key file {name!r}, the revision {found} was restored instead of {revision}"
        use_key_file(scenario, cluster, name, make_key(scenario.workdir / "new").read_bytes() + content)
        restart_and_read_fingerprint(cluster, node)
        node.kill()
        cluster.backup("verify")
        restored_revision(cluster, "--revision", str(revision))
