"""The replicator and the proxy use renewed certificates without a restart."""

from collections.abc import Callable

from launcher import Node
from live_migration import Migration, Security, private
from migration_checks import assert_same_data
from migration_data import put
from operator_tools import create_authority, issue_certificate

LEASE = 7
# The proxy renews a lease after a tenth of its TTL.
TTL_SECONDS = 100


def test_migration_continues_after_all_certificates_are_replaced(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.MUTUAL_TLS).begin()
    etcd, quorate, proxy = migration.machine(0)
    etcd.call("lease/grant", {"ID": LEASE, "TTL": TTL_SECONDS})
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
    wait_for_renewal(migration, private(etcd))

    # The proxy may have replaced its client for etcd, but keeps the one for Quorate, which must reload the files.
    quorate.stop()
    migration.start(quorate)
    migration.wait_for_log(proxy, "reloaded TLS certificates")
    migration.wait_until_ready()
    migration.rollback()
    migration.cutover()


def wait_for_renewal(migration: Migration, etcd: Node) -> None:
    """Waits until the proxy renews the lease at etcd, for which it needs its own connection."""
    # etcd resets all TTLs when it becomes the leader. Afterwards, only a renewal can increase the remaining TTL.
    migration.revision(etcd)
    remaining = []

    def is_renewed() -> bool:
        remaining.append(int(etcd.call("lease/timetolive", {"ID": LEASE})["TTL"]))
        return remaining[-1] > min(remaining)

    migration.wait("a renewal of etcd's lease", is_renewed)
