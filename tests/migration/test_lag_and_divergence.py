"""Status, health and metrics report the true lag and any divergence, and an operator can repair a diverged replica."""

import signal

import pytest
from live_migration import Migration, private
from migration_checks import (
    PREFLIGHT_FAILED,
    assert_same_data,
    assert_served_by_quorate,
    metric,
    status,
    verdict,
    wait_for_problem,
)
from migration_clients import writing
from migration_data import has_key, put, save_snapshot, write_revisions
from operator_tools import restore_snapshot

LAG = "quorate_follow_lag_revisions"
FAILING = "quorate_follow_failing"


def reported_lags(migration: Migration) -> list[float | None]:
    quorate = migration.quorate.listed[0]
    return [status(migration)["migration"]["lag_revisions"], verdict(quorate)["migration"]["lagRevisions"], metric(quorate, LAG)]


def test_lag_of_a_stalled_etcd_is_exact(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    single.wait_until_verified()
    etcd.freeze()

    write_revisions(single, 2000)

    assert reported_lags(single) == [2000, 2000, 2000]
    wait_for_problem(single, "migration_stalled")
    assert metric(quorate, FAILING) == 1

    def has_caught_up() -> bool:
        reported = metric(quorate, LAG)
        actual = single.revision(quorate) - single.revision(private(etcd))
        assert reported >= actual
        return reported == 0

    etcd.send(signal.SIGCONT)
    single.wait("etcd to catch up", has_caught_up)
    single.wait("a healthy status", lambda: status(single)["state"] == "healthy", every=0.5)
    assert reported_lags(single) == [0, 0, 0]


def test_lag_behind_an_unreachable_etcd_is_unknown(single: Migration) -> None:
    single.etcd.listed[0].freeze()

    wait_for_problem(single, "migration_stalled")

    # The gauge keeps its last measurement, and the other gauge marks it as outdated.
    assert reported_lags(single) == [None, None, 0]
    assert metric(single.quorate.listed[0], FAILING) == 1


@pytest.mark.parametrize("token", ["etcd-cluster", "another-cluster-id"])
def test_diverged_etcd_is_reported_and_can_be_restored(single: Migration, token: str) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    with writing(single) as clients:
        put(private(etcd), "stray")

        wait_for_problem(single, "migration_diverged", "stray")
        assert status(single)["migration"]["diverged"]
        assert verdict(quorate)["migration"]["diverged"]
        assert metric(quorate, FAILING) == 1
        assert metric(quorate, r'quorate_health_trouble\{.*"migration_diverged".*\}') == 1
        assert quorate.is_ready()
        single.migrate("rollback", code=PREFLIGHT_FAILED)
        assert_served_by_quorate(single)

        restore_snapshot(single.etcd, save_snapshot(single, quorate), "--initial-cluster-token", token)
        single.start(etcd)
        single.wait_until_verified()
        assert not clients.errors
        assert not status(single)["migration"]["diverged"]
        single.rollback()

    assert not has_key(etcd, "stray")
    assert_same_data(single)


def test_source_restored_from_an_older_backup_blocks_the_cutover(single: Migration) -> None:
    etcd = single.etcd.listed[0]
    put(etcd, "kept")
    snapshot = save_snapshot(single, etcd)
    put(etcd, "undone")
    single.wait_until_verified()

    restore_snapshot(single.etcd, snapshot)
    single.start(etcd)

    with writing(single):
        wait_for_problem(single, "migration_diverged")
        single.migrate("cutover", code=PREFLIGHT_FAILED)
    assert not has_key(etcd, "undone")
