"""A migration can be finished with either cluster, and survives the loss of a machine or of a whole cluster."""

import signal
from collections.abc import Callable

import pytest
from launcher import Node, Unanswered
from live_migration import Migration, Security, endpoints, private
from migration_checks import (
    PREFLIGHT_FAILED,
    assert_read_only,
    assert_same_data,
    assert_served_by_etcd,
    assert_served_by_quorate,
    status,
    wait_for_problem,
)
from migration_clients import writing
from migration_data import grant_leases, has_key, lease_ids, put


@pytest.mark.parametrize("managed", [True, False], ids=["managed", "unmanaged"])
def test_finish_with_quorate(new_migration: Callable[..., Migration], managed: bool) -> None:
    migration = new_migration(3, Security.MUTUAL_TLS, managed=managed).begin()
    original_urls = {member.client_url for member in migration.etcd.listed}
    with writing(migration) as clients:
        migration.cutover()
        assert "--yes" in migration.migrate("finish", code=1).text
        assert "Quorate stays in service" in migration.finish().text
        migration.migrate("rollback", code=1)
        assert discovered_urls(migration.etcd.listed[0]) == original_urls

        for etcd, quorate, proxy in map(migration.machine, range(3)):
            for node in (etcd, proxy, quorate):
                node.stop()
            quorate.flags += ["--listen-client-urls", endpoints([etcd, quorate]), "--advertise-client-urls", etcd.client_url]
            migration.quorate.start(quorate)
            clients.wait_for_writes(migration.etcd.listed)
            assert etcd.client_url in discovered_urls(etcd)

    assert discovered_urls(etcd) == original_urls
    migration.wait("a healthy status", lambda: status(migration)["state"] == "healthy", every=0.5)


def discovered_urls(node: Node) -> set[str]:
    return {url for member in node.call("cluster/member/list", {})["members"] for url in member["clientURLs"]}


def test_finish_with_etcd(single: Migration) -> None:
    etcd, quorate, proxy = single.machine(0)
    with writing(single):
        single.cutover()
        single.rollback()
        assert "etcd stays in service" in single.finish().text
        single.migrate("cutover", code=1)
        wait_for_problem(single, "migration_ended")
        assert_read_only(quorate)

        quorate.destroy()
        proxy.stop()
        etcd.stop()
        etcd.flags.clear()
        single.start(etcd)


@pytest.mark.parametrize("outage", ["crash", "freeze"])
def test_quorate_that_returns_after_a_forced_rollback_changes_nothing(single: Migration, outage: str) -> None:
    etcd, quorate, proxy = single.machine(0)
    single.cutover()
    put(etcd, "replicated")
    single.wait_until_verified()
    etcd.kill()
    put(quorate, "unreplicated")
    if outage == "crash":
        quorate.kill()
    else:
        quorate.freeze()
    assert "nothing was changed" in single.force_rollback("--yes", code=1).text
    single.start(etcd)
    revision = single.revision(private(etcd))
    assert "quorate docs migration if-quorate-is-lost" in single.migrate("rollback", code=1).text
    assert "--yes" in single.force_rollback(code=1).text

    assert "WILL BE LOST" in single.force_rollback("--yes").text

    # A lease has no revision, so only the proxy keeps the replicator from continuing where it stopped.
    etcd.call("lease/grant", {"ID": 7, "TTL": 900})
    if outage == "crash":
        single.start(quorate)
    else:
        quorate.send(signal.SIGCONT)
    wait_for_problem(single, "migration_ended")
    proxy.kill()
    single.start(proxy)
    assert_served_by_etcd(single)
    assert single.revision(etcd) == revision
    assert lease_ids(etcd) == {7}
    assert has_key(etcd, "replicated")
    assert has_key(quorate, "unreplicated")
    assert_read_only(quorate)
    put(etcd, "writable")


def test_forced_rollback_needs_every_proxy_that_is_not_abandoned(triple: Migration) -> None:
    member, _, proxy = triple.machine(2)
    triple.cutover()
    triple.quorate.kill_all()
    proxy.kill()

    assert member.name in triple.force_rollback("--yes", code=1).text
    triple.force_rollback("--yes", "--abandon", member.name)

    for node in (*triple.quorate.listed, proxy):
        triple.start(node)
    with writing(triple):
        wait_for_problem(triple, "migration_ended")
    assert_served_by_etcd(triple)


def test_proxy_that_missed_the_end_lets_leases_expire(triple: Migration) -> None:
    member, _, stale = triple.machine(2)
    triple.cutover()
    triple.quorate.kill_all()
    stale.kill()
    triple.force_rollback("--yes", "--abandon", member.name)
    for etcd, _, proxy in map(triple.machine, range(2)):
        proxy.stop()
        etcd.stop()
        etcd.flags.clear()
        triple.start(etcd)
        triple.revision(etcd)

    triple.start(stale)

    triple.wait_for_log(stale, "not renewing etcd's leases")
    etcd.call("lease/grant", {"ID": 7, "TTL": 3})
    triple.wait("the lease to expire", lambda: 7 not in lease_ids(etcd))


def test_forced_cutover_after_losing_etcd(single: Migration) -> None:
    etcd = single.etcd.listed[0]
    leases = grant_leases(etcd, 2)
    single.wait_until_verified()
    etcd.kill()
    assert "--force" in single.migrate("cutover", code=PREFLIGHT_FAILED).text
    assert "--yes" in single.migrate("cutover", "--force", code=1).text

    single.cutover("--force")

    assert lease_ids(etcd) == leases
    revision = single.revision(etcd)
    with writing(single):
        single.start(etcd)
        single.revision(private(etcd))
        single.migrate("rollback", code=1)
    assert_served_by_quorate(single)
    assert single.revision(private(etcd)) == revision


def test_forced_cutover_loses_nothing_while_etcd_answers(single: Migration) -> None:
    with writing(single):
        single.cutover("--force")
        single.rollback()
    assert_same_data(single)


@pytest.mark.parametrize("operation", ["cutover", "rollback"])
def test_abandoned_machine_can_return(triple: Migration, operation: str) -> None:
    member, _, proxy = triple.machine(2)
    if operation == "rollback":
        triple.cutover()
    triple.migrate(operation, "--yes", "--abandon", member.name, code=PREFLIGHT_FAILED)
    member.kill()
    proxy.kill()

    with writing(triple, triple.etcd.listed[:2]) as clients:
        clients.follow(member)
        triple.wait_for_success("migrate", "check", "--abandon", member.name)
        assert f"--abandon {member.name}" in triple.migrate(operation, code=PREFLIGHT_FAILED).text
        triple.migrate(operation, "--yes", "--abandon", member.name)

        triple.start(member)
        triple.revision(private(member))
        triple.start(proxy)
        if operation == "cutover":
            triple.wait_for_log(proxy, "abandoned")
            with pytest.raises(Unanswered):
                put(member, "refused")
            triple.rollback()
        clients.wait_for_writes([member])
        triple.wait_until_ready()
        triple.cutover()
    assert_served_by_quorate(triple)
    assert_same_data(triple)


def test_proxy_that_lost_its_state_learns_the_route(triple: Migration) -> None:
    proxy = triple.proxies.listed[1]
    with writing(triple) as clients:
        triple.cutover()
        proxy.destroy()
        triple.start(proxy)
        clients.wait_for_writes(triple.etcd.listed)
        assert_served_by_quorate(triple)
        triple.rollback()
