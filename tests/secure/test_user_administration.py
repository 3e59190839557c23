"""Ordinary user and role administration never revokes a certificate."""

import shutil

import pytest
from launcher import Unanswered
from operator_tools import run_command
from secure_cluster import client_of, endpoint, put_request


def record_of(secure, user):
    listed = secure.retry("credentials", "list", "-w", "json").json["certificates"]
    (entry,) = [entry for entry in listed if entry["user"] == user]
    return "certificate:{serial}:{expires}:{generation}".format(**entry)


@pytest.mark.quick
def test_certificates_are_not_listed_as_roles(secure):
    (a,) = secure.bootstrap("a")
    secure.issue("app", "--prefix", "app/")
    a.call("auth/role/add", {"name": "certificate:managers"})
    roles = ["certificate:managers", "readwrite:app/", "root"]

    assert a.call("auth/role/list", {})["roles"] == roles
    assert a.call("auth/user/get", {"name": "app"})["roles"] == ["readwrite:app/"]
    for credentials in ("admin", "cluster.conf"):
        assert secure.retry("ctl", "role", "list", "--credentials", credentials).stdout.split() == roles
    if shutil.which("etcdctl"):
        files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client-key.pem"}
        flags = [f"--{flag}={secure.admin / name}" for flag, name in files.items()]
        command = ["etcdctl", "--endpoints", endpoint(a), "--dial-timeout=60s", *flags, "role", "list"]
        assert run_command(command, secure.variables()).stdout.split() == roles


@pytest.mark.quick
def test_only_the_credentials_command_revokes_a_certificate(secure):
    (a,) = secure.bootstrap("a")
    app = client_of(a, secure.issue("app", "--prefix", "app/"))
    record = record_of(secure, "app")

    def assert_refused(method, request, reason="quorate credentials revoke"):
        with pytest.raises(Unanswered, match=reason):
            a.call(f"auth/{method}", request)

    assert_refused("role/delete", {"role": record})
    assert_refused("user/revoke", {"name": "app", "role": record})
    assert_refused("user/delete", {"name": "app"})
    assert_refused("user/delete", {"name": "root"}, "invalid auth management")
    assert_refused("role/delete", {"role": "root"}, "invalid auth management")
    assert_refused("user/delete", {"name": "missing"}, "user name not found")
    a.call("auth/user/changepw", {"name": "app", "password": "password"})
    app.call("kv/put", put_request("app/key"))

    secure.retry("credentials", "revoke", "app")
    assert_refused("role/add", {"name": record})
    assert_refused("user/grant", {"user": "app", "role": record})
    secure.wait_for_rejection(app, "revoked")
    a.call("auth/user/delete", {"name": "app"})
