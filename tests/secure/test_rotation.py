"""Rotating the cluster secret without downtime."""

import http.client
import json
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, TIMEOUT_SECONDS, encode
from secure_cluster import (
    SecureCluster,
    assert_certificate_rejected,
    client_of,
    file_of,
    marker_of,
    put_request,
)
from secure_procedures import retire, rotate


@pytest.mark.parametrize("names", ["a", pytest.param("abc", marks=pytest.mark.quick)])
def test_rotation_under_load_invalidates_old_credentials(secure: SecureCluster, names: str) -> None:
    nodes = secure.bootstrap(names)
    old = shutil.copytree(secure.home, secure.folder / "old")
    secure.retry("ctl", "get", "key", "--credentials", old / "cluster.conf")
    secure.start_load()
    rotate(secure)
    retire(secure)

    for node in nodes:
        assert_certificate_rejected(secure, node, CLIENT_PORT, old / "admin")
    secure.refusal("ctl", "get", "key", "--credentials", old / "cluster.conf")
    assert secure.file.stat().st_mode & 0o777 == 0o600
    secure.verify()


def test_machines_that_are_rolled_back_to_before_a_rotation_do_not_serve(secure: SecureCluster) -> None:
    nodes = secure.bootstrap(backup=True)
    secure.wait_for_backup(secure.write(nodes[0]))
    secure.kill_all()
    images = [shutil.copytree(node.folder, secure.folder / f"image-{node.name}") for node in nodes]
    secure.start_all()
    secure.settle()
    rotate(secure)
    retire(secure)
    secure.wait_for_backup(secure.write(nodes[0]))

    secure.kill_all()
    for node, image in zip(nodes, images, strict=True):
        shutil.rmtree(node.folder)
        image.rename(node.folder)
    secure.start_all()
    for node in nodes:
        secure.wait(f"{node.name} to wait", lambda node=node: "newer encryption key" in node.log())
        assert node.probe("/readyz")[0] != 200


def test_member_with_retired_secret_is_rejected(secure: SecureCluster) -> None:
    _, _, c = secure.bootstrap()
    old = shutil.copy(secure.file, secure.home / "old.conf")
    recorded = marker_of(c).read_text()
    rotate(secure)
    retire(secure)
    secure.wait("a record of the rotation", lambda: marker_of(c).read_text() != recorded)

    c.stop()
    shutil.copy(old, file_of(c))
    error = secure.refusal(*secure.start_arguments(c))
    assert str(file_of(c)) in error
    assert "outdated" in error

    # A new machine has no record of the rotation, so only the TLS handshake keeps it out.
    secure.replace_machine(c)
    shutil.copy(old, file_of(c))
    secure.start(c)
    secure.wait("a handshake error", lambda: "retired or outdated cluster secret" in c.log())
    assert c.probe("/readyz")[0] != 200

    secure.replace_machine(c)
    secure.distribute(c)
    secure.start(c)
    secure.verify()


def test_members_at_adjacent_stages_reconnect(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    secure.start_load()
    for stage in ("rotate", "retire"):
        secure.retry("secret", stage)
        secure.distribute(a)
        secure.restart(a)
        secure.restart(b)
        secure.distribute(b, c)
        secure.connect_as(secure.issue("root", directory="admin"))
    secure.verify()


def test_retire_refuses_to_lock_out_a_member(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    secure.retry("secret", "rotate")
    rotated = secure.file.read_bytes()
    secure.distribute(a, b)
    for node in (a, b):
        secure.wait_for_warning(node, "rotation_unfinished")

    secure.wait("the outdated member's name", lambda: '"c" has an earlier version' in secure.refusal("secret", "retire"))
    c.stop()
    secure.wait("the stopped member's name", lambda: '"c" is unreachable' in secure.refusal("secret", "retire"))
    secure.retry("secret", "rotate")
    assert secure.file.read_bytes() == rotated


def test_retire_disconnects_a_client_only_if_forced(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    client = client_of(a, secure.issue("billing", "--prefix", "app/"))
    with client.connection(CLIENT_PORT, TIMEOUT_SECONDS) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode("app/key")}}))
        watch = connection.getresponse()
        assert json.loads(watch.readline())["result"]["created"]
        rotate(secure)
        secure.wait("the client's name", lambda: "billing" in secure.refusal("secret", "retire"))
        secure.call(client, "kv/put", put_request("app/key"))
        assert json.loads(watch.readline())["result"]["events"]

        secure.run("secret", "retire", "--force")
        assert "may still accept the old secret" in secure.refusal("secret", "retire")
        secure.distribute()
        # If the watch stays open, this raises TimeoutError.
        with suppress(http.client.IncompleteRead, ConnectionError):
            watch.read()


def test_retire_waits_for_a_periodic_client_to_use_its_new_credentials(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    old = client_of(a, secure.issue("billing", "--prefix", "app/"))
    printed = secure.retry("secret", "rotate", "--cluster-file", "cluster.conf").text
    assert "issue billing --cluster-file cluster.conf" in printed
    assert "secret retire --cluster-file cluster.conf" in printed
    secure.distribute()
    secure.connect_as(secure.issue("root", directory="admin"))
    new = client_of(a, secure.issue("billing", directory="renewed"))

    secure.call(old, "kv/put", put_request("app/key"))
    secure.wait("the client's name", lambda: "billing" in secure.refusal("secret", "retire"))
    secure.call(new, "kv/put", put_request("app/key"))
    secure.retry("secret", "retire")


def test_renewal_from_the_old_secret_does_not_hide_a_client(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    secure.call(client_of(a, secure.issue("billing", "--prefix", "app/")), "kv/put", put_request("app/key"))
    secure.issue("billing", "--valid-for", "400d")
    rotate(secure)

    secure.wait("the client's name", lambda: "billing" in secure.refusal("secret", "retire"))


def test_backups_of_all_generations_restore_with_the_latest_file(secure: SecureCluster, foreign: Path) -> None:
    a, _, _ = secure.bootstrap(backup=True)
    old = shutil.copy(secure.file, secure.home / "old.conf")
    revisions = []
    for stage in (rotate, retire, rotate, retire):
        revisions.append(secure.write(a))
        secure.wait_for_backup(revisions[-1])
        stage(secure)
    revisions.append(secure.write(a))
    secure.wait_for_backup(revisions[-1])
    secure.kill_all()

    restore = ["backup", "restore", secure.backup_directory, "--file", "restored.db", "--revision"]
    for revision in revisions:
        (secure.home / "restored.db").unlink(missing_ok=True)
        secure.run(*restore, str(revision), "--key-file", secure.file)
        assert secure.run("snapshot", "status", "restored.db", "-w", "json").json["revision"] == revision
        snapshot = (secure.home / "restored.db").read_bytes()
        assert all(write.key.encode() in snapshot for write in secure.writer.acknowledged.values() if write.revision <= revision)
    secure.run("backup", "verify", secure.backup_directory)

    # In the working directory, the latest file would supply the key.
    secure.file.rename(secure.home / "latest.conf")
    (secure.home / "restored.db").unlink()
    for key in ([], ["--key-file", old], ["--key-file", foreign / "cluster.conf"]):
        assert "encrypted" in secure.refusal(*restore, str(revisions[-1]), *key)
