"""Writes through every node of a cluster, watches the cluster id, and checks every acknowledged write."""

import base64
import itertools
import random
import threading
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from launcher import Cluster, Failure, Json, Node, Unanswered, encode

PAUSE_SECONDS = 0.15
BALLAST_BYTES = 100_000


class Write(NamedTuple):
    """An acknowledged put."""

    key: str
    checksum: int
    cluster_id: str
    revision: int
    through: str
    at: float

    @classmethod
    def of(cls, key: str, value: bytes, through: str, answer: Json) -> "Write":
        header = answer["header"]
        return cls(key, zlib.crc32(value), header["cluster_id"], int(header["revision"]), through, time.monotonic())


def lost_writes(writes: Iterable[Write], pairs: Iterable[Json], *, allow_repeats: bool = False) -> dict[Write, str]:
    """The writes that the stored pairs do not have with their values and revisions, each with what is there instead."""
    unseen, changed = {encode(write.key): write for write in writes}, {}
    for pair in pairs:
        if write := unseen.pop(pair["key"], None):
            revision, checksum = int(pair["mod_revision"]), zlib.crc32(base64.b64decode(pair.get("value", "")))
            # If a write is repeated after a timeout, its first attempt can still get a later revision.
            is_repeated = allow_repeats and pair["version"] != "1" and revision > write.revision
            if checksum != write.checksum or (revision != write.revision and not is_repeated):
                changed[write] = f"the revision {revision} and the checksum {checksum}"
    return changed | dict.fromkeys(unseen.values(), "nothing")


class Writer:
    """One thread for each node, so that a node that hangs delays no write through the others."""

    def __init__(self, cluster: Cluster, pause: float = PAUSE_SECONDS) -> None:
        self.cluster = cluster
        self.pause = pause
        self.lock = threading.Lock()
        self.stopped = threading.Event()
        self.threads: list[threading.Thread] = []
        self.acknowledged: dict[str, Write] = {}
        # The ids in the order in which they appeared, each with the highest revision that it has acknowledged.
        self.revisions: dict[str, int] = {}
        # For each cluster that was given up, the last revision that its successor must have.
        self.kept_until: dict[str, int] = {}

    def follow(self, node: Node) -> None:
        self.threads.append(threading.Thread(target=self.write_through, args=(node, len(self.threads))))
        self.threads[-1].start()

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def resume(self, node: Node) -> None:
        """Writes through one node again after `close`."""
        self.stopped.clear()
        self.follow(node)

    def write_through(self, node: Node, thread: int) -> None:
        try:
            for number in itertools.count():
                if self.stopped.wait(self.pause):
                    return
                with suppress(Unanswered):
                    try:
                        self.put(node, f"small/{thread}/{number}", f"value {number} of {thread}".encode(), timeout=10)
                    except Unanswered:
                        # A cluster that takes no writes must not have another id either.
                        self.see(node, node.call("maintenance/status", {}, timeout=10))
        except Exception as error:
            self.cluster.violations.append(f"the writer through {node.name} has failed: {error!r}")
            raise

    def see(self, node: Node, answer: Json) -> None:
        cluster_id: str = answer["header"]["cluster_id"]
        with self.lock:
            self.revisions.setdefault(cluster_id, 0)
            if len(self.revisions) > 1 + len(self.kept_until):
                self.cluster.violations.append(f"{node.name} is in a second cluster: ids {list(self.revisions)}")

    def put(self, node: Node, key: str, value: bytes, timeout: float = 60) -> bool:
        with self.lock:
            before = dict(self.revisions)
        answer = node.call("kv/put", {"key": encode(key), "value": encode(value)}, timeout)
        self.see(node, answer)
        write = Write.of(key, value, node.name, answer)
        if write.revision <= before.get(write.cluster_id, 0):
            self.cluster.violations.append(f"{node.name} has acknowledged {write} after the revisions {before}")
        with self.lock:
            self.acknowledged[key] = write
            self.revisions[write.cluster_id] = max(self.revisions[write.cluster_id], write.revision)
        return True

    def fill(self, megabytes: int, chance: random.Random) -> None:
        """Stores values that cannot be compressed."""
        for number in range(megabytes * 1_000_000 // BALLAST_BYTES):
            put = partial(self.put, self.cluster.listed[0], f"large/{number:06}", chance.randbytes(BALLAST_BYTES))
            self.cluster.wait("a large write", put)

    def progress(self, writes: int = 3) -> None:
        """Waits until that many more writes are acknowledged."""
        goal = len(self.acknowledged) + writes
        self.cluster.wait("writes to succeed", lambda: len(self.acknowledged) >= goal)

    def first_time_after(self, revision: int) -> float | None:
        with self.lock:
            return min((write.at for write in self.acknowledged.values() if write.revision > revision), default=None)

    def allow_recovery(self, survivor: Node) -> None:
        """Allows one more cluster id, and the loss of those writes that the survivor has not applied."""
        header = self.cluster.call(survivor, "maintenance/status", {})["header"]
        self.kept_until[header["cluster_id"]] = int(header["revision"])

    def must_last(self, write: Write) -> bool:
        return write.revision <= self.kept_until.get(write.cluster_id, write.revision)

    def verify(self, node: Node, prefix: str = "small/") -> None:
        """Fails unless the node has every acknowledged write under the prefix, with its value and revision."""
        with self.lock:
            writes = [it for it in self.acknowledged.values() if it.key.startswith(prefix) and self.must_last(it)]
        if lost := lost_writes(writes, self.read(node, prefix), allow_repeats=True):
            write, found = min(lost.items())
            raise Failure(f"{node.name} has lost {len(lost)} acknowledged writes: it has {found} for {write}")
        self.cluster.check()

    def read(self, node: Node, prefix: str) -> Iterator[Json]:
        request = {"key": encode(prefix), "range_end": encode(f"{prefix}~"), "limit": 50 if "large" in prefix else 5000}
        while True:
            answer = self.cluster.call(node, "kv/range", request)
            self.see(node, answer)
            yield from answer.get("kvs", [])
            if not answer.get("more"):
                return
            request["key"] = encode(base64.b64decode(answer["kvs"][-1]["key"]) + b"\0")
