"""Switches under faults, while clients try to write to both clusters directly and through the relay."""

import itertools
import json
import random
import signal
import socket
import threading
import time
from collections import Counter
from contextlib import closing, suppress

from launcher import CLIENT_PORT, RELAY_PORT, Failure, Node, Unanswered, encode
from pairs import OTHER, Pair
from relays import CHUNK_BYTES, copy
from writer import Write, lost_writes

KINDS = "follower", "follower and switch", "switch", "old member", "new member", "old link", "new link", "pause"


class Link:
    """The follower's way to a cluster. While it is cut, it holds all bytes back, and delivers them late."""

    def __init__(self, nodes: list[Node]) -> None:
        self.is_up = threading.Event()
        self.is_up.set()
        self.listeners = [socket.create_server((node.host, RELAY_PORT)) for node in nodes]
        for listener in self.listeners:
            threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def close(self) -> None:
        self.is_up.set()
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self.carry, args=[listener.accept()[0]], daemon=True).start()

    def hold(self) -> None:
        self.is_up.wait()

    def carry(self, near: socket.socket) -> None:
        with suppress(OSError), near, socket.create_connection((near.getsockname()[0], CLIENT_PORT)) as far:
            threading.Thread(target=copy, args=(far, near, self.hold, lambda _: CHUNK_BYTES), daemon=True).start()
            copy(near, far, self.hold, lambda _: CHUNK_BYTES)


class Clients:
    """If both clusters accepted writes, two of them would get one revision, or one would be missing in the end."""

    def __init__(self, pair: Pair) -> None:
        self.pair, self.stopped = pair, threading.Event()
        self.writes: list[Write] = []
        self.lease = pair.old.listed[0].call("lease/grant", {"TTL": 3600})["ID"]
        ways = {"old": pair.old.listed, "new": pair.new.listed, "relay": [pair.relay]}
        self.threads = [threading.Thread(target=self.write, args=way) for way in ways.items()]
        for thread in self.threads:
            thread.start()

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def write(self, way: str, nodes: list[Node]) -> None:
        for number, node in enumerate(itertools.cycle(nodes)):
            if self.stopped.wait(0.03):
                return
            began = time.monotonic()
            key, newest = f"written/{way}/{number}", max((write.revision for write in self.writes[-9:]), default=0)
            with suppress(Unanswered):
                answer = node.call("kv/put", {"key": encode(key), "value": encode(key), "lease": self.lease}, timeout=2)
                self.writes.append(write := Write.of(key, key.encode(), way, answer))
                if write.revision <= newest:
                    self.pair.tools.violations.append(f"{write} was acknowledged after revision {newest}")
                if way == "relay":
                    # A late request of the follower must not bring a deleted key back.
                    node.call("kv/deleterange" if number % 2 else "kv/put", {"key": encode("flicker")}, timeout=2)
                # etcd follows at the rate of one client, so all together must stay below that on a slow machine too.
                self.stopped.wait(min(4 * (time.monotonic() - began), 1))

    def progress(self) -> None:
        start, ways = len(self.writes), {"relay", self.pair.source}
        self.pair.tools.wait("writes", lambda: ways <= {write.through for write in self.writes[start:]})

    def verify(self) -> None:
        writes = list(self.writes)
        self.pair.proven()
        if len({write.revision for write in writes}) < len(writes):
            raise Failure("two acknowledged writes have one revision")
        for side in OTHER:
            for node in self.pair.sides[side].listed:
                if int(node.probe("/metrics")[1].split("\netcd_debugging_mvcc_watcher_total ")[1].split()[0]) > 4:
                    raise Failure(f"the follower leaves watches behind in the {side} cluster")
            stored = json.loads(self.pair.ctl(side, "get", "--prefix", "written/", "-w", "json"))["kvs"]
            if lost := lost_writes(writes, stored):
                raise Failure(f"the {side} cluster has lost {len(lost)} writes, such as {min(lost.items())}")


def switch_under_faults(pair: Pair, chance: random.Random, count: int) -> str:
    pair.start("old")
    with closing(Link(pair.old.listed)) as old, closing(Link(pair.new.listed)) as new:
        pair.port = RELAY_PORT
        pair.begin()
        switcher, outcomes = pair.tools.add("switch"), Counter[str]()
        with closing(Clients(pair)) as clients:
            clients.progress()
            durations = {}
            for target in ("new", "old"):
                began = time.monotonic()
                pair.switch()
                durations[target] = time.monotonic() - began
            for kind in itertools.islice(itertools.cycle(KINDS), count):
                # Each kind meets both directions.
                if chance.random() < 0.3:
                    finish(pair)
                pair.spawn(switcher, pair.words("switch", "--to", OTHER[pair.source]))
                # A cutover from etcd ends with a long wait for the relays' leases. Most faults aim at the steps before it.
                window = durations[OTHER[pair.source]] if chance.random() < 0.25 else durations["old"]
                pair.tools.pause(chance.uniform(0, window))
                harm(pair, kind, {"old": old, "new": new}, switcher, chance)
                code = switcher.wait_for_exit()
                outcomes["switched" if code == 0 else "refused" if code == 1 else "killed"] += 1
                finish(pair)
                clients.progress()
                pair.proven()
            clients.verify()
    return f"{count} faults, {dict(outcomes)}, {len(clients.writes)} acknowledged writes"


def finish(pair: Pair) -> None:
    pair.tools.wait("the switch", lambda: not pair.follower.has_exited() and pair.switch())


def harm(pair: Pair, kind: str, links: dict[str, Link], switcher: Node, chance: random.Random) -> None:
    side, _, part = kind.partition(" ")
    # The longest outlasts the follower's timeouts.
    seconds = chance.choice([0.2, 2, 7])
    if part == "member":
        member = chance.choice(pair.sides[side].listed)
        member.kill()
        pair.tools.pause(min(seconds, 2))
        pair.sides[side].start(member)
    elif part == "link":
        links[side].is_up.clear()
        pair.tools.pause(seconds)
        links[side].is_up.set()
    elif kind == "pause":
        # A second follower may take over, and then the first wakes up in the middle of its work.
        paused, pair.follower = pair.follower, pair.tools.add("follower")
        paused.send(signal.SIGSTOP)
        pair.follow()
        pair.tools.pause(seconds)
        paused.send(signal.SIGCONT)
        pair.tools.pause(1)
        paused.has_exited()
        paused.kill()
    if "switch" in kind:
        switcher.kill()
    if "follower" in kind:
        pair.follower.kill()
        pair.follow()
