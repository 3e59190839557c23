"""The replicator and the proxy use renewed certificates without a restart."""

from collections.abc import Callable

from live_migration import Migration, Security
from migration_checks import assert_same_data
from migration_data import put
from operator_tools import create_authority, issue_certificate


def test_migration_continues_after_all_certificates_are_replaced(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.MUTUAL_TLS).begin()
    etcd, quorate, proxy = migration.machine(0)
    migration.cutover()

    # With a new CA, neither the previous client certificate nor the previous bundle works any more.
    create_authority(migration.authority)
    issue_certificate(migration.folder / "root", migration.authority)
    issue_certificate(migration.folder / "anonymous", migration.authority, subject="/O=anonymous")
    for node in (etcd, quorate):
        migration.secure(node, [etcd.host, quorate.host])
    etcd.stop()
    migration.start(etcd)
    migration.revision(quorate)
    put(quorate, "key")

    assert_same_data(migration)
    # The proxy renews etcd's leases over its own connection. Its failure would block the next cutover.
    migration.wait_for_log(proxy, "reloaded TLS certificates")
    migration.wait_until_ready()
    migration.rollback()
    migration.cutover()
