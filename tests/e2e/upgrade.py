#!/usr/bin/env python3
"""Changes the members of a cluster under load, one after the other, from one release to another and back.

Clients write through all members all the while. Afterwards each member has every acknowledged write, and their hashes
are equal. With --full-stop, the old release is too old for that. It must be refused, and upgrade with all members down.
"""

import argparse
import signal
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import Cluster, Failure, Node, encode, temporary_folder
from writer import Writer

WRITES_BETWEEN = 300
WRITERS_PER_MEMBER = 2
SNAPSHOT_EVENTS = {"saved": "saved snapshot", "delivered": "sent snapshot"}
REMEDY = "Stop all members and start"


@dataclass
class Upgrade:
    cluster: Cluster
    writer: Writer
    old: Path
    new: Path
    passed: int = 0

    def play(self) -> None:
        self.begin()
        for program in (self.new, self.old):
            self.rejoin(program)
            self.compare()
            self.replace_all(program, signal.SIGTERM)
            self.compare()
        self.replace_all(self.new, signal.SIGKILL)
        self.finish()

    def play_full_stop(self) -> None:
        self.begin()
        node, *others = self.cluster.listed
        print("one member is upgraded too far, refuses its peers, and goes back", flush=True)
        self.stop(node, self.new, signal.SIGTERM)
        self.cluster.start(node)
        self.cluster.wait("the remedy in its log", lambda: REMEDY in node.log())
        self.writer.progress(WRITES_BETWEEN)
        if node.status().get("leader", "0") != "0":
            raise Failure(f"{node.name} follows a leader whose release is too old")
        for other in others:
            self.writer.verify(other)
        self.stop(node, self.old, signal.SIGTERM)
        self.cluster.start(node)
        self.compare()

        print("all members stop, and start with the new release", flush=True)
        for member in self.cluster.listed:
            self.stop(member, self.new, signal.SIGTERM)
        self.cluster.start_all()
        self.writer.progress(WRITES_BETWEEN)
        self.finish()

    def finish(self) -> None:
        self.writer.close()
        self.compare()
        self.cluster.wait("the members' hashes to be equal", self.has_one_hash)
        self.passed += 1

    def begin(self) -> None:
        self.cluster.is_managed = False
        for node in self.cluster.enlist("abc"):
            node.flags = ["--snapshot-count", "200", "--snapshot-catchup-entries", "20"]
        self.cluster.start_all()
        for node in self.cluster.listed:
            self.wait_for_read(node)
        for node in self.cluster.listed * WRITERS_PER_MEMBER:
            self.writer.follow(node)
        self.writer.progress(WRITES_BETWEEN)

    def rejoin(self, program: Path) -> None:
        """Keeps a member away until it needs a snapshot from the others, which run the other release."""
        print(f"one member changes to {program}, and needs a snapshot", flush=True)
        node, *others = self.cluster.listed

        def count(event: str) -> dict[Node, int]:
            return {other: other.log().count(SNAPSHOT_EVENTS[event]) for other in others}

        self.stop(node, program, signal.SIGKILL)
        saved, delivered = count("saved"), count("delivered")
        self.cluster.wait("new snapshots", lambda: all(now >= saved[it] + 2 for it, now in count("saved").items()))
        self.cluster.start(node)
        self.cluster.wait(f"{node.name} to get a snapshot", lambda: count("delivered") != delivered)
        self.wait_for_read(node)

    def replace_all(self, program: Path, how: signal.Signals) -> None:
        print(f"all members change to {program} after {how.name}", flush=True)
        for node in self.cluster.listed:
            self.stop(node, program, how)
            self.cluster.start(node)
            self.wait_for_read(node)
            self.writer.progress(WRITES_BETWEEN)
            self.cluster.check()
            self.passed += 1

    def stop(self, node: Node, successor: Path, how: signal.Signals) -> None:
        """Ends a member, and prepares its next start with that program."""
        node.stop(how)
        self.cluster.binary = successor

    def compare(self) -> None:
        for node in self.cluster.listed:
            self.writer.verify(node)
            self.passed += 1

    def wait_for_read(self, node: Node) -> int:
        """Returns the revision of a linearizable read."""
        return int(self.cluster.call(node, "kv/range", {"key": encode("none")})["header"]["revision"])

    def has_one_hash(self) -> bool:
        request = {"revision": self.wait_for_read(self.cluster.listed[0])}
        return len({node.call("maintenance/hashkv", request)["hash"] for node in self.cluster.listed}) == 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the program of an earlier release")
    parser.add_argument("new", type=Path, help="the program to test")
    parser.add_argument("--full-stop", action="store_true", help="OLD is older than the previous release")
    options = parser.parse_args()
    old, new = options.old.resolve(), options.new.resolve()
    with (
        temporary_folder("upgrade") as folder,
        closing(Cluster(old, folder)) as cluster,
        closing(Writer(cluster, pause=0.002)) as writer,
    ):
        upgrade = Upgrade(cluster, writer, old, new)
        try:
            if options.full_stop:
                upgrade.play_full_stop()
            else:
                upgrade.play()
        except Failure as failure:
            print(f"FAILED {failure}\n{cluster.last_lines()}\n{upgrade.passed} passed, 1 failed")
            return 1
    print(f"{upgrade.passed} passed, 0 failed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
