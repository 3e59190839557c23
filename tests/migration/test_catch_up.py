"""The replica catches up on any backlog, without requests that are expensive for etcd."""

from collections.abc import Callable

import pytest
from live_migration import Migration, private
from migration_checks import assert_same_data, metric
from migration_data import (
    all_keys,
    delete_prefix,
    fill,
    grant_leases,
    put,
    write_revisions,
)

SENT_EVENTS = "etcd_debugging_mvcc_events_total"


def test_small_backlog_needs_no_snapshot(single: Migration) -> None:
    _, quorate, _ = single.machine(0)
    quorate.kill()
    write_revisions(single, 200)

    single.start(quorate)

    assert_same_data(single)
    assert "downloading a snapshot" not in quorate.log()


def test_large_backlog_is_loaded_from_a_snapshot(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    quorate.kill()
    write_revisions(single, 12_000)
    events = metric(etcd, SENT_EVENTS)

    single.start(quorate)

    assert_same_data(single)
    assert "downloading a snapshot" in quorate.log()
    assert metric(etcd, SENT_EVENTS) - events < 100
    # Watchers that resume after a cutover need the history too.
    assert all_keys(quorate, 6000) == all_keys(etcd, 6000)
    single.cutover()


def test_missed_large_deletion_is_loaded_from_a_snapshot(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    fill(single, "many/", 20_000)
    single.wait_until_verified()
    quorate.kill()
    single.wait("etcd to close the watch", lambda: metric(etcd, "etcd_debugging_mvcc_watcher_total") == 0)
    delete_prefix(etcd, "many/")
    put(etcd, "survivor")
    events = metric(etcd, SENT_EVENTS)

    single.start(quorate)

    assert_same_data(single)
    assert metric(etcd, SENT_EVENTS) - events < 100


def test_compacted_history_is_loaded_from_a_snapshot(triple: Migration) -> None:
    etcd = triple.etcd.listed[0]
    grant_leases(etcd, 3)
    put(etcd, "deleted/key")
    triple.wait_until_verified()
    triple.quorate.kill_all()
    delete_prefix(etcd, "deleted/")
    etcd.call("lease/revoke", {"ID": 2})
    etcd.call("kv/compaction", {"revision": put(etcd, "added"), "physical": True})

    triple.evaluate()

    assert_same_data(triple)
    triple.wait_until_ready()
    triple.cutover()
    for member in triple.etcd.listed:
        assert all_keys(member) == all_keys(private(etcd))


def test_first_load_survives_a_leader_crash(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(3)
    migration.start_etcd()
    fill(migration, "key/", 30_000)
    for node in migration.quorate.listed:
        migration.start(node)
    leader = migration.quorate.leader()
    migration.wait("the load to start", lambda: int(leader.status()["header"].get("revision", 0)) > 1, every=0.005)

    leader.kill()
    migration.start(leader)

    assert_same_data(migration)


@pytest.mark.parametrize("source", ["etcd", "quorate"])
def test_large_deletion(single: Migration, source: str) -> None:
    keys = 150_000
    member = single.etcd.listed[0]
    fill(single, "many/", keys)
    put(member, "survivor")
    single.wait_until_verified()
    if source == "quorate":
        single.cutover()

    assert delete_prefix(member, "many/") == keys

    if source == "quorate":
        single.rollback()
    else:
        single.wait_until_verified()
        single.cutover()
    assert_same_data(single)
    assert len(all_keys(member)) == 1


def test_compaction_keeps_the_history_that_etcd_lacks(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    etcd.kill()
    write_revisions(single, 200)
    quorate.call("kv/compaction", {"revision": put(quorate, "last"), "physical": True})

    single.start(etcd)

    assert_same_data(single)
    single.rollback()
