"""Cutovers and rollbacks lose no write, lease, lock or watch event, and no client is reconfigured."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from live_migration import Migration, Security, private
from migration_checks import (
    assert_application_works,
    assert_read_only,
    assert_same_data,
    assert_served_by_etcd,
    assert_served_by_quorate,
    metric,
    users_and_alarms,
    verdict,
)
from migration_clients import writing
from migration_data import add_application_user, grant_leases, has_key, lease_ids
from revision_shapes import write_all_shapes

GO_SOURCES = Path("/usr/share/gocode")


@pytest.mark.quick
def test_cutover_and_rollback_keep_writes_and_users(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    etcd, quorate, _ = migration.machine(0)
    add_application_user(etcd)
    users = users_and_alarms(etcd)

    with writing(migration):
        migration.cutover()
        assert_served_by_quorate(migration)
        assert_application_works(migration, etcd)
        assert users_and_alarms(private(etcd)) == users
        assert "No cutover is needed" in migration.cutover().text

        migration.rollback()
        assert_served_by_etcd(migration)
        assert_application_works(migration, etcd)
        assert_read_only(quorate)
    assert_same_data(migration)


@pytest.fixture
def discovering_client(workdir: Path) -> Path:
    if not (shutil.which("go") and (GO_SOURCES / "src/go.etcd.io/etcd/clientv3").is_dir()):
        pytest.skip("needs Debian's golang-go and golang-etcd-server-dev")
    binary = workdir / "discovering_client"
    variables = os.environ | {"GO111MODULE": "off", "GOPATH": str(GO_SOURCES), "GOFLAGS": ""}
    subprocess.run(["go", "build", "-o", binary, Path(__file__).with_name("discovering_client.go")], env=variables, check=True)
    return binary


def test_root_client_that_discovers_members(
    new_migration: Callable[..., Migration], discovering_client: Path, pytestconfig: pytest.Config, record_property: Callable
) -> None:
    migration = new_migration(3, Security.CERTIFICATES, managed=True)
    migration.start_etcd()
    client = migration.proxies.add("client")
    client.spawn([str(discovering_client), *migration.client_flags(migration.etcd.listed[0])], {})

    def writes() -> list[float]:
        """The seconds that each of the client's writes took, including its retries."""
        assert not client.has_exited()
        return [float(line.split()[1]) for line in client.log().split("\n")[:-1] if line.startswith("wrote ")]

    def wait_for_writes() -> None:
        # The client discovers the members several times meanwhile.
        goal = len(writes()) + 30
        migration.wait("the client's writes", lambda: len(writes()) >= goal)

    wait_for_writes()
    migration.evaluate()
    migration.prepare()
    wait_for_writes()
    first = len(writes())
    with writing(migration, pause=0.2):
        for _ in range(pytestconfig.getoption("--cutovers")):
            migration.cutover()
            assert_served_by_quorate(migration)
            wait_for_writes()
            migration.rollback()
            assert_served_by_etcd(migration)
            wait_for_writes()
    pause = max(writes()[first:])

    client.process.terminate()
    assert client.wait_for_exit() == 0
    assert json.loads(client.log().splitlines()[-1]) == {member.client_url: True for member in migration.etcd.listed}
    assert_same_data(migration)
    record_property("longest write pause", f"{pause:.2f} s")
    if pytestconfig.getoption("--long"):
        assert pause <= 2


def test_all_kinds_of_revisions_are_replicated_both_ways(single: Migration) -> None:
    member = single.etcd.listed[0]
    for lease, move_clients in ((100, single.cutover), (200, single.rollback)):
        write_all_shapes(member, lease)
        move_clients()
        assert_same_data(single)


def test_thousands_of_leases_survive(triple: Migration) -> None:
    member = triple.etcd.listed[0]
    leases = grant_leases(member, 3000)
    with writing(triple):
        for move_clients in (triple.cutover, triple.rollback):
            move_clients()
            assert lease_ids(member) == leases
    assert_same_data(triple)


def test_leases_of_the_replica_outlast_a_quorate_outage(single: Migration) -> None:
    ttl = 8
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    grant_leases(etcd, 1, ttl)
    single.wait("the leased key to be replicated", lambda: has_key(private(etcd), "leased/1"))

    quorate.kill()
    single.etcd.pause(ttl * 1.5)
    assert has_key(private(etcd), "leased/1")

    single.start(quorate)
    single.wait("the source to expire the lease", lambda: not has_key(private(etcd), "leased/1"))
    assert_same_data(single)


def test_rollback_under_more_load_than_etcd_can_follow(single: Migration) -> None:
    etcd, quorate, _ = single.machine(0)
    single.cutover()
    flags = ["--clients", "50", "--rate", "5000", "--duration", "1h", "--val-size", "16", "--prefix", "load/"]

    with writing(single):
        load = single.spawn("bench", "put", *flags, *single.client_flags(etcd))
        single.wait("etcd to fall behind", lambda: metric(quorate, "quorate_follow_lag_revisions") > 5000)
        output = single.rollback()
        assert not load.has_exited()
        load.kill()

    assert "etcd needs about" in output.text
    assert "writes are throttled" in output.text
    assert_served_by_etcd(single)
    assert verdict(quorate)["migration"]["writeLimit"] is None
    assert_same_data(single)


@pytest.mark.parametrize("victim", ["etcd", "quorate"])
def test_rollback_while_a_leader_is_down(triple: Migration, victim: str) -> None:
    triple.cutover()
    members = [private(member) for member in triple.etcd.listed] if victim == "etcd" else triple.quorate.listed
    index = [member.status()["header"]["member_id"] for member in members].index(members[0].status()["leader"])
    others = [member for number, member in enumerate(triple.etcd.listed) if number != index]

    with writing(triple, others):
        getattr(triple, victim).listed[index].kill()
        triple.wait_until_ready()
        triple.rollback()

    assert triple.header(others[0])["cluster_id"] == triple.header(private(others[0]))["cluster_id"]
