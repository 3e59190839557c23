"""`quorate migrate finish` keeps only the cluster that the operator expects, and drops no write unnoticed."""

from collections.abc import Callable

import pytest
from live_migration import Migration, Security, private
from migration_checks import assert_served_by_quorate, status, wait_for_problem
from migration_clients import writing
from migration_data import has_key, put


def test_unexpected_cluster_is_not_kept(single: Migration) -> None:
    with writing(single):
        single.cutover()
        assert "quorate migrate rollback" in single.migrate("finish", "--yes", "--keep", "etcd", code=1).text
        single.rollback()
        for flags in (["--keep", "quorate"], ["--discard-writes", "etcd"]):
            assert "quorate migrate cutover" in single.migrate("finish", "--yes", *flags, code=1).text

        single.cutover()
        output = single.finish("--keep", "quorate")

    assert "Quorate stays in service" in output.text
    assert "warning" not in output.text
    assert "has ended" in single.migrate("finish", "--keep", "etcd", code=1).text
    assert_served_by_quorate(single)


@pytest.mark.parametrize("quorate_writes", [0, 3, 6])
def test_writes_that_only_etcd_has_are_not_dropped(single: Migration, quorate_writes: int) -> None:
    etcd, quorate, proxy = single.machine(0)
    single.cutover()
    single.wait_until_verified()
    proxy.stop()
    for number in range(3):
        put(private(etcd), f"stray/{number}")
    for number in range(quorate_writes):
        put(quorate, f"written/{number}")
    single.start(proxy)
    single.revision(etcd)

    refusal = single.migrate("finish", "--yes", code=1).text

    assert "etcd has writes that Quorate lacks (up to " in refusal
    assert '"stray/0", "stray/1", "stray/2"' in refusal
    assert "--discard-writes etcd" in refusal
    output = single.finish("--keep", "quorate", "--discard-writes", "etcd").text
    assert "discards etcd's writes" in output
    assert "stray/0" in output
    assert has_key(private(etcd), "stray/0")


def test_etcd_that_took_its_address_back_is_checked(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    etcd, _, proxy = migration.machine(0)
    migration.cutover()
    proxy.stop()
    etcd.stop()
    del etcd.flags[-2:]
    migration.start(etcd)
    migration.wait("a write to etcd", lambda: put(etcd, "stray"))

    assert '"stray"' in migration.migrate("finish", "--yes", "--abandon", etcd.name, code=1).text


def test_finish_without_etcd_says_that_it_was_not_checked(single: Migration) -> None:
    single.cutover()
    single.etcd.kill_all()

    output = single.finish("--keep", "quorate").text

    assert "etcd could not be checked" in output
    assert "Quorate stays in service" in output


def test_etcd_that_refuses_the_check_stops_finish(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    migration.cutover()
    private(migration.etcd.listed[0]).call("auth/user/changepw", {"name": "root", "password": "changed"})

    assert "--discard-writes etcd" in migration.migrate("finish", "--yes", code=1).text


def test_finished_migration_without_proxies_is_not_healthy(single: Migration) -> None:
    proxy = single.proxies.listed[0]
    single.cutover()
    single.finish()

    proxy.stop()

    wait_for_problem(single, "migration_proxies_down")
    single.start(proxy)
    single.wait("a healthy status", lambda: status(single)["state"] == "healthy", every=0.5)
