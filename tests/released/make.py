#!/usr/bin/env -S python3 -B
"""Lets a release write the data that data.py checks, and stores it in a new archive."""

import argparse
import json
import random
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import Failure, Json, encode
from nodes import (
    CLIENT_PORTS,
    HOST,
    Client,
    StoredCluster,
    peer_url,
    start_command,
    temporary_cluster,
)
from sqlite_store import write_store

LEASES = [7001, 7002, 7003]
ROLES = {
    "reader": [("READ", "app/", "app0")],
    "writer": [("READWRITE", "app/", "app0"), ("WRITE", "audit", "")],
}
USERS = {"root": ["root"], "alice": ["reader"], "bob": ["reader", "writer"]}
SERVICES = ["orders", "billing", "search", "mail", "images", "accounts", "reports", "sessions", "stock", "prices"]
generator = random.Random(1)


def job(number: int, generation: int) -> str:
    """A value that resembles the others enough for a compression dictionary."""
    variables = [{"name": f"{name.upper()}_SERVICE_ADDRESS", "value": f"{name}.example:8000"} for name in SERVICES]
    conditions = [
        {"type": kind, "status": generator.choice(["True", "False"]), "reason": "ObservedByController"}
        for kind in ("Scheduled", "Initialized", "Ready")
    ]
    identity = {"name": f"job-{number}", "generation": generation, "uid": generator.randbytes(4).hex()}
    return json.dumps({**identity, "env": variables, "conditions": conditions})


def write_history(client: Client) -> int:
    """Writes several versions of many keys, compacts some of them, and returns the revision of the compaction."""
    for generation in range(24):
        for n in range(100):
            client.put(f"objects/{n:03}", job(n, generation))
    # More than one file of the log holds.
    for n in range(1500):
        client.put(f"bulk/{n % 3}", f"{n} " + "B" * 60_000)
    client.call("kv/deleterange", {"key": encode("bulk/"), "range_end": encode("bulk0")})
    for n in range(420):
        client.put(f"app/{n % 60:03}", f"value {n}")
    for n in range(0, 60, 7):
        client.call("kv/deleterange", {"key": encode(f"app/{n:03}")})
    compacted = client.put("compacted/here", "1") - 200
    for n in range(120):
        client.put(f"app/{n % 40:03}", f"after {n}")
    client.call("kv/compaction", {"revision": compacted, "physical": True})
    for generation in range(24, 30):
        for n in range(0, 100, 2):
            client.put(f"objects/{n:03}", job(n, generation))
    return compacted


def put_together(client: Client, *keys: str) -> int:
    puts = [{"requestPut": {"key": encode(key), "value": encode(key)}} for key in keys]
    return int(client.call("kv/txn", {"success": puts})["header"]["revision"])


def write_special_cases(client: Client) -> None:
    client.put("random", generator.randbytes(5000))
    client.put("empty", "")
    client.put("binary/\u00e4\u4e2d", bytes(range(256)))
    client.put("large", "L" * 100_000)
    client.put(b"\x00\xff\xfe raw key", "raw")
    put_together(client, "txn/1", "txn/2")
    for lease in LEASES:
        client.call("lease/grant", {"ID": lease, "TTL": 900_000_000})
    # The last lease has no keys.
    for n in range(9):
        client.put(f"lease/{n}", f"held {n}", LEASES[n % 2])


def replace_member(cluster: StoredCluster, client: Client) -> str:
    """Replaces c with d, which receives a snapshot. Returns the command that starts d."""
    cluster.node("c").kill()
    endpoint = f"{HOST}:{CLIENT_PORTS['a']}"
    flags = f"--endpoints {endpoint} --dead c --force --name d --peer-url {peer_url('d')}"
    replacement = cluster.spawn("replace", f"quorate member replace {flags}")
    cluster.wait("d to be added", lambda: peer_url("d") in str(client.call("cluster/member/list", {})))
    command = start_command("d", ["a", "b", "c", "d"]) + " --initial-cluster-state existing"
    cluster.serve("d", command)
    if replacement.wait_for_exit() != 0:
        raise Failure(replacement.log())
    return command


def enable_authentication(client: Client) -> None:
    for role, permissions in ROLES.items():
        client.call("auth/role/add", {"name": role})
        for kind, key, end in permissions:
            permission = {"permType": kind, "key": encode(key), "range_end": encode(end)}
            client.call("auth/role/grant", {"name": role, "perm": permission})
    for user, roles in USERS.items():
        client.call("auth/user/add", {"name": user, "password": f"{user}-password"})
        for role in roles:
            client.call("auth/user/grant", {"user": user, "role": role})
    client.call("auth/enable", {})


def write_data(cluster: StoredCluster) -> Json:
    """Leaves the directories a, b and d and the file backup.db, and returns what they must contain."""
    commands = {name: start_command(name, ["a", "b", "c"]) for name in "abc"}
    for name, command in commands.items():
        cluster.serve(name, command)
    client = Client(cluster, "a")
    compacted = write_history(client)
    write_special_cases(client)
    del commands["c"]
    commands["d"] = replace_member(cluster, client)
    enable_authentication(client)

    root = Client(cluster, "a", "root")
    watch_from = root.put("watched/0", "0") + 1
    for n in range(1, 41):
        root.put(f"watched/{n % 8}", str(n))
    root.call("kv/deleterange", {"key": encode("watched/3")})
    backup_revision = put_together(root, "watched/a", "watched/b")
    cluster.run(f"quorate snapshot save backup.db --endpoints {HOST}:{CLIENT_PORTS['a']} --user root:root-password")
    revision = max(root.put(f"last/{n}", f"after the backup {n}") for n in range(25))

    expected: Json = {
        "start": commands,
        "revision": revision,
        "compacted": compacted,
        "watch_from": watch_from,
        "backup_revision": backup_revision,
    }
    old = [compacted, compacted + 100, compacted + 200, compacted + 260, backup_revision]
    expected |= root.contents({**expected, "old": old, "leases": LEASES, "users": USERS, "roles": ROLES})
    cluster.node("a").stop()
    cluster.node("b").kill()
    cluster.node("d").kill()
    return expected


def store(folder: Path, archive: Path) -> None:
    """Files of the same name are nearly equal, so they follow each other, within the reach of xz's dictionary."""
    roots = [folder / name for name in ("a", "b", "d", "managed", "quorate-notes") if (folder / name).exists()]
    paths = [path for root in roots for path in (root, *root.rglob("*"))]
    paths.sort(key=lambda path: (path.is_file(), path.name if path.is_file() else "", path))
    names = [str(path.relative_to(folder)) for path in paths]
    xz = "xz -T1 --lzma2=preset=6,dict=96MiB,mf=hc4,nice=273,depth=24"
    flags = ["--sparse", "--no-recursion", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "-I", xz]
    subprocess.run(["tar", *flags, "-cf", str(archive), *names, "backup.db", "expected.json"], cwd=folder, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("notes", type=Path, help="the example `notes`, built from the same release")
    parser.add_argument("archive", type=Path, help="such as tests/released/0.2.0.tar.xz")
    arguments = parser.parse_args()
    if arguments.archive.exists():
        sys.exit(f"{arguments.archive} exists, and the data of a release never changes")
    with temporary_cluster(arguments.binary) as cluster:
        (cluster.folder / "expected.json").write_text(json.dumps(write_data(cluster), sort_keys=True))
        write_store(arguments.notes, cluster.folder)
        store(cluster.folder, arguments.archive.resolve())


if __name__ == "__main__":
    main()
