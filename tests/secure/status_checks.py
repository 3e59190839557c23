"""Waits for results of `quorate status` and of the health metrics."""

from collections.abc import Sequence
from pathlib import Path

from launcher import Json, Node, Unanswered
from secure_cluster import SecureCluster

HEALTHY = 0
DEGRADED = 3
UNAVAILABLE = 4


def wait_for_status(cluster: SecureCluster, code: int, *flags: str | Path, wrapper: Sequence[str] = ()) -> Json:
    """Waits for an exit code, and returns the status."""

    def attempt() -> Json:
        output = cluster.run("status", *flags, "-w", "json", code=None, wrapper=wrapper)
        if output.code != code:
            raise Unanswered(output.text)
        return output.json

    return cluster.wait(f"exit code {code}", attempt, every=0.3)


def wait_until_healthy(cluster: SecureCluster, node: Node) -> Json:
    return wait_for_status(cluster, HEALTHY, "--data-dir", node.data, wrapper=node.wrapper)


def wait_for_problem(cluster: SecureCluster, node: Node, cause: str) -> Json:
    """Waits until both the metrics and the command report exactly one problem with this cause, and returns it."""

    def attempt() -> Json | None:
        status = wait_for_status(cluster, DEGRADED, "--data-dir", node.data, wrapper=node.wrapper)
        problems: list[Json] = [problem for problem in status["problems"] if problem["cause"] == cause]
        return problems[0] if len(problems) == 1 else None

    cluster.wait(f"{cause} in the metrics", lambda: f'cause="{cause}"}} 1' in node.probe("/metrics")[1], every=0.3)
    return cluster.wait(f"one problem with cause {cause}", attempt, every=0.3)
