"""After `quorate recover` at any stage of a migration, clients are served on their usual addresses by one cluster."""

from collections.abc import Callable
from pathlib import Path

import pytest
from launcher import Node, Unanswered
from live_migration import Migration, Security, endpoints, private
from migration_checks import assert_served_by_etcd, cluster_id, status, wait_for_problem
from migration_data import has_key, put, save_snapshot
from operator_tools import restore_snapshot


def recover(migration: Migration, member: Node, *flags: str | Path) -> None:
    output = migration.run("recover", "--data-dir", member.data, "--yes", *flags)
    print(output.text)


def snapshot(migration: Migration) -> Path:
    path = migration.folder / "quorate.db"
    path.unlink(missing_ok=True)
    migration.run("snapshot", "save", path, *migration.client_flags(migration.quorate.listed[0]))
    return path


def route(migration: Migration, machine: int = 0) -> str:
    etcd, _, proxy = migration.machine(machine)
    addresses = ["--listen", etcd.client_url, "--etcd", private(etcd).client_url]
    return migration.run("migrate", "proxy", "--print-route", "--data-dir", proxy.data, *addresses).stdout.strip()


def wait_for_recovered_cluster(migration: Migration, machine: int = 0) -> None:
    """Checks that a client of etcd's original address writes to the Quorate member of that machine."""
    etcd, quorate, _ = migration.machine(machine)
    wait_for_problem(migration, "migration_skipped", "serves the clients through the proxies")
    key = f"recovered/{cluster_id(migration, quorate)}/{machine}"
    migration.wait(f"a write through {etcd.name}", lambda: put(etcd, key))
    assert has_key(quorate, key)


def assert_finishes_with_quorate(migration: Migration) -> None:
    assert "Quorate stays in service" in migration.finish("--keep", "quorate").text
    assert route(migration) == "quorate"


def assert_clients_stay_with_etcd(migration: Migration) -> None:
    problem = wait_for_problem(migration, "migration_skipped", "keeps its clients with etcd")
    assert "canceling-a-live-migration" in problem["advice"]
    assert_served_by_etcd(migration)
    assert "etcd serves the clients" in migration.migrate("finish", "--yes", "--keep", "quorate", code=1).text
    assert "etcd stays in service" in migration.finish("--keep", "etcd").text
    put(migration.etcd.listed[0], "writable")


def test_quorum_loss_after_a_cutover(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(3, Security.CERTIFICATES, managed=True).begin()
    etcd, survivor, _ = migration.machine(0)
    migration.cutover()
    put(etcd, "acknowledged")
    lost = migration.machine(1) + migration.machine(2)
    for node in lost:
        node.kill()

    recover(migration, survivor)

    wait_for_recovered_cluster(migration)
    assert has_key(etcd, "acknowledged")
    members = etcd.call("cluster/member/list", {})["members"]
    discovered = {url for member in members for url in member.get("clientURLs", [])}
    assert discovered == {member.client_url for member in migration.etcd.listed}
    assert "already ended" in migration.force_rollback("--yes", "--abandon", "e2,e3", code=1).text
    assert "have not contacted" in migration.finish("--keep", "quorate").text

    for member in migration.quorate.listed[1:]:
        member.destroy()
        member.flags += ["--initial-cluster-state", "existing"]
    for node in lost:
        migration.start(node)
    for machine in (1, 2):
        wait_for_recovered_cluster(migration, machine)
    assert_finishes_with_quorate(migration)


@pytest.mark.parametrize("source", ["file", "backup"])
def test_total_loss_after_a_cutover(new_migration: Callable[..., Migration], source: str) -> None:
    migration = new_migration(security=Security.PASSWORDS, managed=True)
    etcd, quorate, _ = migration.machine(0)
    if source == "backup":
        configure_backup(migration)
    migration.begin().cutover()
    revision = put(etcd, "saved")
    flags: list[str | Path] = []
    if source == "backup":
        wait_for_backup(migration, revision)
    else:
        flags = ["--source", snapshot(migration)]
    quorate.destroy()
    quorate.flags += ["--initial-cluster-state", "existing"]
    migration.start(quorate)
    migration.wait("the empty member", lambda: quorate.probe("/livez"))

    recover(migration, quorate, *flags)

    wait_for_recovered_cluster(migration)
    assert has_key(etcd, "saved")
    assert_finishes_with_quorate(migration)


def test_empty_cluster_that_formed_after_a_total_loss_is_replaced_from_any_file(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    put(etcd, "saved")
    single.wait_until_verified()
    # A snapshot of etcd does not name the Quorate cluster.
    saved = save_snapshot(single, private(etcd))
    quorate.destroy()
    single.start(quorate)
    wait_for_problem(single, "migration_loading")

    recover(single, quorate, "--keep", saved)

    wait_for_recovered_cluster(single)
    assert has_key(etcd, "saved")


def configure_backup(migration: Migration) -> None:
    (migration.folder / "backup").mkdir()
    migration.quorate.listed[0].flags += ["--backup-url", str(migration.folder / "backup")]


def wait_for_backup(migration: Migration, revision: int) -> None:
    def is_backed_up() -> bool:
        output = migration.run("backup", "list", migration.folder / "backup", "--output", "json", code=None)
        spans = output.json["spans"] if output.stdout else []
        return any(span["last"]["revision"] >= revision for span in spans)

    migration.wait("the backup", is_backed_up, every=0.5)


def test_point_in_time_recovery_can_be_followed_by_another_recovery(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(managed=True)
    etcd, quorate, proxy = migration.machine(0)
    configure_backup(migration)
    migration.begin().cutover()
    revision = put(etcd, "wanted")
    wait_for_backup(migration, put(etcd, "unwanted"))

    recover(migration, quorate, "--revision", str(revision))

    wait_for_recovered_cluster(migration)
    assert has_key(etcd, "wanted")
    assert not has_key(etcd, "unwanted")

    proxy.kill()
    recover(migration, quorate, "--keep", snapshot(migration))
    migration.start(proxy)
    wait_for_recovered_cluster(migration)
    assert_finishes_with_quorate(migration)


def test_recovery_after_finish(single: Migration) -> None:
    etcd, quorate, proxy = single.machine(0)
    single.cutover()
    single.finish()

    recover(single, quorate, "--keep", snapshot(single))

    wait_for_recovered_cluster(single)
    assert_finishes_with_quorate(single)
    for node in (etcd, proxy, quorate):
        node.stop()
    quorate.flags += ["--listen-client-urls", endpoints([etcd, quorate]), "--advertise-client-urls", etcd.client_url]
    single.quorate.start(quorate)
    single.wait("a healthy status", lambda: status(single)["state"] == "healthy", every=0.5)
    put(etcd, "served")


def test_recovery_during_the_evaluation(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    etcd, quorate, _ = migration.machine(0)
    migration.start_etcd()
    put(etcd, "loaded")
    migration.evaluate()

    recover(migration, quorate, "--keep", snapshot(migration))

    assert "canceling-a-live-migration" in wait_for_problem(migration, "migration_skipped")["advice"]
    assert "canceling-a-live-migration" in migration.migrate("finish", "--yes", "--keep", "quorate", code=1).text
    put(etcd, "writable")


@pytest.mark.parametrize("stage", ["prepared", "rollback", "forced-rollback"])
def test_clients_stay_with_etcd_if_it_is_the_source(single: Migration, stage: str) -> None:
    quorate = single.quorate.listed[0]
    if stage != "prepared":
        single.cutover()
    # The recovered data does not show which cluster was the source last.
    saved = snapshot(single)
    if stage == "rollback":
        single.rollback()
    elif stage == "forced-rollback":
        single.force_rollback("--yes")

    recover(single, quorate, "--keep", saved)

    assert_clients_stay_with_etcd(single)


@pytest.mark.parametrize("operation", ["cutover", "rollback"])
def test_paused_clients_return_to_the_source(single: Migration, operation: str) -> None:
    etcd, quorate, proxy = single.machine(0)
    put(etcd, "acknowledged")
    single.wait_until_verified()
    saved = snapshot(single)
    single.wait("a crash while the clients are paused", lambda: crash_during(single, operation))

    recover(single, quorate, "--keep", saved)
    single.start(quorate)
    single.start(proxy)

    if operation == "cutover":
        assert_clients_stay_with_etcd(single)
    else:
        wait_for_recovered_cluster(single)
    assert has_key(etcd, "acknowledged")


def crash_during(migration: Migration, operation: str) -> bool:
    """Kills Quorate and the proxy. If the pause was already over, it restarts them and returns false."""
    _, quorate, proxy = migration.machine(0)
    migration.wait_for_success("migrate", "rollback" if operation == "cutover" else "cutover")
    migration.wait_until_ready()
    pauses = proxy.log().count("pausing clients")
    command = migration.spawn("migrate", operation, *migration.client_flags())
    migration.wait("the pause", lambda: proxy.log().count("pausing clients") > pauses, every=0.0005)
    for node in (quorate, proxy, command):
        node.kill()
    if route(migration) == "none":
        return True
    migration.start(quorate)
    migration.start(proxy)
    return False


def test_drill_at_an_endpoint_attracts_no_clients(triple: Migration, new_migration: Callable[..., Migration]) -> None:
    drill = new_migration()
    copy = drill.quorate.listed[0]
    etcd, _, proxy = triple.machine(0)
    triple.cutover()
    drill.quorate.start(copy)
    drill.revision(copy)
    recover(drill, copy, "--keep", snapshot(triple))

    proxy.stop()
    triple.start_proxy(proxy, copy)

    wait_for_problem(drill, "migration_skipped", "still has a quorum")
    with pytest.raises(Unanswered):
        put(etcd, "refused")
    proxy.stop()
    triple.start(proxy)
    triple.wait_until_ready()
    triple.rollback()


def test_restored_cluster_is_refused_until_it_is_recovered(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    restore_snapshot(single.quorate, snapshot(single))
    # Without --replicate-from, only the proxy's refusal keeps the status from being healthy.
    single.quorate.start(quorate)

    wait_for_problem(single, "migration_skipped", "quorate recover --keep")
    with pytest.raises(Unanswered):
        put(etcd, "refused")
    assert "refuses this cluster" in single.migrate("finish", "--yes", code=1).text

    recover(single, quorate, "--keep", snapshot(single))
    single.wait("a write through the proxy", lambda: put(etcd, "served"))
    single.wait("a healthy status", lambda: status(single)["state"] == "healthy", every=0.5)
