"""Changed credentials and a lack of disk space are refused, reported or harmless, so that a rollback stays possible."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from launcher import Json, Unanswered
from live_migration import ROOT_PASSWORD, Migration, Security
from migration_checks import (
    assert_application_works,
    assert_served_by_etcd,
    verdict,
    wait_for_problem,
)
from migration_data import add_application_user


def test_root_logins_cannot_change_while_quorate_is_the_source(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    quorate = migration.quorate.listed[0]
    migration.cutover()
    quorate.call("auth/user/add", {"name": "admin", "password": "first-password"})
    quorate.call("auth/user/changepw", {"name": "admin", "password": "second-password"})
    quorate.call("auth/user/grant", {"user": "admin", "role": "root"})

    changes: dict[str, Json] = {
        "auth/user/changepw": {"name": "root", "password": "third-password"},
        "auth/user/delete": {"name": "admin"},
        "auth/user/revoke": {"name": "admin", "role": "root"},
        "auth/disable": {},
    }
    for method, body in changes.items():
        with pytest.raises(Unanswered, match="could prevent a rollback"):
            quorate.call(method, body)

    migration.rollback()
    assert_served_by_etcd(migration)


def test_authentication_can_be_enabled_only_after_the_migration(single: Migration) -> None:
    quorate = single.quorate.listed[0]
    single.cutover()
    quorate.call("auth/user/add", {"name": "root", "password": ROOT_PASSWORD})
    quorate.call("auth/user/grant", {"user": "root", "role": "root"})

    with pytest.raises(Unanswered, match="could prevent a rollback"):
        quorate.call("auth/enable", {})

    single.finish()
    quorate.call("auth/enable", {})


def test_password_change_in_etcd_is_reported_with_a_working_remedy(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS)
    etcd, quorate, _ = migration.machine(0)
    migration.start_etcd()
    migration.evaluate()
    login = {"name": "root", "password": "rotated-password"}

    etcd.call("auth/user/changepw", login)

    migration.wait("the cause to be shown without a login", lambda: "etcd rejects" in str(verdict(quorate)))
    wait_for_problem(migration, "migration_stalled", "previous users and passwords")
    migration.password_file.write_text(login["password"])
    quorate.stop()
    migration.start(quorate)
    migration.wait("the password to be replicated", lambda: quorate.call("auth/authenticate", login), every=2)


def test_unreadable_password_file_is_reported_until_it_is_repaired(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(3, security=Security.PASSWORDS)
    migration.start_etcd()
    migration.evaluate()

    migration.password_file.unlink()
    migration.quorate.leader().stop()

    wait_for_problem(migration, "migration_settings", "unreadable")
    migration.password_file.write_text(ROOT_PASSWORD)
    add_application_user(migration.etcd.listed[0])
    leader = migration.quorate.leader()
    migration.wait("replication to resume", lambda: leader.call("auth/user/get", {"name": "app"}))
    migration.wait("the finding to clear", lambda: "migration_settings" not in str(verdict(leader)))


def test_rollback_needs_no_space_for_a_snapshot(new_migration: Callable[..., Migration], mount_namespace: list[str]) -> None:
    migration = new_migration(security=Security.PASSWORDS)
    etcd, quorate, _ = migration.machine(0)
    mount = 'mount -t tmpfs -o size=448m,mode=700 quorate "$0" && exec "$@"'
    quorate.wrapper = [*mount_namespace, "sh", "-c", mount, str(quorate.data)]
    migration.begin().cutover()
    assert quorate.process
    volume = Path(f"/proc/{quorate.process.pid}/root{quorate.data}")
    # A download must leave 256 MiB free.
    with (volume / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(volume).free - (240 << 20))
    add_application_user(quorate)

    migration.rollback()

    assert "without verifying them" in quorate.log()
    assert_served_by_etcd(migration)
    # etcd 3.4 cannot import password hashes.
    if not etcd.status()["version"].startswith("3.4."):
        assert_application_works(migration, etcd)
