"""Writes test data to either cluster, and takes and restores snapshots."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from launcher import Json, Node, encode
from live_migration import Migration
from operator_tools import run_command
from session import Session

ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}
KEYS_PER_TRANSACTION = 100


def put(node: Node, key: str, lease: int = 0) -> int:
    """Writes a key whose value is its name, and returns the revision."""
    return int(node.call("kv/put", {"key": encode(key), "value": encode(key), "lease": lease})["header"]["revision"])


def has_key(node: Node, key: str) -> bool:
    return "kvs" in node.call("kv/range", {"key": encode(key)})


def all_keys(node: Node, revision: int = 0) -> list[Json]:
    return list(node.call("kv/range", ALL_KEYS | {"revision": revision}).get("kvs", []))


def lease_ids(node: Node) -> set[int]:
    return {int(lease["ID"]) for lease in node.call("lease/leases", {}).get("leases", [])}


def delete_prefix(node: Node, prefix: str) -> int:
    return int(node.call("kv/deleterange", {"key": encode(prefix), "range_end": encode(f"{prefix}~")})["deleted"])


def write_revisions(migration: Migration, count: int) -> None:
    load = ["--total", str(count), "--clients", "100", "--key-space", "1000", "--prefix", "backlog/"]
    migration.run("bench", "put", *load, *migration.client_flags(*migration.etcd.listed))


def fill(migration: Migration, prefix: str, keys: int) -> None:
    load = ["--key-space", str(keys), "--val-size", "16", "--clients", "4", "--prefix", prefix]
    migration.run("bench", "fill", *load, *migration.client_flags(*migration.etcd.listed))


def grant_leases(member: Node, count: int, ttl: int = 900) -> set[int]:
    """Grants leases that have one key each, and returns their IDs."""
    ids = range(1, count + 1)

    def grant_batch(offset: int) -> None:
        batch = ids[offset : offset + KEYS_PER_TRANSACTION]
        with closing(Session.to(member)) as session:
            for lease in batch:
                session.call("lease/grant", {"ID": lease, "TTL": ttl})
            puts = [{"request_put": {"key": encode(f"leased/{lease}"), "lease": lease}} for lease in batch]
            session.call("kv/txn", {"success": puts})

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(grant_batch, range(0, count, KEYS_PER_TRANSACTION)))
    return set(ids)


def add_application_user(node: Node) -> None:
    """Adds the user "app" with the password "app-password", who may use only the keys under app/."""
    permission = {"permType": "READWRITE", "key": encode("app/"), "range_end": encode("app0")}
    node.call("auth/role/add", {"name": "app"})
    node.call("auth/role/grant", {"name": "app", "perm": permission})
    node.call("auth/user/add", {"name": "app", "password": "app-password"})
    node.call("auth/user/grant", {"user": "app", "role": "app"})


def save_snapshot(migration: Migration, node: Node) -> Path:
    """Runs etcdctl, as an unchanged backup job does."""
    path = migration.folder / "snapshot.db"
    etcdctl = migration.etcd.binary.with_name("etcdctl")
    run_command([str(etcdctl), *migration.client_flags(node), "snapshot", "save", str(path)], migration.etcd.variables())
    return path
