"""Issuing, using and revoking client credentials."""

import http.client
import json
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, TIMEOUT_SECONDS, Unanswered, encode
from secure_cluster import SecureCluster, client_of, put_request


@pytest.mark.quick
def test_revoked_credentials_are_rejected_by_every_member(secure: SecureCluster) -> None:
    nodes = secure.bootstrap()
    app = secure.issue("app", "--prefix", "app/")
    for node in nodes:
        secure.call(client_of(node, app), "kv/put", put_request("app/key"))

    secure.retry("credentials", "revoke", "app")
    for node in nodes:
        secure.wait_for_rejection(client_of(node, app), "revoked")
    secure.wait("the reason in the status", lambda: "revoked" in secure.refusal("status", "--credentials", app))

    # Neither new credentials for the same user nor a restart may make the old ones valid again.
    replacement = secure.issue("app", "--prefix", "app/", directory="replacement")
    secure.restart(nodes[0])
    secure.call(client_of(nodes[0], replacement), "kv/put", put_request("app/key"))
    secure.wait_for_rejection(client_of(nodes[0], app), "revoked")


def test_revoking_one_serial_ends_its_watch_and_keeps_other_certificates(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    first = client_of(a, secure.issue("app", "--prefix", "app/"))
    listed = secure.retry("credentials", "list", "-w", "json").json["certificates"]
    (serial,) = [entry["serial"] for entry in listed if entry["user"] == "app"]
    second = client_of(a, secure.issue("app", "--prefix", "app/", directory="second"))

    with first.connection(CLIENT_PORT, TIMEOUT_SECONDS) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode("app/key")}}))
        watch = connection.getresponse()
        assert json.loads(watch.readline())["result"]["created"]
        secure.call(second, "kv/put", put_request("app/key"))
        assert json.loads(watch.readline())["result"]["events"]

        secure.retry("credentials", "revoke", "app", "--serial", serial)
        # If the watch stays open, this raises TimeoutError.
        with suppress(http.client.IncompleteRead, ConnectionError):
            watch.read()
    secure.wait_for_rejection(first, "revoked")
    secure.call(second, "kv/put", put_request("app/key"))


def test_credentials_grant_only_the_requested_access(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    other = client_of(a, secure.issue("other", "--prefix", "other/"))
    reader = client_of(a, secure.issue("reader", "--prefix", "other/", "--read-only"))
    secure.call(other, "kv/put", put_request("other/key"))
    assert secure.call(reader, "kv/range", {"key": encode("other/key")})["count"] == "1"

    forbidden = [
        (other, "kv/put", put_request("app/key")),
        (other, "auth/role/add", {"name": "role"}),
        (reader, "kv/put", put_request("other/key")),
        (reader, "kv/range", {"key": encode("app/key")}),
    ]
    for client, method, request in forbidden:
        with pytest.raises(Unanswered, match="permission denied"):
            client.call(method, request)


@pytest.mark.parametrize("remedy", ["issue", "revoke"])
def test_status_warns_about_expiring_certificate_in_use(secure: SecureCluster, remedy: str) -> None:
    _, _, c = secure.bootstrap()
    secure.issue("dormant", "--prefix", "app/", "--valid-for", "1d")
    billing = secure.issue("billing", "--prefix", "app/", "--valid-for", "1d")
    secure.call(client_of(c, billing), "kv/put", put_request("app/key"))

    command = ["status", "--credentials", "admin/credentials.conf"]
    (warning,) = secure.wait("a warning", lambda: secure.retry(*command, "-w", "json").json["warnings"])
    assert warning["cause"] == "client_certificate_expiring"
    assert "dormant" not in json.dumps(warning)
    secure.wait("the user's name", lambda: "billing" in secure.retry(*command).text)
    assert "billing" not in json.dumps(secure.wait_for_warning(c, "client_certificate_expiring"))

    secure.retry("credentials", remedy, "billing")
    secure.wait_for_no_warning(c, "client_certificate_expiring")


def test_commands_need_only_one_file_or_variable(secure: SecureCluster) -> None:
    secure.bootstrap("a")
    # The file must work without the PEM files and the cluster file.
    (secure.admin / "credentials.conf").rename(secure.home / "only.conf")
    shutil.rmtree(secure.admin)
    secure.file.unlink()

    commands = ["status", "ctl put key value", "member list", "snapshot save saved.db", "bench put --total 10", "credentials list"]
    for command in commands:
        secure.retry(*command.split(), "--credentials", "only.conf")
        secure.retry(*command.split(), wrapper=["env", "QUORATE_CREDENTIALS=only.conf"])


def test_revoke_prefers_the_cluster_file_and_refuses_foreign_credentials(secure: SecureCluster, foreign: Path) -> None:
    secure.bootstrap("a")
    assert "different clusters" in secure.refusal("credentials", "revoke", "root", "--credentials", foreign / "admin")
    secure.retry("credentials", "revoke", "root")
    assert "no certificates" in secure.retry("credentials", "revoke", "root", "--credentials", "admin").text


@pytest.mark.quick
def test_read_only_credentials_are_refused_for_a_user_who_can_write(secure: SecureCluster) -> None:
    secure.bootstrap("a")
    secure.issue("cache", "--prefix", "/app/cache/")
    for user in ("cache", "root"):
        refusal = secure.refusal("credentials", "issue", user, "--prefix", "/app/", "--read-only", "--output-dir", "reader")
        assert "would not be read-only" in refusal
    secure.issue("cache", "--prefix", "/other/", "--read-only")
