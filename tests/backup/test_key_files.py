"""Trials with key files as people save them."""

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
from launcher import Failure, Node

TITLE = b"The backup key of the production cluster\n"
FRAME = b"-----BEGIN OPENSSH PRIVATE KEY-----\n"


def saved_forms(key: str) -> dict[str, bytes]:
    """Files that all mean this key."""
    return {
        "plain": f"{key}\n".encode(),
        "after a title": TITLE + f"{key}\n".encode(),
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
    if not (found := re.search(r"fingerprint\W+([0-9a-f]{8})\b", node.log())):
        raise Failure(f"with the key file {cluster.key}, the log has no fingerprint")
    return found[1]


def key_files(scenario: Scenario) -> None:
    """A key is the same however it is saved, and a public line neither encrypts nor decrypts."""
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    for name, content in (("ssh key", ssh_key(scenario)), ("title", TITLE)):
        key = use_key_file(scenario, cluster, name, content)
        start = [str(scenario.binary), "start", "--data-dir", str(node.data), *node.listen_flags()]
        start += ["--backup-url", cluster.store.url, "--backup-key-file", str(key)]
        assert_command_fails(cluster, start, "random key", "openssl rand")
    if names := cluster.store.names():
        raise Failure(f"a member without a key has written {names}")

    forms, fingerprints = saved_forms(secrets.token_hex(32)), {}
    for name, content in forms.items():
        use_key_file(scenario, cluster, name, content)
        fingerprints[name] = restart_and_read_fingerprint(cluster, node)
    if len(set(fingerprints.values())) != 1:
        raise Failure(f"one key has several fingerprints: {fingerprints}")
    node.kill()
    for name, content in forms.items():
        use_key_file(scenario, cluster, name, content)
        cluster.backup("verify")
    assert_command_fails(
        cluster, cluster.command("restore", "--file", str(cluster.key)), "would overwrite the backup key file"
    )
    for public in (TITLE, FRAME):
        use_key_file(scenario, cluster, "public", public)
        assert_command_fails(cluster, cluster.command("verify"), "a different key")


def raw_key_changed(scenario: Scenario) -> None:
    """A key of random bytes is changed as the manual says, and the fingerprint shows which key encrypts."""
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    raw, new = raw_key(scenario), make_key(scenario.workdir / "new").read_bytes()
    fingerprints = []
    for content in (raw, raw + b"\n" + new, new + raw, new + raw + b"\n"):
        use_key_file(scenario, cluster, "key", content)
        fingerprints.append(restart_and_read_fingerprint(cluster, node))
        cluster.backup("verify")
    if not fingerprints[0] == fingerprints[1] != fingerprints[2] == fingerprints[3]:
        raise Failure(f"the first key must encrypt, but the fingerprints are {fingerprints}")


def old_key_files(scenario: Scenario) -> None:
    """What release 0.2.0 has encrypted with any file is restored with it, and goes on with a new key at its top."""
    old = scenario.old()
    files = saved_forms(secrets.token_hex(32)) | {
        "title": TITLE,
        "ssh key": ssh_key(scenario),
        "raw": raw_key(scenario),
    }
    for name, content in files.items():
        cluster = scenario.new_cluster()
        cluster.binary = old
        use_key_file(scenario, cluster, name, content)
        (node,) = cluster.bootstrap("a")
        revision = cluster.put("old")
        cluster.wait_for_backup()
        node.kill()
        cluster.binary = scenario.binary
        if (found := restored_revision(cluster)) != revision:
            raise Failure(f"with the key file {name!r}, the revision {found} was restored instead of {revision}")
        use_key_file(scenario, cluster, name, make_key(scenario.workdir / "new").read_bytes() + content)
        restart_and_read_fingerprint(cluster, node)
        node.kill()
        cluster.backup("verify")
        restored_revision(cluster, "--revision", str(revision))
