"""Linearizable reads and failover in a cluster that runs two releases."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from launcher import Cluster, Node, Unanswered, encode
from writer import Writer

READS_PER_LEADER = 50


class Reader:
    """Reads through one member, and checks each result against the writes that were acknowledged before the read."""

    def __init__(self, node: Node, writer: Writer) -> None:
        self.node = node
        self.writer = writer
        self.checked = 0

    def run(self) -> None:
        try:
            while not self.writer.stopped.is_set():
                with suppress(Unanswered):
                    self.check_newest_write()
                    self.checked += 1
        except Exception as error:
            self.writer.cluster.violations.append(f"the reader at {self.node.name} failed: {error!r}")
            raise

    def check_newest_write(self) -> None:
        # Members apply writes in revision order, so a read that sees the newest write sees all earlier ones.
        with self.writer.lock:
            newest = max(self.writer.acknowledged.values(), key=lambda write: write.revision)
        answer = self.node.call("kv/range", {"key": encode(newest.key)}, timeout=10)
        revisions = [int(pair["mod_revision"]) for pair in answer.get("kvs", [])]
        assert revisions == [newest.revision], f"stale read: {answer} lacks {newest}"

    def progress(self) -> None:
        goal = self.checked + READS_PER_LEADER
        self.writer.cluster.wait(f"reads at {self.node.name}", lambda: self.checked >= goal)


def wait_for_write(writer: Writer, node: Node) -> None:
    """Waits until this member acknowledges another write."""

    def count() -> int:
        with writer.lock:
            return sum(write.through == node.name for write in writer.acknowledged.values())

    before = count()
    writer.cluster.wait(f"a write through {node.name}", lambda: count() > before)


@pytest.mark.parametrize("versions", [("old", "new", "new"), ("new", "old", "old")], ids="-".join)
def test_reads_see_all_acknowledged_writes_across_leadership_transfers(
    cluster: Cluster, writer: Writer, start_mixed: Callable[..., list[Node]], versions: tuple[str, ...]
) -> None:
    nodes = start_mixed(*versions)
    writer.pause = 0.002
    for node in nodes:
        writer.follow(node)
    writer.progress()

    readers = [Reader(node, writer) for node in nodes]
    with ThreadPoolExecutor(len(readers)) as pool:
        try:
            for reader in readers:
                pool.submit(reader.run)
            # This order includes a transfer from every member to every other member.
            for leader in (0, 1, 2, 0, 2, 1, 0):
                cluster.transfer_leadership(nodes[leader])
                for reader in readers:
                    wait_for_write(writer, reader.node)
                    reader.progress()
        finally:
            writer.close()

    for node in nodes:
        writer.verify(node)


@pytest.mark.parametrize("leader_version", ["old", "new"], ids="{}-leader".format)
@pytest.mark.parametrize("upgraded", [0, 1], ids=["new-has-lower-id", "new-has-higher-id"])
def test_old_and_new_survivor_replace_a_killed_leader(
    cluster: Cluster,
    writer: Writer,
    start_mixed: Callable[..., list[Node]],
    binaries: dict[str, Path],
    *,
    leader_version: str,
    upgraded: int,
) -> None:
    # Member IDs decide who campaigns first. They are known only after startup, so one survivor is upgraded afterwards.
    leader, *survivors = start_mixed(leader_version, "old", "old")
    ids = cluster.settle()
    survivors.sort(key=lambda node: int(ids[node.name]))
    survivors[upgraded].stop()
    survivors[upgraded].binary = binaries["new"]
    cluster.start(survivors[upgraded])
    cluster.settle()

    for node in cluster.listed:
        writer.follow(node)
        wait_for_write(writer, node)
    cluster.transfer_leadership(leader)
    leader.kill()

    cluster.leader()
    for node in survivors:
        cluster.wait("a write after the failover", partial(writer.put, node, f"small/after/{node.name}", b"value"))
    for node in survivors:
        writer.verify(node)
