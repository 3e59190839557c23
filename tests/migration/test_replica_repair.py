"""A replica that differs from etcd in its leases, alarms or settings is repaired or reported."""

import signal
from collections.abc import Callable

from live_migration import Migration, Security, private
from migration_checks import assert_same_data, preflight_errors
from migration_data import has_key, put


def test_longer_ttl_in_etcd_blocks_neither_rollback_nor_cutover(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    etcd.call("lease/grant", {"ID": 7, "TTL": 800})
    single.cutover()
    etcd.stop()
    quorate.call("lease/revoke", {"ID": 7})
    quorate.call("lease/grant", {"ID": 7, "TTL": 700})
    put(quorate, "leased", lease=7)
    single.start(etcd)
    single.wait_until_ready()

    single.rollback()

    single.wait("the corrected TTL", lambda: quorate.call("lease/timetolive", {"ID": 7})["grantedTTL"] == "800")
    single.cutover()
    assert has_key(quorate, "leased")


def test_shorter_ttl_in_etcd_fails_the_check_of_a_rollback(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    etcd.call("lease/grant", {"ID": 7, "TTL": 700})
    single.cutover()
    etcd.stop()
    quorate.call("lease/revoke", {"ID": 7})
    quorate.call("lease/grant", {"ID": 7, "TTL": 800})
    single.start(etcd)
    # The replicator may or may not have reported the lease by now, so this waits only for etcd.
    single.revision(private(etcd))

    [error] = preflight_errors(single)

    assert "lease 7 has a TTL of 700s in etcd but 800s in Quorate" in error["problem"]
    quorate.call("lease/revoke", {"ID": 7})
    single.wait_until_ready()
    single.rollback()


def test_ttl_that_changed_unnoticed_fails_the_check_of_a_cutover(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    etcd.call("lease/grant", {"ID": 7, "TTL": 700})
    single.wait("the replicated lease", lambda: quorate.call("lease/leases", {}).get("leases"))
    # Unlike a restart, a pause does not make the replicator compare the leases.
    quorate.freeze()
    etcd.call("lease/revoke", {"ID": 7})
    etcd.call("lease/grant", {"ID": 7, "TTL": 800})
    quorate.send(signal.SIGCONT)

    [error] = preflight_errors(single)

    assert "lease 7 has a TTL of 800s in etcd but 700s in Quorate" in error["problem"]
    etcd.call("lease/revoke", {"ID": 7})
    single.wait_until_ready()
    single.cutover()


def test_no_snapshot_is_downloaded_during_an_alarm(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    alarm = {"memberID": 12345, "alarm": "NOSPACE"}
    quorate.call("maintenance/alarm", alarm | {"action": "ACTIVATE"})
    quorate.kill()
    etcd.call("kv/compaction", {"revision": put(etcd, "added")})

    single.start(quorate)

    single.wait_for_log(quorate, "cannot load a snapshot while the new cluster has an alarm")
    assert "downloading a snapshot" not in quorate.log()
    quorate.call("maintenance/alarm", alarm | {"action": "DEACTIVATE"})
    assert_same_data(single)


def test_member_without_client_certificates_warns(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.MUTUAL_TLS)
    quorate = migration.quorate.listed[0]
    quorate.flags.clear()
    quorate.tls = None

    migration.start_replica(quorate)

    migration.wait_for_log(quorate, "does not require client certificates")
