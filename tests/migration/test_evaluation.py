"""Evaluating Quorate is harmless: it changes neither etcd's data nor its clients, and exposes nothing."""

import signal
from collections.abc import Callable
from dataclasses import replace

import pytest
from launcher import Unanswered
from live_migration import ROOT_PASSWORD, Migration, Security, endpoints
from migration_checks import (
    assert_read_only,
    assert_same_data,
    assert_served_by_quorate,
    users_and_alarms,
    wait_for_problem,
)
from migration_clients import writing
from migration_data import (
    ALL_KEYS,
    add_application_user,
    all_keys,
    fill,
    grant_leases,
    has_key,
    lease_ids,
    put,
)

# Long enough for each of the replicator's frequent jobs to run twice.
IDLE_SECONDS = 11


@pytest.mark.parametrize("security", [Security.PLAIN, Security.PASSWORDS], ids=lambda it: it.value)
def test_replica_leaves_etcd_unchanged(new_migration: Callable[..., Migration], security: Security) -> None:
    migration = new_migration(security=security)
    etcd, quorate, _ = migration.machine(0)
    migration.start_etcd()
    add_application_user(etcd)
    grant_leases(etcd, 3)
    before = migration.revision(etcd), lease_ids(etcd), users_and_alarms(etcd)

    def is_idle() -> bool:
        index = etcd.status()["raftIndex"]
        migration.quorate.pause(IDLE_SECONDS)
        return etcd.status()["raftIndex"] == index

    for stage in (migration.evaluate, migration.prepare):
        stage()
        # Logging in and reading the users are proposals, which the start of a stage needs once.
        assert any(is_idle() for _ in range(3)), f"etcd keeps receiving proposals after {stage.__name__}"
        for node in (etcd, quorate):
            assert (migration.revision(node), lease_ids(node), users_and_alarms(node)) == before
        assert_read_only(quorate)


def test_etcd_leases_still_expire(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    grant_leases(etcd, 1, ttl=5)

    single.wait("the lease to expire", lambda: not has_key(etcd, "leased/1"))

    assert_same_data(single)
    assert not lease_ids(quorate)


@pytest.mark.parametrize("stage", ["evaluating", "prepared", "rolled-back"])
def test_losing_quorate_does_not_affect_clients(new_migration: Callable[..., Migration], stage: str) -> None:
    migration = new_migration()
    _, quorate, _ = migration.machine(0)
    migration.start_etcd()
    migration.evaluate()
    if stage != "evaluating":
        migration.prepare()
    if stage == "rolled-back":
        migration.cutover()
        migration.rollback()

    with writing(migration) as clients:
        for fault in (quorate.freeze, quorate.destroy):
            fault()
            # These writes take longer than the proxy's and the replicator's timeouts.
            clients.progress(120)

    assert not clients.errors


def test_proxies_restart_without_quorate(triple: Migration) -> None:
    for node in triple.quorate.listed:
        node.destroy()
    triple.proxies.kill_all()

    # The first proxy cannot ask its peers either.
    for member, proxy in zip(triple.etcd.listed, triple.proxies.listed):
        triple.start(proxy)
        with writing(triple, [member]):
            pass


def test_recreated_quorate_needs_pair_again(single: Migration) -> None:
    _, quorate, proxy = single.machine(0)
    with writing(single) as clients:
        quorate.destroy()
        single.evaluate()
        single.wait_for_log(proxy, "--pair-again")
        assert not clients.errors

        proxy.stop()
        proxy.flags.append("--pair-again")
        single.start(proxy)
        single.wait_until_ready()
        single.cutover()
    assert_served_by_quorate(single)


def test_nothing_is_served_before_the_first_load(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS)
    etcd, quorate, _ = migration.machine(0)
    anonymous = replace(quorate, root_password=None)
    migration.start_etcd()
    fill(migration, "secret/", 20_000)
    requests = [
        ("kv/range", ALL_KEYS),
        ("kv/range", ALL_KEYS | {"serializable": True}),
        ("kv/txn", {"success": [{"request_range": ALL_KEYS}]}),
        ("kv/put", {"key": "YQ=="}),
        ("auth/user/list", {}),
        ("auth/user/add", {"name": "early", "password": "early"}),
    ]

    def assert_refuses_anonymous_clients() -> None:
        for method, body in requests:
            with pytest.raises(Unanswered):
                anonymous.call(method, body)
        # `migrate check` reads the state of the migration, which includes the proxies' secret.
        for command in (["migrate", "check"], ["snapshot", "save", migration.folder / "early.db"]):
            output = migration.run(*command, "--endpoints", quorate.client_url, code=None)
            assert output.code != 0
            assert not output.stdout

    def is_loaded() -> bool:
        assert_refuses_anonymous_clients()
        return "loaded a snapshot" in quorate.log()

    etcd.freeze()
    migration.start(quorate)
    migration.quorate.leader()
    with pytest.raises(Unanswered, match="not finished loading"):
        all_keys(anonymous)
    assert_refuses_anonymous_clients()

    etcd.send(signal.SIGCONT)
    migration.wait("the first load", is_loaded, every=0)
    assert_refuses_anonymous_clients()
    assert_same_data(migration)
    assert ROOT_PASSWORD not in quorate.whole_log()


def test_cluster_with_its_own_data_is_not_overwritten(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    etcd, quorate, _ = migration.machine(0)
    migration.start_etcd()
    put(etcd, "theirs")
    migration.quorate.start(quorate)
    migration.wait("a write", lambda: put(quorate, "ours"))
    quorate.stop()

    migration.start_replica(quorate)

    wait_for_problem(migration, "migration_skipped")
    assert has_key(quorate, "ours")
    assert not has_key(quorate, "theirs")


@pytest.mark.parametrize("security", [Security.PLAIN, Security.PASSWORDS], ids=lambda it: it.value)
def test_learner_listed_first(new_migration: Callable[..., Migration], security: Security) -> None:
    migration = new_migration(2, security)
    voter, learner = migration.etcd.listed
    migration.etcd.write_file([voter])
    migration.start_etcd()
    migration.etcd.call(voter, "cluster/member/add", {"peerURLs": [learner.peer_url], "isLearner": True})
    migration.etcd.write_file([voter, learner])
    learner.flags += ["--initial-cluster-state", "existing"]
    migration.start(learner)
    migration.wait_for_log(learner, "ready to serve client requests")
    for node in migration.quorate.listed:
        node.flags += ["--replicate-from", endpoints([learner, voter])]

    with writing(migration, [voter]):
        migration.evaluate()
        for member, _, proxy in (migration.machine(1), migration.machine(0)):
            migration.start(proxy)
            migration.wait_for_log(proxy, "registered as the proxy")
            migration.move(member)
        migration.wait_until_ready()
        migration.cutover()
        migration.rollback()
    assert_same_data(migration)
