"""Wrong flags and credentials are reported with their remedy, and change nothing."""

from collections.abc import Callable

import pytest
from launcher import CLIENT_PORT
from live_migration import ROOT_PASSWORD, Migration, Security, private
from migration_checks import (
    PREFLIGHT_FAILED,
    assert_same_data,
    assert_served_by_etcd,
    wait_for_problem,
)
from migration_data import add_application_user


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--replicate-from {own}", "own client URL"),
        ("--replicate-from ftp://{etcd}", "--replicate-from"),
        ("--replicate-from http://root:hunter2@{etcd}", "must not contain credentials"),
        ("--replicate-from http://{etcd} --replicate-user root:hunter2", "--replicate-password-file"),
        ("--replicate-from http://{etcd} --replicate-user root --replicate-password-file {missing}", "cannot read"),
        ("--replicate-from https://{etcd} --replicate-cert {missing}", "--replicate-key"),
        ("--replicate-from https://{etcd} --replicate-cacert {missing}", "--replicate-cacert"),
    ],
)
def test_member_rejects_wrong_flags(new_migration: Callable[..., Migration], flags: str, message: str) -> None:
    migration = new_migration()
    etcd, quorate, _ = migration.machine(0)
    values = {"own": quorate.client_url, "etcd": f"{etcd.host}:{CLIENT_PORT}", "missing": migration.folder / "missing"}
    quorate.flags += [word.format_map(values) for word in flags.split()]

    migration.quorate.start(quorate)

    assert quorate.wait_for_exit() in (1, 2)
    assert message in quorate.log()
    assert "hunter2" not in quorate.log()
    assert not list(quorate.data.iterdir())


@pytest.mark.parametrize(
    ("flag", "value"),
    [("--listen", "{host}:port"), ("--etcd", "{host}:1"), ("--etcd", "{public}"), ("--endpoints", "{public}"), ("--endpoints", "{private}")],
)
def test_proxy_rejects_wrong_addresses(new_migration: Callable[..., Migration], flag: str, value: str) -> None:
    migration = new_migration()
    etcd, quorate, proxy = migration.machine(0)
    flags = {"--listen": f"{etcd.host}:{CLIENT_PORT}", "--etcd": private(etcd).client_url, "--endpoints": quorate.client_url}
    flags[flag] = value.format(host=etcd.host, public=etcd.client_url, private=private(etcd).client_url)

    output = migration.run("migrate", "proxy", "--data-dir", proxy.data, *map("=".join, flags.items()), code=1)

    assert flag in output.text
    assert not list(proxy.data.iterdir())


def test_wrong_password_is_reported_and_can_be_corrected(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS)
    quorate = migration.quorate.listed[0]
    migration.start_etcd()
    migration.password_file.write_text("hunter2\n")
    migration.start(quorate)
    migration.quorate.leader()

    wait_for_problem(migration, "migration_stalled", "password")
    migration.migrate("cutover", code=1)
    assert "hunter2" not in quorate.log()

    quorate.stop()
    migration.password_file.write_text(f"\ufeff{ROOT_PASSWORD}\r\n", encoding="utf-8")
    migration.start(quorate)
    assert_same_data(migration)


def test_commands_reject_wrong_arguments(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    etcd, quorate, _ = migration.machine(0)
    add_application_user(etcd)
    migration.wait("the user to be replicated", lambda: quorate.call("auth/user/get", {"name": "app"}))

    for command in ("cutover", "finish"):
        assert "Quorate's own client URLs" in migration.run("migrate", command, "--yes", *migration.client_flags(etcd), code=1).text
        for login in ([], ["--user", "app:app-password"]):
            assert "root" in migration.run("migrate", command, "--yes", "--endpoints", quorate.client_url, *login, code=1).text
    assert "typo" in migration.migrate("cutover", "--yes", "--abandon", "typo", code=PREFLIGHT_FAILED).text
    assert "--data-dir" in migration.migrate("rollback", "--force", code=2).text
    assert "proxy" in migration.migrate("rollback", "--force", "--data-dir", quorate.data, code=1).text

    assert_served_by_etcd(migration)
    migration.wait_until_ready()
