"""Steps and assertions shared by the healing scenarios."""

import random
import shutil
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import operator_tools
import pytest
from launcher import RELAY_PORT, Cluster, Node, Unanswered
from relays import Relays
from writer import Writer

# How long a scenario watches for something that must not happen. A slow machine only makes that check weaker.
WATCH_SECONDS = 2.5
FREQUENT_SNAPSHOTS = ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]


@dataclass
class Scenario:
    """A cluster under checked writes, and the steps that healing scenarios apply to it."""

    cluster: Cluster
    writer: Writer
    relays: Relays
    rng: random.Random
    # How much data `bootstrap` writes.
    megabytes: int

    def add(self, names: str) -> list[Node]:
        nodes = [self.cluster.add(name) for name in names]
        for node in nodes:
            self.writer.follow(node)
            if self.cluster.listed_port == RELAY_PORT:
                self.relays.serve(node)
        return nodes

    def start(self, nodes: list[Node], longest_pause: float = 0) -> None:
        for node in self.rng.sample(nodes, len(nodes)):
            self.pause(longest_pause)
            self.cluster.start(node)

    def pause(self, longest: float) -> None:
        self.cluster.pause(self.rng.uniform(0, longest))

    def bootstrap(
        self, names: str = "abc", witness: str = "", flags: Iterable[str] = ()
    ) -> tuple[list[Node], dict[str, str]]:
        """Starts a cluster with data. Returns its nodes in random order, and their IDs."""
        nodes = self.add(names)
        for node in nodes:
            node.is_witness = node.name == witness
            node.flags = list(flags)
        self.cluster.write_file(nodes)
        self.start(nodes)
        self.cluster.settle()
        self.writer.fill(self.megabytes, self.rng)
        self.writer.progress()
        return self.rng.sample(nodes, len(nodes)), self.cluster.settle()

    def wait_until_healed(self, before: dict[str, str], replaced: list[Node]) -> dict[str, str]:
        """Waits until the replaced nodes vote under new IDs. All others must have kept theirs."""
        names = {node.name for node in replaced}
        after = self.cluster.settle(gone=[before[name] for name in names])
        for name in (before.keys() & after.keys()) - names:
            assert after[name] == before[name], f"member {name!r} has intact data but a new ID"
        return after

    def assert_waiting(self, node: Node) -> None:
        """Checks that a node without an assignment is alive and not ready, and serves no clients."""
        self.cluster.wait(f"{node.name} to be alive", lambda: node.probe("/livez")[0] == 200)
        status, reason = self.cluster.wait(f"the readiness of {node.name}", lambda: node.probe("/readyz"))
        assert status == 503, f"{node.name} must wait, but its /readyz answers {status} {reason!r}"
        assert reason.strip(), f"{node.name} must wait, but its /readyz answers {status} {reason!r}"
        try:
            answer = node.status()
        except Unanswered:
            return
        pytest.fail(f"{node.name} must wait, but it serves clients: {answer}")

    def assert_no_quorum(self, empty: list[Node]) -> None:
        """Checks that the empty nodes get no assignment, and that no node takes a write."""
        for node in empty:
            self.assert_waiting(node)
        self.cluster.pause(WATCH_SECONDS)
        for node in empty:
            self.assert_waiting(node)
        for node in self.cluster.listed:
            with suppress(Unanswered):
                self.writer.see(node, node.status())
            try:
                self.writer.put(node, "small/without a majority", b"refused", timeout=0.3)
            except Unanswered:
                continue
            pytest.fail(f"{node.name} has acknowledged a write without a quorum")

    def verify_writes(self) -> None:
        """Checks that writes succeed, and that each member has all that were acknowledged."""
        self.writer.progress()
        self.writer.close()
        for node in self.cluster.listed:
            if not node.is_witness:
                self.writer.verify(node, "small/")
                self.writer.verify(node, "large/")


def recover_from(scenario: Scenario, survivor: Node) -> None:
    """Rebuilds the cluster from the survivor, and waits for the new cluster's first write."""
    scenario.writer.allow_recovery(survivor)
    operator_tools.recover_from(scenario.cluster, survivor)
    scenario.cluster.wait("a new cluster", lambda: len(scenario.writer.revisions) > 1)


def take_volume(node: Node) -> None:
    """Kills the process and leaves an empty directory, but keeps the data for `return_volume`."""
    node.kill()
    node.data.rename(node.folder / "taken")
    node.data.mkdir()


def return_volume(node: Node) -> None:
    node.kill()
    shutil.rmtree(node.data)
    (node.folder / "taken").rename(node.data)


def mark_log(scenario: Scenario, node: Node) -> None:
    """Writes the entry for `corrupt_log` and some more, because corruption at the tail looks like a torn write."""
    for number in range(4):
        key = f"small/mark {number}"
        scenario.cluster.wait("a write", partial(scenario.writer.put, node, key, b"marked"))
        scenario.cluster.wait(f"the log of {node.name} to have a write", partial(find_in_log, node, key))


def corrupt_log(node: Node) -> None:
    """Flips more bits of the marked entry than a member can correct."""
    location = find_in_log(node, "small/mark 0")
    assert location, f"the log of {node.name} has lost the marked entry"
    path, offset = location
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"damaged here")


def find_in_log(node: Node, key: str) -> tuple[Path, int] | None:
    for path in sorted((node.data / "wal").glob("*.wal"), reverse=True):
        # A running member can remove a file.
        with suppress(FileNotFoundError), path.open("rb") as file:
            content = b""
            # A file ends in zeros, which need not be read.
            while (block := file.read(1 << 22)).strip(b"\0"):
                content += block
                if (offset := content.find(key.encode())) >= 0:
                    return path, offset
    return None


def wait_for_log(scenario: Scenario, node: Node, words: str) -> None:
    scenario.cluster.wait(f"the log of {node.name} to say {words!r}", lambda: words in node.log())
