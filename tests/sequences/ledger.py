"""The writes that clients have seen acknowledged, and the losses that a confirmed plan has announced."""

import base64
import itertools
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from installation import Installation
from launcher import Failure, Node, Unanswered, encode
from session import Session

PAUSE_SECONDS = 0.2
TIMEOUT_SECONDS = 5


@dataclass(frozen=True)
class RestorePoint:
    """A revision, and the writes that it contains."""

    revision: int
    writes: frozenset[int]


class Ledger:
    """Numbers the writes. The server stores a key for each, and the library application adds a power of two."""

    def __init__(self, cluster: Installation) -> None:
        self.cluster = cluster
        self.lock = threading.Lock()
        self.numbers = itertools.count()
        # The ID of the cluster that has acknowledged each write.
        self.acknowledged: dict[int, str] = {}
        # The library's client does not learn that ID, so the number of recoveries stands for it.
        self.rebuilds = 0
        self.revision = 0
        self.settled_revision = 0
        # While this is true, the operator has knowingly caused a split brain.
        self.is_split = False
        self.exemptions: Counter[str] = Counter()

    def write(self, node: Node) -> set[int]:
        """Writes through the member, and returns the write's number.

        It checks the revision, which also reveals a second writable cluster.
        """
        if not self.cluster.layout.is_server:
            # The counter has only 64 bits, so no number is spent on a member that does not serve.
            self.add(node, 0)
            number = next(self.numbers)
            self.add(node, 1 << number)
            self.acknowledged[number] = str(self.rebuilds)
            return {number}

        number, earlier = next(self.numbers), self.revision
        header = node.call("kv/put", {"key": encode(f"write/{number}")}, TIMEOUT_SECONDS)["header"]
        revision = int(header["revision"])
        with self.lock:
            self.acknowledged[number] = header["cluster_id"]
            self.revision = max(self.revision, revision)
            if revision <= earlier and self.is_split:
                self.exemptions["revisions that went back during a split brain"] += 1
            elif revision <= earlier:
                self.cluster.violations.append(
                    f"revision went back: member {node.name} acknowledged revision {revision} after {earlier}"
                )
        return {number}

    def check_settled_revision(self, revision: int) -> None:
        """Checks the revision that `status` reports after a step. The library's client sees no other."""
        if revision < self.settled_revision:
            raise Failure(f"revision went back: status reports revision {revision} after {self.settled_revision}")
        self.settled_revision = revision

    def restore_point(self) -> RestorePoint:
        with self.lock:
            return RestorePoint(self.revision, frozenset(self.acknowledged))

    def read(self, node: Node) -> set[int]:
        if not self.cluster.layout.is_server:
            total = self.add(node, 0)
            return {number for number in range(64) if total >> number & 1}
        answer = node.call("kv/range", {"key": encode("write/"), "range_end": encode("write0")}, TIMEOUT_SECONDS)
        return {int(base64.b64decode(pair["key"]).split(b"/")[1]) for pair in answer.get("kvs", [])}

    def add(self, node: Node, amount: int) -> int:
        output = self.cluster.run("add", str(amount), "--members", f"{node.host}:{node.client_port}", code=None)
        if output.code != 0:
            raise Unanswered(output.text)
        return int(output.stdout)

    @contextmanager
    def load(self) -> Iterator[None]:
        """Keeps writing through all members. The library application has too few numbers for that."""
        stopped = threading.Event()
        written = threading.Event()

        def keep_writing(turn: int) -> None:
            sessions: dict[str, Session] = {}
            while self.cluster.layout.is_server and not stopped.wait(PAUSE_SECONDS):
                turn += 1
                if members := [node for node in self.cluster.listed if not node.is_witness]:
                    node = members[turn % len(members)]
                    session = sessions.setdefault(node.host, Session.to(node))
                    # After a rotation, the client reconnects with its new credentials.
                    if session.tls is not node.tls:
                        session.close()
                        session.tls = node.tls
                    try:
                        self.write(session)
                        written.set()
                    except Unanswered:
                        continue
                    except (KeyError, ValueError) as error:
                        self.cluster.violations.append(f"a write had a malformed response: {error!r}")
            for session in sessions.values():
                session.close()

        # A member that hangs delays only one of the clients.
        clients = [threading.Thread(target=keep_writing, args=(turn,)) for turn in range(2)]
        for client in clients:
            client.start()
        try:
            yield
            # Clients that cannot write to the healed cluster would leave the steps without writes to lose.
            written.clear()
            if self.cluster.layout.is_server:
                self.cluster.wait("a write by a background client", written.is_set)
        finally:
            stopped.set()
            for client in clients:
                client.join()

    def excuse(self, stored: set[int], kept: RestorePoint, replaced_clusters: set[str]) -> None:
        """Forgets the lost writes that the replaced clusters have acknowledged after the restore point."""
        for number, cluster_id in list(self.acknowledged.items()):
            if number not in stored and number not in kept.writes and cluster_id in replaced_clusters:
                del self.acknowledged[number]
                self.exemptions["lost writes that a plan announced"] += 1

    def verify(self, node: Node, stored: set[int]) -> None:
        if lost := self.acknowledged.keys() - stored:
            raise Failure(
                f"acknowledged writes were lost: {node.name} lacks {len(lost)}, starting with number {min(lost)}"
            )
