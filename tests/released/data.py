#!/usr/bin/env -S python3 -B
"""Checks that a binary opens the data of earlier releases, finds everything in it, and has nothing to repair.

Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
"""

import argparse
import hashlib
import json
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import Failure, Json, encode
from nodes import (
    ALL_KEYS,
    CLIENT_PORTS,
    HOST,
    Client,
    StoredCluster,
    peer_url,
    start_command,
    temporary_cluster,
)
from paired import end_pairing

results: Counter[str] = Counter()


def check(what: str, expected: object, found: object) -> None:
    results["passed" if found == expected else "failed"] += 1
    if found != expected:
        texts = [json.dumps(value, sort_keys=True) for value in (expected, found)]
        start = max(0, len(os.path.commonprefix(texts)) - 100)
        print(f"FAILED: {what}\n  expected {texts[0][start:][:300]}\n  found    {texts[1][start:][:300]}")


def check_refusal(client: Client, reason: str, method: str, request: Json) -> None:
    status, answer = client.ask(method, request)
    check(f"{client.name} refuses {method}", reason, reason if status != 200 and reason in str(answer) else answer)


def check_node(cluster: StoredCluster, name: str, expected: Json) -> None:
    root = Client(cluster, name, "root")
    for part, found in root.contents(expected).items():
        if part in expected:  # 0.1.0 has no digest of its history.
            check(f"{name}: {part}", expected[part], found)
    check(f"{name}: serializable read", expected["kvs"], root.keys(0, serializable=True))
    check_refusal(root, "compacted", "kv/range", {**ALL_KEYS, "revision": expected["compacted"] - 1})

    key = {"key": encode("app/002")}
    nobody, alice, bob = (Client(cluster, name, user) for user in (None, "alice", "bob"))
    check(f"{name}: alice and bob read app/", [200, 200], [user.ask("kv/range", key)[0] for user in (alice, bob)])
    check_refusal(alice, "permission denied", "kv/range", {"key": encode("last/0")})
    check_refusal(alice, "permission denied", "kv/put", key)
    check_refusal(nobody, "user name is empty", "kv/range", key)
    check_refusal(nobody, "authentication failed", "auth/authenticate", {"name": "bob", "password": "alice-password"})

    # A member repairs what it cannot read, which would hide that it no longer understands a format.
    with root.request("/metrics") as response:
        counters = r"^quorate_segments_(?:damaged|repaired)_records [1-9].*"
        check(f"{name}: no record is damaged", [], re.findall(counters, response.read().decode(), re.MULTILINE))
    # The word boundary excludes the routine "corruption check" messages.
    repairs = r".*(?:corrupt\b|damaged|replaced the unusable snapshot|flipped bit|rebuilt the segment file).*"
    check(f"{name}: the log names no repair", [], re.findall(repairs, cluster.node(name).whole_log()))


def check_cluster(cluster: StoredCluster, expected: Json) -> None:
    """Starts the nodes and checks them. Then writes a key, which the next start must find too, and stops them."""
    for name, command in expected["start"].items():
        cluster.serve(name, command)
    for name in expected["start"]:
        check_node(cluster, name, expected)
    roots = [Client(cluster, name, "root") for name in expected["start"]]
    hashes = [root.call("maintenance/hashkv", {"revision": expected["revision"]})["hash"] for root in roots]
    check("all nodes have the same hash", [hashes[0]] * len(hashes), hashes)

    roots[-1].put(b"\xff new", "written by this binary")
    expected["kvs"] = roots[-1].keys(0)
    for name in expected["start"]:
        cluster.node(name).stop()


def check_backup(cluster: StoredCluster, expected: Json) -> None:
    url = peer_url("restored")
    cluster.run(
        "quorate snapshot restore backup.db --name restored --data-dir restored"
        f" --initial-cluster restored={url} --initial-advertise-peer-urls {url}"
    )
    cluster.serve("restored", start_command("restored", ["restored"]))
    found = Client(cluster, "restored", "root").keys(0)
    check("the keys of the backup", expected["old"][str(expected["backup_revision"])], found)


def check_managed(cluster: StoredCluster) -> None:
    """Checks a managed member whose index has layers, and two revisions of its encrypted continuous backup."""
    expected = json.loads((cluster.folder / "managed/expected.json").read_text())
    url, source = peer_url("a"), "managed/backups --key-file managed/backup.key"
    start = f"quorate start --name m --listen-client-urls http://{HOST}:{CLIENT_PORTS['a']} --listen-peer-urls {url}"
    member = f"--initial-advertise-peer-urls {url} --initial-cluster m={url}"

    def digest(revision: int | str) -> list[int | str]:
        keys = Client(cluster, "a").keys(revision)
        return [len(keys), hashlib.sha256(json.dumps(keys, sort_keys=True).encode()).hexdigest()]

    cluster.serve("a", f"{start} --data-dir managed/m --members-file managed/members")
    check("the keys of the managed member", expected, {revision: digest(revision) for revision in expected})
    cluster.node("a").stop()
    cluster.run(f"quorate backup verify {source} --max-age 36500d")
    for revision, keys in expected.items():
        cluster.run(f"quorate backup restore {source} --revision {revision} --name m --data-dir r{revision} {member}")
        cluster.serve("a", f"{start} --data-dir r{revision} {member}")
        check(f"revision {revision} of the continuous backup", keys, digest(0))
        cluster.node("a").stop()


def check_paired(cluster: StoredCluster) -> None:
    expected = json.loads((cluster.folder / "paired/expected.json").read_text())
    check("the keys of the paired clusters", expected, end_pairing(cluster))


def check_release(binary: Path, archive: Path) -> None:
    with temporary_cluster(binary) as cluster:
        subprocess.run(["tar", "-xJf", archive.resolve()], cwd=cluster.folder, check=True)
        expected = json.loads((cluster.folder / "expected.json").read_text())
        for step, what in ((check_cluster, "first start"), (check_cluster, "second start"), (check_backup, "backup")):
            print(f"{archive.name}: {what}", flush=True)
            step(cluster, expected)
        if (cluster.folder / "managed").exists():
            print(f"{archive.name}: managed member and continuous backup", flush=True)
            check_managed(cluster)
        if (cluster.folder / "paired").exists():
            print(f"{archive.name}: paired clusters", flush=True)
            check_paired(cluster)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("archives", type=Path, nargs="*", help="default: all archives beside this script")
    arguments = parser.parse_args()
    for archive in arguments.archives or sorted(Path(__file__).parent.glob("*.tar.xz")):
        try:
            check_release(arguments.binary, archive)
        except (Failure, OSError, subprocess.SubprocessError) as error:
            results["failed"] += 1
            print(f"FAILED: {error}")
    print(f"{results['passed']} passed, {results['failed']} failed")
    sys.exit(0 if results["passed"] and not results["failed"] else 1)


if __name__ == "__main__":
    main()
