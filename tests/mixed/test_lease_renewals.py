"""Keep-alives skip the log in a mixed cluster too, and a downgrade does not shorten a lease."""

import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from launcher import Cluster, Node

LEASE = {"ID": 7}
TTL_SECONDS = 600


def log_index(cluster: Cluster, node: Node) -> int:
    return int(cluster.call(node, "maintenance/status", {})["raftIndex"])


def wait_for_checkpoints(cluster: Cluster, node: Node, count: int) -> None:
    goal = log_index(cluster, node) + count
    cluster.wait("lease checkpoints", lambda: log_index(cluster, node) >= goal)


def renews_in_memory(cluster: Cluster, node: Node) -> bool:
    before = log_index(cluster, node)
    assert int(cluster.call(node, "lease/keepalive", LEASE)["result"]["TTL"]) == TTL_SECONDS
    return log_index(cluster, node) == before


def test_every_member_renews_in_memory(cluster: Cluster, start_mixed: Callable[..., list[Node]]) -> None:
    leader, follower, old = start_mixed("new", "new", "old")
    cluster.call(leader, "lease/grant", {**LEASE, "TTL": TTL_SECONDS})
    for node in (old, follower, leader):
        cluster.wait("a renewal in memory", partial(renews_in_memory, cluster, node))
        wait_for_checkpoints(cluster, node, 2)


def test_downgraded_member_honors_a_renewal_in_memory(
    cluster: Cluster, start_mixed: Callable[..., list[Node]], binaries: dict[str, Path]
) -> None:
    nodes = start_mixed("new", "new", "new")
    cluster.call(nodes[0], "lease/grant", {**LEASE, "TTL": TTL_SECONDS})

    def renew_late_in_window() -> float | None:
        renews_in_memory(cluster, nodes[0])
        wait_for_checkpoints(cluster, nodes[0], 12)
        sent = time.monotonic()
        return sent if renews_in_memory(cluster, nodes[0]) else None

    renewed_at = cluster.wait("a renewal in memory", renew_late_in_window)
    cluster.kill_all()
    nodes[0].binary = binaries["old"]
    cluster.start_all()
    cluster.settle()

    for node in nodes:
        left = int(cluster.call(node, "lease/timetolive", LEASE)["TTL"])
        # The response is rounded down to whole seconds.
        assert left + 1 >= TTL_SECONDS - (time.monotonic() - renewed_at), node.name
    cluster.wait("a renewal in memory", lambda: renews_in_memory(cluster, nodes[1]))


@pytest.mark.parametrize("frozen_role", ["leader", "follower"])
def test_restarted_member_reports_the_ttl_while_a_peer_is_frozen(
    cluster: Cluster, start_mixed: Callable[..., list[Node]], frozen_role: str
) -> None:
    leader, follower, restarted = start_mixed("new", "new", "new")
    cluster.call(leader, "lease/grant", {**LEASE, "TTL": TTL_SECONDS})
    cluster.wait("a renewal in memory", lambda: renews_in_memory(cluster, leader))
    wait_for_checkpoints(cluster, leader, 5)
    restarted.stop()
    cluster.start(restarted)
    cluster.settle()

    def ttl(node: Node) -> int:
        return int(cluster.call(node, "lease/timetolive", LEASE)["TTL"])

    honored = max(ttl(leader), ttl(follower))
    frozen = leader if frozen_role == "leader" else follower
    frozen.freeze()
    assert 0 < ttl(restarted) <= honored
    frozen.send(signal.SIGCONT)
