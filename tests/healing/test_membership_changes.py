"""Interrupted replacements, manual membership changes and renamed members in a managed cluster."""

import signal
import subprocess
from collections.abc import Iterable
from functools import partial

import pytest
from healing_scenario import FREQUENT_SNAPSHOTS, WATCH_SECONDS, Scenario, wait_for_log
from launcher import CLIENT_PORT, PEER_PORT, RELAY_PORT, Cluster, Json, Node
from relays import Relays

MEGABYTE = 1_000_000
# Well beyond the time after which a leader considers an unreachable member gone.
GONE_SECONDS = 16
NEW_ID_ASSIGNED = "with a new member ID; this member will vote after catching up"


def members(scenario: Scenario, node: Node) -> list[Json]:
    listed: list[Json] = scenario.cluster.call(node, "cluster/member/list", {"linearizable": True})["members"]
    return listed


def begin_replacement(scenario: Scenario, flags: Iterable[str]) -> tuple[Node, list[Node], dict[str, str]]:
    """Wipes a member and restarts it behind a slow link. Returns it, the other members, and the previous IDs."""
    scenario.cluster.listed_port = RELAY_PORT
    scenario.megabytes = max(scenario.megabytes, 12)
    (victim, *others), ids = scenario.bootstrap(flags=flags)

    for number in range(200):
        scenario.cluster.wait("a write", partial(scenario.writer.put, others[0], f"small/later {number}", b"later"))
    victim.destroy()
    scenario.relays.metered = victim
    scenario.cluster.start(victim)
    download(scenario, MEGABYTE)
    return victim, others, ids


def download(scenario: Scenario, size: int) -> None:
    """Waits until the new member has received that many more bytes, or is ready."""
    relays = scenario.relays
    node = relays.metered
    assert node

    goal = relays.metered_bytes + size
    scenario.cluster.wait(
        "the download to advance", lambda: relays.metered_bytes >= goal or has_caught_up(scenario, node)
    )


def has_caught_up(scenario: Scenario, node: Node) -> bool:
    other = next(other for other in scenario.cluster.listed if other is not node)
    return "a new member ID" in node.log() and not any(member.get("isLearner") for member in members(scenario, other))


def leader_among(scenario: Scenario, nodes: list[Node], ids: dict[str, str]) -> Node:
    def attempt() -> Node | None:
        return next((node for node in nodes if node.status().get("leader") == ids[node.name]), None)

    return scenario.cluster.wait("a leader", attempt)


def assert_single_attempt(scenario: Scenario, victim: Node, ids: dict[str, str]) -> None:
    scenario.wait_until_healed(ids, [victim])

    attempts = victim.log().count(NEW_ID_ASSIGNED)
    assert attempts == 1, f"the replacement used {attempts} ids"


def assert_single_download(scenario: Scenario) -> None:
    assert scenario.relays.metered_bytes <= 2 * scenario.megabytes * MEGABYTE, (
        f"{scenario.relays.metered_bytes} bytes were sent for {scenario.megabytes} MB of data"
    )


def replace_while_leader_moves(scenario: Scenario, flags: Iterable[str]) -> None:
    victim, others, ids = begin_replacement(scenario, flags)

    def move() -> bool:
        leader = leader_among(scenario, others, ids)
        successor = next(node for node in others if node is not leader)
        leader.call("maintenance/transfer-leadership", {"targetID": ids[successor.name]})
        return True

    for _ in range(5):
        scenario.cluster.wait("a leadership transfer", move)
        download(scenario, 2 * MEGABYTE)
        if has_caught_up(scenario, victim):
            break
    assert_single_attempt(scenario, victim, ids)


def test_snapshot_download_survives_leadership_transfers(scenario: Scenario) -> None:
    """The new member keeps its ID and its download progress."""
    replace_while_leader_moves(scenario, FREQUENT_SNAPSHOTS)
    assert_single_download(scenario)


def test_log_catch_up_survives_leadership_transfers(scenario: Scenario) -> None:
    """With default flags, the new member catches up from the log. It keeps its ID."""
    # The bytes are not checked, because Raft discards the entries that a former leader still has in flight.
    replace_while_leader_moves(scenario, [])


def test_snapshot_download_survives_leader_crashes(scenario: Scenario, cluster: Cluster) -> None:
    """The new member keeps its ID and its download progress."""
    victim, others, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        leader = leader_among(scenario, others, ids)
        leader.kill()
        cluster.start(leader)
        download(scenario, 2 * MEGABYTE)
        if has_caught_up(scenario, victim):
            break
    assert_single_attempt(scenario, victim, ids)
    assert_single_download(scenario)


def test_snapshot_download_survives_frozen_receiver(scenario: Scenario, cluster: Cluster) -> None:
    """The new member keeps its ID and its download progress."""
    victim, _, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    victim.send(signal.SIGSTOP)
    cluster.pause(GONE_SECONDS)
    victim.send(signal.SIGCONT)
    assert_single_attempt(scenario, victim, ids)
    assert_single_download(scenario)


def test_repeated_replacements_keep_set_aside_bounded(scenario: Scenario, cluster: Cluster, relays: Relays) -> None:
    """The new member's directory is corrupted repeatedly before it has caught up."""
    victim, _, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        victim.kill()
        (victim.data / "PROGRESS").write_text("corrupted")
        cluster.start(victim)
        wait_for_log(scenario, victim, NEW_ID_ASSIGNED)
        download(scenario, MEGABYTE)

    # Once it has caught up, all old data is deleted in any case.
    relays.cut(victim)
    cluster.wait("at most two old directories", lambda: len(list(victim.data.glob("set-aside/*"))) <= 2)
    relays.metered = None
    relays.cut(None)
    scenario.wait_until_healed(ids, [victim])


def ctl_member(scenario: Scenario, node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    command = [str(scenario.cluster.binary), "ctl", "--endpoints", node.client_url, "--command-timeout=60s", "member"]
    return subprocess.run(
        [*command, *words], env=scenario.cluster.variables(), check=False, capture_output=True, text=True
    )


@pytest.mark.parametrize("names", ["abc", "a"], ids=["three_members", "one_member"])
def test_manual_changes_against_members_file_are_rejected(scenario: Scenario, cluster: Cluster, names: str) -> None:
    """Changes that the cluster would undo are refused with advice. A learner stays until it is removed."""
    nodes, ids = scenario.bootstrap(names)

    node = nodes[0]
    listed = f"{int(ids[nodes[-1].name]):x}"
    unlisted = f"--peer-urls=http://{cluster.network}.100:{PEER_PORT}"

    def assert_rejected(advice: str, *words: str) -> None:
        before = members(scenario, node)
        result = ctl_member(scenario, node, *words)
        assert result.returncode != 0
        assert advice in result.stderr
        assert members(scenario, node) == before

    assert_rejected("Add NAME=", "add", "d", unlisted)
    assert_rejected("Change them in the file", "update", listed, unlisted)
    if len(nodes) > 1:
        assert_rejected("delete it from the file", "remove", listed)
    ctl_member(scenario, node, "add", "d", "--learner", unlisted).check_returncode()
    cluster.pause(WATCH_SECONDS)
    learners = [f"{int(member['ID']):x}" for member in members(scenario, node) if member.get("isLearner")]
    assert len(learners) == 1, "the learner was removed after it had been added"
    assert_rejected("Add NAME=", "promote", learners[0])
    ctl_member(scenario, node, "remove", learners[0]).check_returncode()
    scenario.wait_until_healed(ids, [])


@pytest.mark.parametrize("names", ["abc", "a"], ids=["three_members", "one_member"])
def test_renamed_members_keep_their_ids(scenario: Scenario, cluster: Cluster, names: str) -> None:
    nodes, ids = scenario.bootstrap(names, witness="c")

    for node in nodes:
        node.name = f"new-{node.name}"
    cluster.write_file(cluster.listed)
    wait_for_log(scenario, nodes[0], "cause=list_differs")
    assert "is still named" in nodes[0].log(), (
        "health does not say that the members have to be restarted under their new names"
    )
    for node in nodes:
        node.stop()
        cluster.start(node)
        cluster.wait(f"{node.name} to be ready", node.is_ready)
    assert cluster.settle() == {f"new-{name}": member for name, member in ids.items()}, "a renamed member has a new id"

    # Health reports a list that differs only after ten seconds.
    cluster.pause(10 + WATCH_SECONDS)

    def has_warning() -> bool:
        _, body = cluster.listed[0].request(CLIENT_PORT, "/health?verbose", None, 30)
        return b"list_differs" in body

    cluster.wait("health to accept the new names", lambda: not has_warning())
