"""A replica that differs from etcd in its leases, alarms or settings is repaired or reported."""

from collections.abc import Callable

from live_migration import Migration, Security
from migration_checks import assert_same_data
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
