"""After a cutover and after a rollback, every user has exactly the access and the data that the previous source had.

Both clusters are asked at the same address, as a client would ask them. No code of the replicator takes part in that.
"""

import json
import random
from collections.abc import Callable
from contextlib import closing

import pytest
from generated_workload import PASSWORDS, USERS, Workload, access_of
from launcher import Json, Node, encode
from live_migration import Migration
from migration_data import all_keys, lease_ids
from session import Session


def test_generated_state_survives_both_directions(with_passwords: Migration, seed: int) -> None:
    check_both_directions(with_passwords, seed)


@pytest.mark.parametrize("fixed_seed", [pytest.param(101, marks=pytest.mark.quick), 102, 103])
def test_fixed_seed(with_passwords: Migration, fixed_seed: int) -> None:
    check_both_directions(with_passwords, fixed_seed)


def check_both_directions(migration: Migration, seed: int) -> None:
    print(f"seed {seed}; repeat it with -k test_generated_state --seed={seed}")
    workload = Workload(random.Random(seed))
    member = migration.etcd.listed[0]
    migration.start_etcd()
    imports_hashes = not member.status()["version"].startswith("3.4.")

    # Quorate receives the first part in a snapshot, and the second one from a watch.
    workload.run(member, changes_passwords=True)
    migration.evaluate()
    migration.prepare()
    workload.run(member, changes_passwords=True)
    check_move(migration, migration.cutover)

    workload.run(member, changes_passwords=imports_hashes)
    check_move(migration, migration.rollback)
    print("accepted requests:", dict(workload.accepted))


def check_move(migration: Migration, move_clients: Callable[[], object]) -> None:
    member = migration.etcd.listed[0]
    source = migration.header(member)["cluster_id"]
    access, data = access_of_users(member), history_and_leases(member)
    print("permitted reads and writes:", {login: len(keys) for login, keys in access.items() if keys is not None})

    move_clients()

    # etcd hangs on a token that another cluster has issued.
    member.token = None
    assert migration.header(member)["cluster_id"] != source
    assert access_of_users(member) == access
    assert history_and_leases(member) == data


def access_of_users(member: Node) -> dict[tuple[str, str], set[tuple[str, bytes]] | None]:
    return {(user, password): access_of(member, user, password) for user in USERS for password in PASSWORDS}


def history_and_leases(member: Node) -> Json:
    """A digest of the keys at each revision, and the TTL and keys of each lease."""
    with closing(Session.to(member)) as session:
        latest = int(session.call("kv/range", {"key": encode("any")})["header"]["revision"])
        state: Json = {
            f"revision {revision}": hash(json.dumps(all_keys(session, revision), sort_keys=True))
            for revision in range(1, latest + 1)
        }
        for lease in lease_ids(session):
            answer = session.call("lease/timetolive", {"ID": lease, "keys": True})
            state[f"lease {lease}"] = answer["grantedTTL"], sorted(answer.get("keys", []))
        return state
