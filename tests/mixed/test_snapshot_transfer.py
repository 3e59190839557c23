"""Snapshot transfers between members of different releases."""

import random
import re
from collections.abc import Callable

import pytest
from launcher import Cluster, Node
from writer import Writer

FREQUENT_SNAPSHOTS = ["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]
# Enough data for two segment files, and for more answers than a sender keeps in flight.
MEGABYTES = 40
SAVED = re.compile("saved snapshot")
SENT = re.compile("sent snapshot")


@pytest.mark.parametrize(("sender", "receiver"), [("new", "old"), ("old", "new")])
def test_lagging_member_catches_up_from_a_snapshot(
    cluster: Cluster, writer: Writer, start_mixed: Callable[..., list[Node]], sender: str, receiver: str
) -> None:
    *senders, lagging = start_mixed(sender, sender, receiver, flags=FREQUENT_SNAPSHOTS)
    lagging.stop()
    writer.fill(MEGABYTES, random.Random(1))

    # After two more snapshots, the data is no longer in the log.
    goals = {node: len(SAVED.findall(node.log())) + 2 for node in senders}
    writer.pause = 0.002
    writer.follow(senders[0])
    cluster.wait("log compaction", lambda: all(len(SAVED.findall(node.log())) >= goals[node] for node in senders))

    cluster.start(lagging)
    cluster.wait("a snapshot transfer", lambda: any(SENT.search(node.log()) for node in senders))
    writer.close()
    writer.verify(lagging, "large/")
    writer.verify(lagging)
