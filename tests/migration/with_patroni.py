"""Migrates Patroni's store from etcd to Quorate and back, while clients write to the database and to the store.

Patroni starts before the migration, logs in as root, and discovers the members. It must never fail over or lose its
leader lease. `tests/e2e/patroni_postgres.sh QUORATE migration [FLAG...]` supplies the first three arguments.
"""

import argparse
import itertools
import json
import os
import shutil
import statistics
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parent.parent / folder) for folder in ("cluster", "e2e")]

from launcher import (
    CLIENT_PORT,
    Failure,
    Json,
    Node,
    Unanswered,
    encode,
    temporary_folder,
)
from live_migration import ROOT_PASSWORD, Migration, Security, private
from patroni_postgres import TTL_SECONDS, Setup, Writer, a_primary_and_its_standby
from writer import BALLAST_BYTES, Write, lost_writes

WRITES_PER_SECOND = 100
LEADER_KEY = "/service/accounts/leader"


class Load:
    """Writes new keys to each of etcd's original addresses at a steady rate."""

    def __init__(self, migration: Migration) -> None:
        self.migration = migration
        self.stopped = threading.Event()
        self.writes: list[Write] = []
        self.threads = [threading.Thread(target=self.write, args=[index]) for index in range(len(migration.etcd.listed))]
        for thread in self.threads:
            thread.start()

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def write(self, index: int) -> None:
        # The copy has its own token.
        member = replace(self.migration.etcd.listed[index])
        started = time.monotonic()
        for number in itertools.count(index, len(self.threads)):
            if self.stopped.wait(started + number / WRITES_PER_SECOND - time.monotonic()):
                return
            key = f"written/{number}"
            try:
                answer = member.call("kv/put", {"key": encode(key), "value": encode(key)})
            except Unanswered:
                continue
            self.writes.append(Write.of(key, key.encode(), member.name, answer))

    def wait_for_writes(self) -> None:
        goal = len(self.writes) + WRITES_PER_SECOND
        self.migration.wait("writes through the proxies", lambda: len(self.writes) >= goal)

    def pause_during(self, operation: Callable[[], object]) -> float:
        """Returns the longest time without an acknowledged write, in seconds."""
        last = len(self.writes) - 1
        operation()
        self.wait_for_writes()
        times = sorted(write.at for write in self.writes[last:])
        return max(after - before for before, after in itertools.pairwise(times))


def start_etcd(migration: Migration, megabytes: int) -> None:
    migration.start_etcd()
    for megabyte in range(megabytes):
        value = encode(os.urandom(BALLAST_BYTES))
        keys = [encode(f"ballast/{megabyte}/{part}") for part in range(1_000_000 // BALLAST_BYTES)]
        puts = [{"request_put": {"key": key, "value": value}} for key in keys]
        migration.etcd.call(migration.etcd.listed[0], "kv/txn", {"success": puts})


def start_databases(migration: Migration, setup: Setup) -> None:
    if migration.security.has_users:
        for database in setup.databases:
            settings = json.loads(database.config.read_text())
            settings["etcd3"] |= {"username": "root", "password": ROOT_PASSWORD}
            database.config.write_text(json.dumps(settings))
    a_primary_and_its_standby(setup)


def leadership(migration: Migration, setup: Setup) -> Json:
    """Returns what must not change while Patroni keeps its leader."""
    primary = setup.primary()
    assert "demot" not in primary.config.with_suffix(".log").read_text().lower(), "Patroni demoted the primary"
    keys = migration.etcd.call(migration.etcd.listed[0], "kv/range", {"key": encode(LEADER_KEY)}).get("kvs")
    assert keys, "the leader key has expired"
    key = {name: keys[0][name] for name in ("value", "lease", "create_revision")}
    return {"primary": primary.name, "timeline": primary.timeline(), **key}


def wait_for_patroni(migration: Migration, setup: Setup, seconds: int) -> None:
    """Waits until each Patroni has reached the store at least this many seconds from now."""
    goal = time.time() + seconds
    migration.wait(
        "Patroni to reach its store",
        lambda: all(database.status().get("dcs_last_seen", 0) >= goal for database in setup.databases),
        every=0.5,
    )


def history(node: Node, first: int, last: int) -> list[Json]:
    """Returns the events of all keys in these revisions. With authentication, the node needs a valid token."""
    events: list[Json] = []
    request = {"create_request": {"key": encode("\0"), "range_end": encode("\0"), "start_revision": first}}
    headers = {"Authorization": node.token} if node.token else {}
    with closing(node.connect(node.client_port, timeout=60)) as connection:
        connection.request("POST", "/v3/watch", json.dumps(request).encode(), headers)
        response = connection.getresponse()
        while not events or int(events[-1]["kv"]["mod_revision"]) < last:
            events += json.loads(response.readline())["result"].get("events", [])
    return [event for event in events if int(event["kv"]["mod_revision"]) <= last]


def verify_stores(migration: Migration, writes: list[Write], first: int) -> None:
    """Compares the two clusters from revision `first` on, independently of the replicator."""
    last = migration.revision(migration.etcd.listed[0])
    migration.wait_until_verified()
    histories = []
    for node in (private(migration.etcd.listed[0]), migration.quorate.listed[0]):
        stored = node.call("kv/range", {"key": encode("written/"), "range_end": encode("written0")})["kvs"]
        if lost := lost_writes(writes, stored):
            raise Failure(f"{node.name} has lost {len(lost)} writes, such as {min(lost.items())}")
        histories.append(history(node, first, last))
    for old, new in itertools.zip_longest(*histories):
        assert old == new, f"the events {old} and {new} differ"


def run(migration: Migration, setup: Setup, options: argparse.Namespace) -> None:
    start_etcd(migration, options.megabytes)
    first = migration.revision(migration.etcd.listed[0]) + 1
    start_databases(migration, setup)
    before = leadership(migration, setup)
    pauses = []
    with Writer([setup.primary()]) as writer, closing(Load(migration)) as load:
        migration.evaluate()
        migration.prepare()
        load.wait_for_writes()
        for number, operation in itertools.product(range(1, options.rounds + 1), (migration.cutover, migration.rollback)):
            pauses.append(load.pause_during(operation))
            print(f"{operation.__name__} {number}: writes paused for {pauses[-1]:.2f} s", flush=True)
            # Each operation renews all leases. Only a longer stay shows that they survive without that.
            wait_for_patroni(migration, setup, TTL_SECONDS if number == options.rounds else 2)
            writer.wait_for(10)
            migration.wait_until_verified()
            now = leadership(migration, setup)
            assert now == before, f"the leader changed from {before} to {now}"
    assert not writer.failures, f"database writes failed: {writer.failures[:3]}"
    setup.keep(writer)
    setup.check_rows(*setup.databases)
    verify_stores(migration, load.writes, first)
    rate = len(load.writes) / (load.writes[-1].at - load.writes[0].at)
    print(f"The database accepted {len(writer.acknowledged)} writes, and the store {len(load.writes)} ({rate:.0f} writes/s).")
    print(f"The median of {len(pauses)} pauses was {statistics.median(pauses):.2f} s, and the maximum {max(pauses):.2f} s.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path, help="the binary to test")
    parser.add_argument("databases", type=Path, help="a directory that the databases' user can write to")
    parser.add_argument("programs", help="the directory of PostgreSQL's binaries")
    parser.add_argument("--etcd", type=Path, default=shutil.which("etcd"), help="the etcd binary (etcd on PATH)")
    parser.add_argument("--rounds", type=int, default=10, metavar="N", help="cutovers, each followed by a rollback (10)")
    parser.add_argument("--megabytes", type=int, default=1000, metavar="N", help="other data in the store (1000)")
    parser.add_argument("--no-auth", action="store_true", help="leave authentication disabled")
    options = parser.parse_args()
    if not options.etcd or options.rounds < 1:
        parser.error("the test needs etcd, and at least one round")
    with temporary_folder("patroni") as folder, ExitStack() as stack:
        security = Security.PLAIN if options.no_auth else Security.PASSWORDS
        migration = Migration(options.quorate.resolve(), options.etcd.resolve(), folder, members=3, security=security)
        stack.callback(migration.close)
        # Patroni has to discover the other two members.
        setup = Setup([f"{migration.etcd.listed[0].host}:{CLIENT_PORT}", None, options.databases, options.programs])
        for database in setup.databases:
            stack.callback(database.stop)
        try:
            run(migration, setup, options)
        except Exception:  # noqa: BLE001 (the logs are about to be removed)
            print(f"FAILED: {traceback.format_exc()}", *(cluster.last_lines() for cluster in migration.clusters), sep="\n")
            for log in sorted(options.databases.glob("*.log")):
                print(*log.read_text().splitlines()[-60:], sep=f"\n    {log.stem}: ")
            print("0 passed, 1 failed")
            return 1
    print("1 passed, 0 failed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
