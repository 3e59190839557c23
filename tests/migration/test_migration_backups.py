"""A backup of either cluster, taken at any stage, restores to a store that applications can use."""

from collections.abc import Callable

import pytest
from launcher import Node
from live_migration import Migration, Security, private
from migration_checks import assert_application_works, users_and_alarms
from migration_data import add_application_user, all_keys, put, save_snapshot
from operator_tools import restore_snapshot


@pytest.mark.parametrize("security", [Security.PLAIN, Security.PASSWORDS], ids=lambda it: it.value)
def test_snapshots_of_every_stage_are_usable(new_migration: Callable[..., Migration], security: Security) -> None:
    migration = new_migration(security=security)
    spare = new_migration(security=security)
    etcd, quorate, _ = migration.machine(0)
    migration.start_etcd()
    add_application_user(etcd)
    users = users_and_alarms(etcd)

    def check_backup_of(node: Node) -> None:
        snapshot = save_snapshot(migration, node)
        for cluster in (spare.etcd, spare.quorate):
            restore_snapshot(cluster, snapshot)
            cluster.start_all()
            restored = cluster.listed[0]
            restored.token = None
            spare.revision(restored)
            assert all_keys(restored) == all_keys(etcd)
            assert users_and_alarms(restored) == users
            put(restored, "writable")
            if security.has_users:
                assert_application_works(spare, restored)
            cluster.kill_all()

    def finish() -> None:
        migration.cutover()
        migration.finish()

    for stage in (migration.evaluate, migration.prepare, migration.cutover, migration.rollback, finish):
        print(f"stage: {stage.__name__}")
        put(etcd, f"before-{stage.__name__}")
        stage()
        # A backup job that uses etcd's original address gets the source's snapshot.
        check_backup_of(etcd)
        is_cut_over = stage in (migration.cutover, finish)
        check_backup_of(private(etcd) if is_cut_over else quorate)


def test_continuous_backup_of_a_replica_is_usable(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    spare = new_migration()
    etcd, quorate, _ = migration.machine(0)
    restored = spare.quorate.listed[0]
    backup = migration.folder / "backup"
    backup.mkdir()
    quorate.flags += ["--backup-url", str(backup)]
    migration.start_etcd()
    put(etcd, "loaded")

    def is_backed_up() -> bool:
        output = migration.run("backup", "list", backup, "--output", "json", code=None)
        spans = output.json["spans"] if output.stdout else []
        return any(span["last"]["revision"] == migration.revision(etcd) for span in spans)

    for stage in (migration.evaluate, migration.prepare, migration.cutover, migration.rollback):
        stage()
        put(etcd, f"after-{stage.__name__}")
        migration.wait("the backup", is_backed_up, every=0.5)

        members = f"{restored.name}={restored.peer_url}"
        spare.run("backup", "restore", backup, *restored.restore_flags(), "--initial-cluster", members)
        spare.quorate.start(restored)
        spare.revision(restored)
        assert all_keys(restored) == all_keys(etcd)
        put(restored, "writable")
        restored.destroy()
