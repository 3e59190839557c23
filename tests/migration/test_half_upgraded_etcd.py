"""An etcd cluster in which one member runs 3.5, and the other two still run 3.4."""

import subprocess
from pathlib import Path

import pytest
from grpc_relay import grpc_relay
from launcher import Unanswered
from live_migration import Security, private
from migration_checks import assert_same_data, assert_served_by_etcd
from migration_data import add_application_user, grant_leases, put
from operator_tools import run_command


@pytest.fixture
def half_upgraded(pytestconfig, etcd_binary, new_migration):
    newer = pytestconfig.getoption("--newer-etcd")
    if not newer or b"Version: 3.4." not in subprocess.check_output([etcd_binary, "--version"]):
        pytest.skip("needs etcd 3.4 as --etcd, and etcd 3.5 as --newer-etcd")

    def start(security=Security.PLAIN):
        migration = new_migration(3, security)
        migration.start_etcd()
        add_application_user(migration.etcd.listed[0])
        upgrade(migration, migration.etcd.listed[0], Path(newer).resolve())
        return migration

    return start


def upgrade(migration, member, binary):
    member.stop()
    member.binary = binary
    migration.etcd.start(member)
    migration.revision(member)


def assert_all_members_write(migration):
    for member in migration.etcd.listed:
        migration.wait(f"a write through {member.name}", lambda member=member: put(member, "alive"))


def auth_status_requests(member):
    metrics = member.request(member.client_port, "/metrics", None, 60)[1].decode()
    prefix = 'grpc_server_started_total{grpc_method="AuthStatus"'
    return sum(int(line.split()[-1]) for line in metrics.splitlines() if line.startswith(prefix))


@pytest.mark.quick
def test_replica_reads_through_the_upgraded_member(half_upgraded):
    migration = half_upgraded()
    upgraded, *others = migration.etcd.listed
    grant_leases(upgraded, 3)
    for node in migration.quorate.listed:
        migration.quorate.launch(node, [*migration.quorate.member_flags(node), "--replicate-from", upgraded.client_url])
    replica = migration.quorate.listed[0]
    migration.wait("the users", lambda: replica.call("auth/user/list", {}).get("users"))
    assert_all_members_write(migration)
    assert_same_data(migration)
    assert auth_status_requests(upgraded) == 0

    for member in others:
        upgrade(migration, member, upgraded.binary)

    def uses_auth_status():
        # This proposal makes the replicator read the users again.
        upgraded.call("auth/user/list", {})
        return auth_status_requests(upgraded)

    migration.wait("the replicator to notice the upgrade", uses_auth_status, every=1)


@pytest.mark.quick
def test_commands_refuse_to_request_the_authentication_status(half_upgraded):
    migration = half_upgraded()
    flags = migration.client_flags(migration.etcd.listed[0])
    for command in (["ctl", "auth", "status", "--command-timeout=60s"], ["kubernetes", "setup"]):
        migration.wait_for_log(migration.spawn(*command, *flags), "etcd cluster at version 3.4")
    assert_all_members_write(migration)


@pytest.mark.quick
def test_members_are_asked_for_their_versions_if_the_endpoint_serves_no_http(half_upgraded, binary):
    migration = half_upgraded()
    upgraded, *others = migration.etcd.listed
    with grpc_relay(upgraded) as url:

        def auth_status():
            command = [str(binary), "ctl", "auth", "status", "--endpoints", url, "--command-timeout=30s"]
            return run_command(command, migration.quorate.variables(), code=None).text

        assert "etcd cluster at version 3.4" in auth_status()
        assert_all_members_write(migration)
        for member in others:
            upgrade(migration, member, upgraded.binary)
        migration.wait("the status", lambda: "Authentication Status: false" in auth_status())


def test_rollback_creates_no_user_with_an_empty_password(half_upgraded):
    migration = half_upgraded(Security.PASSWORDS)
    migration.evaluate()
    migration.prepare()
    assert "cannot import password hashes" in migration.wait_for_success("migrate", "check").text
    migration.cutover()
    migration.quorate.call(migration.quorate.listed[0], "auth/user/add", {"name": "late", "password": "secret"})
    migration.rollback()

    assert_served_by_etcd(migration)
    for member in map(private, migration.etcd.listed):
        assert "late" in migration.etcd.call(member, "auth/user/list", {})["users"]
        with pytest.raises(Unanswered, match="authentication failed"):
            member.call("auth/authenticate", {"name": "late", "password": ""})
