"""Switches Patroni's store from etcd to Quorate and back, while the database and the store are written to.

Run it by `tests/e2e/patroni_postgres.sh QUORATE follow [FLAG...]`, which gives it the first three arguments.
"""

import argparse
import http.client
import itertools
import json
import os
import shutil
import statistics
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, closing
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
from pairs import OTHER, Pair
from patroni_postgres import TTL_SECONDS, Setup, Writer, a_primary_and_its_standby
from situations import expect
from writer import BALLAST_BYTES, Write, lost_writes

WRITES_PER_SECOND, WRITERS = 100, 4
LEADER_KEY = "/service/accounts/leader"
PASSWORD = "secret"
# The users other than root, each with the prefix that it may read and write.
PREFIXES = {"patroni": "/service/", "writer": "written/"}


class Client:
    """A client of the JSON gateway. If authentication is on, it logs in again whenever its token is refused."""

    def __init__(self, pair: Pair, node: Node, user: str = "root") -> None:
        self.node, self.user = node, user if pair.login else None
        self.headers: dict[str, str] = {}

    def call(self, method: str, body: Json) -> Json:
        return next(self.stream(method, body))

    def stream(self, method: str, body: Json) -> Iterator[Json]:
        if self.user and not self.headers:
            login = self.node.call("auth/authenticate", {"name": self.user, "password": PASSWORD})
            self.headers = {"Authorization": login["token"]}
        try:
            with closing(http.client.HTTPConnection(self.node.host, CLIENT_PORT, timeout=60)) as connection:
                connection.request("POST", f"/v3/{method}", json.dumps(body).encode(), self.headers)
                response = connection.getresponse()
                if response.status != 200:
                    self.headers = {}
                    raise Unanswered(f"{method} is answered with {response.read()!r}")
                while True:
                    yield json.loads(response.readline())
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            raise Unanswered(f"{method} is not answered: {error}") from error


class Load:
    """Writes new keys through the relay at a steady rate."""

    def __init__(self, pair: Pair) -> None:
        self.pair, self.stopped = pair, threading.Event()
        self.writes: list[Write] = []
        self.threads = [threading.Thread(target=self.write, args=[first]) for first in range(WRITERS)]
        for thread in self.threads:
            thread.start()

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def write(self, first: int) -> None:
        client, began = Client(self.pair, self.pair.relay, "writer"), time.monotonic()
        for number in itertools.count(first, WRITERS):
            if self.stopped.wait(began + number / WRITES_PER_SECOND - time.monotonic()):
                return
            key = f"written/{number}"
            try:
                answer = client.call("kv/put", {"key": encode(key), "value": encode(key)})
            except Unanswered:
                continue
            self.writes.append(Write.of(key, key.encode(), "relay", answer))

    def progress(self) -> None:
        goal = len(self.writes) + WRITES_PER_SECOND
        self.pair.tools.wait("writes through the relay", lambda: len(self.writes) >= goal)

    def pause_of_switch(self) -> float:
        """Switches, and returns the most seconds that passed meanwhile without an acknowledged write."""
        last = len(self.writes) - 1
        self.pair.switch()
        self.progress()
        return max(after - before for before, after in itertools.pairwise(sorted(write.at for write in self.writes[last:])))


def start_stores(pair: Pair, options: argparse.Namespace) -> None:
    pair.start("old")
    for megabyte in range(options.megabytes):
        value = encode(os.urandom(BALLAST_BYTES))
        keys = [encode(f"ballast/{megabyte}/{part}") for part in range(1_000_000 // BALLAST_BYTES)]
        pair.old.call(pair.old.listed[0], "kv/txn", {"success": [{"request_put": {"key": key, "value": value}} for key in keys]})
    if options.auth:
        for user in ("root", *PREFIXES):
            pair.ctl("old", "user", "add", f"{user}:{PASSWORD}")
            pair.ctl("old", "role", "add", user)
            pair.ctl("old", "user", "grant-role", user, user)
        for user, prefix in PREFIXES.items():
            pair.ctl("old", "role", "grant-permission", user, "--prefix", "readwrite", prefix)
        pair.ctl("old", "auth", "enable")
        pair.login = ["--user", f"root:{PASSWORD}"]
    pair.begin()


def start_databases(pair: Pair, setup: Setup) -> None:
    for database in setup.databases:
        settings = json.loads(database.config.read_text())
        settings["etcd3"]["use_proxies"] = True
        if pair.login:
            settings["etcd3"] |= {"username": "patroni", "password": PASSWORD}
        database.config.write_text(json.dumps(settings))
    a_primary_and_its_standby(setup)


def leadership(pair: Pair, setup: Setup) -> Json:
    """What must not change while Patroni keeps its leader."""
    primary = setup.primary()
    expect("Patroni never demotes", "demot" not in primary.config.with_suffix(".log").read_text().lower())
    keys = json.loads(pair.ctl(pair.source, "get", LEADER_KEY, "-w", "json")).get("kvs")
    expect("the leader key exists", keys)
    key = {name: keys[0][name] for name in ("value", "lease", "create_revision")}
    return {"primary": primary.name, "timeline": primary.timeline(), **key}


def await_patroni(pair: Pair, setup: Setup, seconds: int) -> None:
    """Waits until each Patroni has seen the store at least so many seconds from now."""
    goal = time.time() + seconds
    pair.tools.wait(
        "Patroni to see its store",
        lambda: all(database.status().get("dcs_last_seen", 0) >= goal for database in setup.databases),
        every=0.5,
    )


def history(client: Client, first: int, last: int) -> list[Json]:
    """The events of all keys in these revisions."""
    events: list[Json] = []
    request = {"key": encode("\0"), "range_end": encode("\0"), "start_revision": first}
    for answer in client.stream("watch", {"create_request": request}):
        events += answer["result"].get("events", [])
        if events and int(events[-1]["kv"]["mod_revision"]) >= last:
            break
    return [event for event in events if int(event["kv"]["mod_revision"]) <= last]


def verify_stores(pair: Pair, writes: list[Write], first: int) -> None:
    """Asks the follower for its proof, and compares the revisions from `first` on without its help."""
    last = pair.proven()["equalRevision"]
    print(pair.succeed(*pair.words("compare")), end="")
    for side in OTHER:
        stored = json.loads(pair.ctl(side, "get", "--prefix", "written/", "-w", "json"))["kvs"]
        if lost := lost_writes(writes, stored):
            raise Failure(f"the {side} cluster has lost {len(lost)} writes, such as {min(lost.items())}")
    histories = [history(Client(pair, cluster.listed[0]), first, last) for cluster in (pair.old, pair.new)]
    for old, new in itertools.zip_longest(*histories):
        expect(f"the events {old} and {new} are equal", old == new)


def trial(pair: Pair, setup: Setup, options: argparse.Namespace) -> None:
    start_stores(pair, options)
    first = pair.revision("old") + 1
    start_databases(pair, setup)
    before, pauses = leadership(pair, setup), []
    with Writer([setup.primary()]) as writer, closing(Load(pair)) as load:
        load.progress()
        for turn, _ in itertools.product(range(options.rounds), OTHER):
            pauses.append(load.pause_of_switch())
            print(f"  round {turn + 1}, to the {pair.source} cluster: a pause of {pauses[-1]:.2f} s", flush=True)
            # A switch renews all leases. Only a longer stay shows that they live on without that.
            await_patroni(pair, setup, TTL_SECONDS if turn == options.rounds - 1 else 2)
            writer.wait_for(10)
            pair.proven()
            now = leadership(pair, setup)
            expect(f"the leader is still {before}, for it is {now}", now == before)
    expect(f"no database write fails: {writer.failures[:3]}", not writer.failures)
    setup.keep(writer)
    setup.check_rows(*setup.databases)
    verify_stores(pair, load.writes, first)
    rate = len(load.writes) / (load.writes[-1].at - load.writes[0].at)
    print(f"The database took {len(writer.acknowledged)} writes, and the store {len(load.writes)}, or {rate:.0f} a second.")
    print(f"The median pause of {len(pauses)} switches was {statistics.median(pauses):.2f} s, and the longest {max(pauses):.2f} s.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path, help="the program to test")
    parser.add_argument("databases", type=Path, help="a folder that the databases' user can write to")
    parser.add_argument("programs", help="the folder of PostgreSQL's programs")
    parser.add_argument("--etcd", type=Path, default=shutil.which("etcd"), help="the old cluster's program (etcd on the path)")
    parser.add_argument("--rounds", type=int, default=20, metavar="N", help="switches to Quorate and back (20)")
    parser.add_argument("--megabytes", type=int, default=1000, metavar="N", help="other data in the store (1000)")
    parser.add_argument("--auth", action="store_true", help="turn authentication on; Patroni does not get the role root")
    options = parser.parse_args()
    if not options.etcd or options.rounds < 1:
        parser.error("the test needs etcd, and at least one round")
    with temporary_folder("patroni") as folder, ExitStack() as stack:
        pair = stack.enter_context(closing(Pair(options.quorate.resolve(), options.etcd.resolve(), folder)))
        setup = Setup([f"{pair.relay.host}:{CLIENT_PORT}", None, options.databases, options.programs])
        for database in setup.databases:
            stack.callback(database.stop)
        try:
            trial(pair, setup, options)
        except Exception:  # noqa: BLE001 (the logs are about to be removed)
            print(f"FAILED: {traceback.format_exc()}{pair.tools.last_lines()}")
            for log in sorted(options.databases.glob("*.log")):
                print(*log.read_text().splitlines()[-60:], sep=f"\n    {log.stem}: ")
            print("0 passed, 1 failed")
            return 1
    print("1 passed, 0 failed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
