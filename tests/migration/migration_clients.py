"""Clients that write throughout a migration, and check its two invariants.

1. Clients can write to at most one cluster. Two writable clusters would assign the same revisions, so all
   acknowledged writes must have distinct revisions, in the order in which they were made.
2. No acknowledged write is lost.
"""

import itertools
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from launcher import Failure, Json, Node, Unanswered
from live_migration import Migration
from session import Session
from writer import Write, Writer

SPLIT_BRAIN = "the acknowledged writes do not form a single history"
LOST_WRITES = "acknowledged writes were lost"

# Several groups of clients can write to one migration without sharing keys.
CLIENT_NUMBERS = itertools.count()


class Clients(Writer):
    """Writes new keys through several members. The next wait of the migration reports a violation."""

    def __init__(self, migration: Migration, pause: float) -> None:
        super().__init__(migration.quorate, pause)
        self.migration = migration
        self.by_revision: dict[int, Write] = {}
        self.errors: list[str] = []
        # Set when a connection breaks. If nothing has crashed, this marks the start of a fence.
        self.disconnected = threading.Event()

    def write_through(self, node: Node, thread: int) -> None:
        with closing(Session.to(node)) as session:
            super().write_through(session, next(CLIENT_NUMBERS))

    def see(self, node: Node, answer: Json) -> None:
        with self.lock:
            self.revisions.setdefault(answer["header"]["cluster_id"], 0)

    def put(self, node: Node, key: str, value: bytes, timeout: float = 60) -> bool:
        with self.lock:
            latest = max(self.revisions.values(), default=0)
        try:
            super().put(node, key, value, timeout)
        except Unanswered as error:
            self.errors.append(str(error))
            if isinstance(error.__cause__, OSError):
                self.disconnected.set()
            raise

        with self.lock:
            write = self.acknowledged[key]
            first = self.by_revision.setdefault(write.revision, write)
        if first != write:
            self.cluster.violations.append(f"{SPLIT_BRAIN}: {first} and {write} have the same revision")
        elif write.revision <= latest:
            self.cluster.violations.append(f"{SPLIT_BRAIN}: {write} was sent after revision {latest} was acknowledged")
        return True

    def writes(self) -> list[Write]:
        with self.lock:
            return list(self.acknowledged.values())

    def wait_for_writes(self, members: Iterable[Node]) -> str:
        """Waits until each member has acknowledged a write that was sent after this call. Returns the cluster's ID."""
        names = [member.name for member in members]
        start = len(self.acknowledged)

        def attempt() -> str | None:
            recent = self.writes()[start:]
            # A member's first write may already have been in flight.
            is_done = all(sum(write.through == name for write in recent) >= 2 for name in names)
            return recent[-1].cluster_id if is_done else None

        return self.migration.wait(f"writes through {names}", attempt)

    def check_nothing_is_lost(self, member: Node) -> None:
        self.cluster.check()
        self.migration.revision(member)
        try:
            self.verify(member)
        except Failure as failure:
            if "has lost" in str(failure):
                raise Failure(f"{LOST_WRITES}: {failure}") from None
            raise

    def longest_pause(self, since: float) -> float:
        """The longest time in which any one client had no write acknowledged, in seconds."""
        writes = self.writes()
        pauses: list[float] = []
        for name in {write.through for write in writes}:
            times = [write.at for write in writes if write.through == name and write.at > since]
            pauses += (after - before for before, after in itertools.pairwise([since, *times, time.monotonic()]))
        return max(pauses)


@contextmanager
def writing(migration: Migration, members: list[Node] | None = None, pause: float = 0.05) -> Iterator[Clients]:
    """Writes through etcd's original addresses, or through these members, before, during and after the block."""
    members = members or migration.etcd.listed
    with closing(Clients(migration, pause)) as clients:
        for member in members:
            clients.follow(member)
        clients.wait_for_writes(members)
        yield clients
        clients.wait_for_writes(members)
    for member in members:
        clients.check_nothing_is_lost(member)
