"""Idle members send few health reports and receipts. Neither release may take that for a failure."""

import json
import re
from collections.abc import Callable

import pytest
from launcher import Cluster, Node

# Pings are four seconds apart, so these take longer than the health timeout and the timeout for a stalled connection.
PINGS_PER_PEER = 4
PEER_FAILURE = re.compile("is unreachable|partition")


def total(node: Node, metric: str) -> float:
    lines = node.probe("/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(metric))


def state(node: Node) -> str:
    return str(json.loads(node.probe("/health?verbose")[1])["verdict"]["state"])


def failures(node: Node) -> tuple[float, int]:
    """The number of lost connections, and of log messages about unreachable or partitioned peers."""
    return total(node, "etcd_network_disconnected_peers"), len(PEER_FAILURE.findall(node.log()))


@pytest.mark.parametrize("leader", ["old", "new"])
def test_idle_members_stay_connected(
    cluster: Cluster, start_mixed: Callable[..., list[Node]], leader: str
) -> None:
    nodes = start_mixed(leader, "old", "new")
    cluster.wait(
        "a healthy cluster", lambda: all(state(node) == "well" for node in nodes)
    )
    before = [failures(node) for node in nodes]

    pings = "etcd_network_peer_round_trip_time_seconds_count"
    goal = total(nodes[1], pings) + 2 * PINGS_PER_PEER
    cluster.wait("an idle period", lambda: total(nodes[1], pings) >= goal, every=1)
    cluster.wait(
        "a healthy cluster", lambda: all(state(node) == "well" for node in nodes)
    )
    assert [failures(node) for node in nodes] == before
