"""Tests of interrupted replacements, manual membership changes and renamed members in a managed cluster."""

import signal
import subprocess
from collections.abc import Iterable
from functools import partial

from healing_scenario import FREQUENT_SNAPSHOTS, WATCH_SECONDS, Scenario, wait_for_log
from launcher import CLIENT_PORT, PEER_PORT, RELAY_PORT, Failure, Json, Node

MEGABYTE = 1_000_000
# Well beyond the time after which a leader considers an unreachable member gone.
GONE_SECONDS = 16
NEW_ID_ASSIGNED = "with a new member ID; this member will vote after catching up"


def members(scenario: Scenario, node: Node) -> list[Json]:
    listed: list[Json] = scenario.cluster.call(node, "cluster/member/list", {"linearizable": True})["members"]
    return listed


def begin_replacement(scenario: Scenario, flags: Iterable[str]) -> tuple[Node, list[Node], dict[str, str]]:
    """Wipes a member and restarts it behind a slow link. Returns it, the other members, and the previous ids."""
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
    if attempts != 1:
        raise Failure(f"the replacement used {attempts} ids")


def assert_single_download(scenario: Scenario) -> None:
    if scenario.relays.metered_bytes > 2 * scenario.megabytes * MEGABYTE:
        raise Failure(f"{scenario.relays.metered_bytes} bytes were sent for {scenario.megabytes} MB of data")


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


def leader_moves(scenario: Scenario) -> None:
    """Leadership moves repeatedly while a wiped member fetches a snapshot. It keeps its new id and its progress."""
    replace_while_leader_moves(scenario, FREQUENT_SNAPSHOTS)
    assert_single_download(scenario)


def leader_moves_log(scenario: Scenario) -> None:
    """As leader-moves, with default flags. The member then catches up from the log."""
    # The bytes are not checked, because Raft discards the entries that a former leader still has in flight.
    replace_while_leader_moves(scenario, [])


def leader_crashes(scenario: Scenario) -> None:
    """The leader crashes repeatedly while it sends a snapshot. The new member keeps its id and the records it has."""
    victim, others, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        leader = leader_among(scenario, others, ids)
        leader.kill()
        scenario.cluster.start(leader)
        download(scenario, 2 * MEGABYTE)
        if has_caught_up(scenario, victim):
            break
    assert_single_attempt(scenario, victim, ids)
    assert_single_download(scenario)


def newcomer_freezes(scenario: Scenario) -> None:
    """A wiped member freezes while it fetches a snapshot, and continues under the same id."""
    victim, _, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    victim.send(signal.SIGSTOP)
    scenario.cluster.pause(GONE_SECONDS)
    victim.send(signal.SIGCONT)
    assert_single_attempt(scenario, victim, ids)
    assert_single_download(scenario)


def repeated_attempts(scenario: Scenario) -> None:
    """The directory of a new member is corrupted again and again before it has caught up. `set-aside` stays bounded."""
    victim, _, ids = begin_replacement(scenario, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        victim.kill()
        (victim.data / "PROGRESS").write_text("corrupted")
        scenario.cluster.start(victim)
        wait_for_log(scenario, victim, NEW_ID_ASSIGNED)
        download(scenario, MEGABYTE)
    # Once it has caught up, all old data is deleted in any case.
    scenario.relays.cut(victim)
    scenario.cluster.wait("at most two old directories", lambda: len(list(victim.data.glob("set-aside/*"))) <= 2)
    scenario.relays.metered = None
    scenario.relays.cut(None)
    scenario.wait_until_healed(ids, [victim])


def ctl_member(scenario: Scenario, node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    command = [str(scenario.cluster.binary), "ctl", "--endpoints", node.client_url, "--command-timeout=60s", "member"]
    return subprocess.run(
        [*command, *words], env=scenario.cluster.variables(), check=False, capture_output=True, text=True
    )


def manual_changes(scenario: Scenario, names: str = "abc") -> None:
    """Changes that the cluster would undo are refused with advice. A learner stays until it is removed."""
    nodes, ids = scenario.bootstrap(names)
    node = nodes[0]
    listed = f"{int(ids[nodes[-1].name]):x}"
    unlisted = f"--peer-urls=http://{scenario.cluster.network}.100:{PEER_PORT}"

    def assert_rejected(advice: str, *words: str) -> None:
        before = members(scenario, node)
        result = ctl_member(scenario, node, *words)
        if result.returncode == 0 or advice not in result.stderr or members(scenario, node) != before:
            raise Failure(f"`member {' '.join(words)}` was not refused with {advice!r}: {result}")

    assert_rejected("Add NAME=", "add", "d", unlisted)
    assert_rejected("Change them in the file", "update", listed, unlisted)
    if len(nodes) > 1:
        assert_rejected("delete it from the file", "remove", listed)
    ctl_member(scenario, node, "add", "d", "--learner", unlisted).check_returncode()
    scenario.cluster.pause(WATCH_SECONDS)
    learners = [f"{int(member['ID']):x}" for member in members(scenario, node) if member.get("isLearner")]
    if len(learners) != 1:
        raise Failure("the learner was removed after it had been added")
    assert_rejected("Add NAME=", "promote", learners[0])
    ctl_member(scenario, node, "remove", learners[0]).check_returncode()
    scenario.wait_until_healed(ids, [])


def manual_changes_one(scenario: Scenario) -> None:
    """As manual-changes, with one member."""
    manual_changes(scenario, "a")


def rename(scenario: Scenario, names: str = "abc") -> None:
    """All members get new names in a rolling restart. They keep their ids, and the cluster is healthy."""
    nodes, ids = scenario.bootstrap(names, witness="c")
    for node in nodes:
        node.name = f"new-{node.name}"
    scenario.cluster.write_file(scenario.cluster.listed)
    wait_for_log(scenario, nodes[0], "cause=list_differs")
    if "is still named" not in nodes[0].log():
        raise Failure("health does not say that the members have to be restarted under their new names")
    for node in nodes:
        node.stop()
        scenario.cluster.start(node)
        scenario.cluster.wait(f"{node.name} to be ready", node.is_ready)
    if scenario.cluster.settle() != {f"new-{name}": member for name, member in ids.items()}:
        raise Failure("a renamed member has a new id")
    # Health reports a list that differs only after ten seconds.
    scenario.cluster.pause(10 + WATCH_SECONDS)

    def has_warning() -> bool:
        _, body = scenario.cluster.listed[0].request(CLIENT_PORT, "/health?verbose", None, 30)
        return b"list_differs" in body

    scenario.cluster.wait("health to accept the new names", lambda: not has_warning())


def rename_one(scenario: Scenario) -> None:
    """As rename, with one member."""
    rename(scenario, "a")
