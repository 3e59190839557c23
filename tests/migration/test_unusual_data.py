"""Writes at the limits of a request, and unusual permissions, are replicated. Otherwise the preflight check fails."""

import re
from collections.abc import Callable

import pytest
from generated_workload import access_of, delete_op, nested, put_op
from launcher import Json, Node, encode
from live_migration import Migration
from migration_checks import assert_same_data, preflight_errors
from migration_data import put

DEFAULT_REQUEST_BYTES = 1_572_864


def transact(node: Node, operations: list[Json]) -> None:
    node.call("kv/txn", {"success": operations})


def write_expanding_revisions(node: Node) -> None:
    """Sends requests whose changes exceed a limit if they are simply listed in one transaction."""
    transact(node, [nested([put_op(b"many/%d/%d" % (part, key)) for key in range(100)]) for part in range(2)])

    large = [b"large/%d" % number for number in range(3)]
    for key in large:
        transact(node, [put_op(key, bytes(900_000))])
    transact(node, [put_op(key, ignore_value=True) for key in large[:2]])
    transact(node, [put_op(key, ignore_value=True) for key in large])
    transact(node, [delete_op(b"large/", b"large0")])

    lease = node.call("lease/grant", {"TTL": 3600})["ID"]
    for prefix, attached in ((b"range/", 0), (b"leased/", lease)):
        for part in range(2):
            keys = [prefix + b"%d/%d/" % (part, key) + bytes(40_000) for key in range(30)]
            transact(node, [put_op(key, lease=attached) for key in keys])
    transact(node, [delete_op(b"range/", b"range0")])
    node.call("lease/revoke", {"ID": lease})


def test_revisions_that_exceed_a_request_are_replicated_in_both_directions(single: Migration) -> None:
    member = single.etcd.listed[0]
    for move_clients in (single.cutover, single.rollback):
        write_expanding_revisions(member)
        single.wait_until_verified()
        move_clients()
    assert_same_data(single)


def test_key_that_one_transaction_deletes_puts_and_deletes_again(single: Migration) -> None:
    member = single.etcd.listed[0]
    for move_clients in (single.cutover, single.rollback):
        put(member, "key")
        transact(member, [delete_op(b"key", b"\0"), nested([put_op(b"key")]), nested([delete_op(b"key")])])
        move_clients()
    assert_same_data(single)


@pytest.mark.parametrize("etcd_limit", [42, 128])
def test_quorate_may_allow_more_operations(new_migration: Callable[..., Migration], etcd_limit: int) -> None:
    migration = new_migration()
    etcd, quorate, _ = migration.machine(0)
    etcd.flags.append(f"--max-txn-ops={etcd_limit}")
    quorate.flags.append("--max-txn-ops=5000")
    migration.begin().cutover()

    for count in (100, 5000):
        transact(etcd, [put_op(b"%d" % key) for key in range(count)])

    migration.rollback()
    assert_same_data(migration)


def test_cutover_is_refused_if_quorate_allows_larger_requests(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    migration.quorate.listed[0].flags.append("--max-request-bytes=3000000")
    migration.start_etcd()
    migration.evaluate()

    fixes = [error["fix"] for error in preflight_errors(migration) if error["kind"] == "request-limit"]

    assert len(fixes) == 1
    assert f"--max-request-bytes={DEFAULT_REQUEST_BYTES}" in fixes[0]


def test_check_fails_until_etcd_accepts_the_largest_revision(single: Migration) -> None:
    member = single.etcd.listed[0]
    single.cutover()
    put(member, "before")
    # The replicator's transaction repeats the key in its condition.
    transact(member, [put_op(bytes(1000), bytes(DEFAULT_REQUEST_BYTES - 1100))])

    (error,) = preflight_errors(single)

    assert error["kind"] == "blocked"
    member.stop()
    member.flags += re.findall(r"--max-request-bytes=\d+", error["fix"])
    single.start(member)
    single.wait_until_ready()
    single.rollback()
    assert_same_data(single)


def test_etcd_that_an_earlier_release_has_fenced_is_not_replicated(with_passwords: Migration) -> None:
    migration = with_passwords
    migration.start_etcd()
    etcd, quorate, _ = migration.machine(0)
    etcd.call("auth/role/add", {"name": "quorate-follower"})
    migration.start_replica(quorate)
    migration.wait_for_log(quorate, "etcd is fenced by `quorate ctl follow`")

    etcd.call("auth/role/delete", {"role": "quorate-follower"})
    migration.wait_until_verified()


def test_repeated_permission_is_merged_and_can_be_narrowed(with_passwords: Migration) -> None:
    migration = with_passwords
    member = migration.etcd.listed[0]

    def grant(access: str, end: str) -> None:
        permission = {"permType": access, "key": encode("a"), "range_end": encode(end)}
        member.call("auth/role/grant", {"name": "app", "perm": permission})

    def listed() -> list[str]:
        permissions = member.call("auth/role/get", {"role": "app"})["perm"]
        return [it.get("permType", "READ") for it in permissions if it.get("range_end") == encode("b")]

    migration.start_etcd()
    member.call("auth/role/add", {"name": "app"})
    for access, end in (("READ", ""), ("READ", "b"), ("WRITE", "b")):
        grant(access, end)
    assert listed() == ["READ", "WRITE"]
    migration.evaluate()
    migration.prepare()
    migration.cutover()
    assert listed() == ["READWRITE"]

    grant("READ", "b")
    migration.rollback()
    member.token = None
    assert listed() == ["READ"]


def test_permission_with_an_empty_key_grants_nothing(with_passwords: Migration) -> None:
    migration = with_passwords
    member = migration.etcd.listed[0]
    migration.start_etcd()
    if not member.status()["version"].startswith("3.4."):
        pytest.skip("current versions of etcd reject such a permission")
    member.call("auth/role/add", {"name": "app"})
    member.call("auth/role/grant", {"name": "app", "perm": {"permType": "READWRITE", "range_end": encode("\0")}})
    member.call("auth/user/add", {"name": "app", "password": "first"})
    member.call("auth/user/grant", {"user": "app", "role": "app"})
    assert access_of(member, "app", "first") == set()

    migration.evaluate()
    migration.prepare()
    migration.cutover()

    assert access_of(member, "app", "first") == set()


def test_first_password_of_a_user_survives_a_rollback(with_passwords: Migration) -> None:
    migration = with_passwords.begin()
    member = migration.etcd.listed[0]
    if member.status()["version"].startswith("3.4."):
        pytest.skip("etcd 3.4 cannot import password hashes")
    member.call("auth/user/add", {"name": "app", "options": {"no_password": True}})
    migration.cutover()

    member.call("auth/user/changepw", {"name": "app", "password": "first"})
    migration.rollback()

    member.token = None
    assert member.call("auth/authenticate", {"name": "app", "password": "first"})["token"]
