"""Tests of interrupted replacements, manual membership changes and renamed members in a managed cluster."""

import signal
import subprocess
from collections.abc import Iterable
from functools import partial

from careless import FREQUENT_SNAPSHOTS, wait_for_log
from launcher import CLIENT_PORT, PEER_PORT, RELAY_PORT, Failure, Json, Node
from steps import WATCH_SECONDS, Trial

MEGABYTE = 1_000_000
# Well beyond the time after which a leader considers an unreachable member gone.
GONE_SECONDS = 16
NEW_ID_ASSIGNED = "with a new member ID; this member will vote after catching up"


def members(trial: Trial, node: Node) -> list[Json]:
    listed: list[Json] = trial.cluster.call(node, "cluster/member/list", {"linearizable": True})["members"]
    return listed


def begin_replacement(trial: Trial, flags: Iterable[str]) -> tuple[Node, list[Node], dict[str, str]]:
    """Wipes a member and restarts it behind a slow link. Returns it, the other members, and the previous ids."""
    trial.cluster.listed_port = RELAY_PORT
    trial.megabytes = max(trial.megabytes, 12)
    (victim, *others), ids = trial.begin(flags=flags)
    for number in range(200):
        trial.cluster.wait("a write", partial(trial.writer.put, others[0], f"small/later {number}", b"later"))
    victim.destroy()
    trial.relays.metered = victim
    trial.cluster.start(victim)
    download(trial, MEGABYTE)
    return victim, others, ids


def download(trial: Trial, size: int) -> None:
    """Waits until the new member has received that many more bytes, or is ready."""
    relays = trial.relays
    node = relays.metered
    assert node
    goal = relays.metered_bytes + size
    trial.cluster.wait("the download to advance", lambda: relays.metered_bytes >= goal or has_caught_up(trial, node))


def has_caught_up(trial: Trial, node: Node) -> bool:
    other = next(other for other in trial.cluster.listed if other is not node)
    return "a new member ID" in node.log() and not any(member.get("isLearner") for member in members(trial, other))


def leader_among(trial: Trial, nodes: list[Node], ids: dict[str, str]) -> Node:
    def attempt() -> Node | None:
        return next((node for node in nodes if node.status().get("leader") == ids[node.name]), None)

    return trial.cluster.wait("a leader", attempt)


def check_single_attempt(trial: Trial, victim: Node, ids: dict[str, str]) -> None:
    trial.healed(ids, [victim])
    attempts = victim.log().count(NEW_ID_ASSIGNED)
    if attempts != 1:
        raise Failure(f"the replacement used {attempts} ids")


def check_single_download(trial: Trial) -> None:
    if trial.relays.metered_bytes > 2 * trial.megabytes * MEGABYTE:
        raise Failure(f"{trial.relays.metered_bytes} bytes were sent for {trial.megabytes} MB of data")


def replace_while_leader_moves(trial: Trial, flags: Iterable[str]) -> None:
    victim, others, ids = begin_replacement(trial, flags)

    def move() -> bool:
        leader = leader_among(trial, others, ids)
        successor = next(node for node in others if node is not leader)
        leader.call("maintenance/transfer-leadership", {"targetID": ids[successor.name]})
        return True

    for _ in range(5):
        trial.cluster.wait("a leadership transfer", move)
        download(trial, 2 * MEGABYTE)
        if has_caught_up(trial, victim):
            break
    check_single_attempt(trial, victim, ids)


def leader_moves(trial: Trial) -> None:
    """Leadership moves repeatedly while a wiped member fetches a snapshot. It keeps its new id and its progress."""
    replace_while_leader_moves(trial, FREQUENT_SNAPSHOTS)
    check_single_download(trial)


def leader_moves_log(trial: Trial) -> None:
    """As leader-moves, with default flags. The member then catches up from the log."""
    # The bytes are not checked, because Raft discards the entries that a former leader still has in flight.
    replace_while_leader_moves(trial, [])


def leader_crashes(trial: Trial) -> None:
    """The leader crashes repeatedly while it sends a snapshot. The new member keeps its id and the records it has."""
    victim, others, ids = begin_replacement(trial, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        leader = leader_among(trial, others, ids)
        leader.kill()
        trial.cluster.start(leader)
        download(trial, 2 * MEGABYTE)
        if has_caught_up(trial, victim):
            break
    check_single_attempt(trial, victim, ids)
    check_single_download(trial)


def newcomer_freezes(trial: Trial) -> None:
    """A wiped member freezes while it fetches a snapshot, and continues under the same id."""
    victim, _, ids = begin_replacement(trial, FREQUENT_SNAPSHOTS)
    victim.send(signal.SIGSTOP)
    trial.cluster.pause(GONE_SECONDS)
    victim.send(signal.SIGCONT)
    check_single_attempt(trial, victim, ids)
    check_single_download(trial)


def repeated_attempts(trial: Trial) -> None:
    """The directory of a new member is corrupted again and again before it has caught up. `set-aside` stays bounded."""
    victim, _, ids = begin_replacement(trial, FREQUENT_SNAPSHOTS)
    for _ in range(4):
        victim.kill()
        (victim.data / "PROGRESS").write_text("corrupted")
        trial.cluster.start(victim)
        wait_for_log(trial, victim, NEW_ID_ASSIGNED)
        download(trial, MEGABYTE)
    # Once it has caught up, all old data is deleted in any case.
    trial.relays.cut(victim)
    trial.cluster.wait("at most two old directories", lambda: len(list(victim.data.glob("set-aside/*"))) <= 2)
    trial.relays.metered = None
    trial.relays.cut(None)
    trial.healed(ids, [victim])


def ctl_member(trial: Trial, node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    command = [str(trial.cluster.binary), "ctl", "--endpoints", node.client_url, "--command-timeout=60s", "member"]
    return subprocess.run([*command, *words], env=trial.cluster.variables(), check=False, capture_output=True, text=True)


def manual_changes(trial: Trial, names: str = "abc") -> None:
    """Changes that the cluster would undo are refused with advice. A learner stays until it is removed."""
    nodes, ids = trial.begin(names)
    node = nodes[0]
    listed = f"{int(ids[nodes[-1].name]):x}"
    unlisted = f"--peer-urls=http://{trial.cluster.network}.100:{PEER_PORT}"

    def expect_refusal(advice: str, *words: str) -> None:
        before = members(trial, node)
        result = ctl_member(trial, node, *words)
        if result.returncode == 0 or advice not in result.stderr or members(trial, node) != before:
            raise Failure(f"`member {' '.join(words)}` was not refused with {advice!r}: {result}")

    expect_refusal("Add NAME=", "add", "d", unlisted)
    expect_refusal("Change them in the file", "update", listed, unlisted)
    if len(nodes) > 1:
        expect_refusal("delete it from the file", "remove", listed)
    ctl_member(trial, node, "add", "d", "--learner", unlisted).check_returncode()
    trial.cluster.pause(WATCH_SECONDS)
    learners = [f"{int(member['ID']):x}" for member in members(trial, node) if member.get("isLearner")]
    if len(learners) != 1:
        raise Failure("the learner was removed after it had been added")
    expect_refusal("Add NAME=", "promote", learners[0])
    ctl_member(trial, node, "remove", learners[0]).check_returncode()
    trial.healed(ids, [])


def manual_changes_one(trial: Trial) -> None:
    """As manual-changes, with one member."""
    manual_changes(trial, "a")


def rename(trial: Trial, names: str = "abc") -> None:
    """All members get new names in a rolling restart. They keep their ids, and the cluster is healthy."""
    nodes, ids = trial.begin(names, witness="c")
    for node in nodes:
        node.name = f"new-{node.name}"
    trial.cluster.write_file(trial.cluster.listed)
    wait_for_log(trial, nodes[0], "cause=list_differs")
    if "is still named" not in nodes[0].log():
        raise Failure("health does not say that the members have to be restarted under their new names")
    for node in nodes:
        node.stop()
        trial.cluster.start(node)
        trial.cluster.wait(f"{node.name} to be ready", node.is_ready)
    if trial.cluster.settle() != {f"new-{name}": member for name, member in ids.items()}:
        raise Failure("a renamed member has a new id")
    # Health reports a list that differs only after ten seconds.
    trial.cluster.pause(10 + WATCH_SECONDS)

    def has_warning() -> bool:
        _, body = trial.cluster.listed[0].request(CLIENT_PORT, "/health?verbose", None, 30)
        return b"list_differs" in body

    trial.cluster.wait("health to accept the new names", lambda: not has_warning())


def rename_one(trial: Trial) -> None:
    """As rename, with one member."""
    rename(trial, "a")
