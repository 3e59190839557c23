"""The kinds of trials. Each begins a cluster, does harm to it, and waits until it is whole again."""

import shutil
import signal
import time
from collections.abc import Callable

import test_membership_changes
import test_operator_errors
from healing_scenario import (
    RECOVER_LINE,
    WATCH_SECONDS,
    Scenario,
    corrupt_log,
    mark_log,
    recover_from,
    return_volume,
    take_volume,
)
from launcher import RELAY_PORT, Failure, Node


def volumes(scenario: Scenario) -> None:
    """Each member in turn loses its volume."""
    nodes, ids = scenario.bootstrap()
    for turn in range(scenario.volumes):
        victim = nodes[turn % len(nodes)]
        victim.destroy()
        began = time.monotonic()
        scenario.cluster.start(victim)
        ids = scenario.wait_until_healed(ids, [victim])
        scenario.healing_times.append(time.monotonic() - began)
        scenario.writer.verify(victim)
        scenario.writer.progress(1)


def rolling(scenario: Scenario) -> None:
    """The next volume is destroyed the moment that /readyz succeeds, as a rolling replacement would do it."""
    nodes, ids = scenario.bootstrap()
    victims = [nodes[turn % len(nodes)] for turn in range(scenario.volumes)]
    for victim in victims:
        victim.destroy()
        scenario.cluster.start(victim)
        scenario.cluster.wait(f"{victim.name} to be ready", victim.is_ready, every=0.005)
    scenario.wait_until_healed(ids, victims)


def two_lost(scenario: Scenario) -> None:
    """Two of three volumes are lost. The cluster halts until they are put back."""
    (survivor, *lost), ids = scenario.bootstrap()
    # The empty members must not begin a cluster even when nobody can tell them of the old one.
    is_survivor_down = scenario.rng.random() < 0.5
    if is_survivor_down:
        survivor.kill()
    for node in lost:
        take_volume(node)
    scenario.start(lost, 0.5)
    if is_survivor_down:
        scenario.assert_no_quorum(lost)
        scenario.cluster.start(survivor)
    scenario.cluster.wait("the survivor's advice", lambda: RECOVER_LINE.search(survivor.log()))
    scenario.assert_no_quorum(lost)
    for node in lost:
        return_volume(node)
    scenario.start(lost, 0.5)
    scenario.wait_until_healed(ids, [])


def two_of_five_lost(scenario: Scenario) -> None:
    """Two of five volumes are lost at once, which leaves a majority."""
    nodes, ids = scenario.bootstrap("abcde")
    for node in nodes[:2]:
        node.destroy()
    scenario.start(nodes[:2], 0.5)
    scenario.wait_until_healed(ids, nodes[:2])


def three_lost(scenario: Scenario) -> None:
    """All volumes are lost. A flag, or one damaged directory, keeps an empty cluster from beginning."""
    nodes, ids = scenario.bootstrap()
    mark_log(scenario, nodes[0])
    for node in nodes:
        take_volume(node)
    if scenario.rng.random() < 0.5:
        for node in nodes:
            node.flags = ["--initial-cluster-state", "existing"]
    else:
        shutil.copytree(nodes[0].folder / "taken", nodes[0].data, dirs_exist_ok=True)
        corrupt_log(nodes[0])
    scenario.start(nodes, 0.5)
    scenario.assert_no_quorum(nodes)
    for node in nodes:
        return_volume(node)
    scenario.start(nodes, 0.5)
    scenario.wait_until_healed(ids, [])


def start_order(scenario: Scenario) -> None:
    """Members start in any order: first all empty, and then after a crash of all in which one has lost its volume."""
    nodes = scenario.add(scenario.rng.choice(["abc", "abc", "abcde"]))
    scenario.cluster.write_file(nodes)
    last, *others = scenario.rng.sample(nodes, len(nodes))
    scenario.start(others, 0.7)
    for node in others:
        scenario.assert_waiting(node)
    scenario.start([last], 1.5)
    ids = scenario.cluster.settle()
    scenario.writer.progress()
    for node in nodes:
        node.kill()
    victim = scenario.rng.choice(nodes)
    victim.destroy()
    scenario.start(nodes, 1.5)
    scenario.wait_until_healed(ids, [victim])


def old_copy(scenario: Scenario) -> None:
    """A member returns with a copy of its volume that lacks writes which it has acknowledged."""
    (victim, bystander, _), ids = scenario.bootstrap()
    victim.kill()
    shutil.copytree(victim.data, victim.folder / "taken")
    scenario.cluster.start(victim)
    scenario.wait_until_healed(ids, [])
    # With the bystander stopped, only the victim and the third member have the next writes.
    bystander.kill()
    scenario.writer.progress(10)
    return_volume(victim)
    # Only a member that remembers more notices an old copy (ADR 0022), so the two must not meet before the third.
    if scenario.rng.random() < 0.5:
        scenario.cluster.start(victim)
        scenario.cluster.wait("the copy to be noticed", lambda: "is a stale copy" in victim.log())
        scenario.cluster.start(bystander)
    else:
        scenario.cluster.start(bystander)
        scenario.writer.verify(bystander)
        scenario.cluster.start(victim)
    scenario.wait_until_healed(ids, [victim])
    scenario.cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def damaged_log(scenario: Scenario) -> None:
    """A member's log is damaged beyond repair."""
    (victim, *_), ids = scenario.bootstrap()
    mark_log(scenario, victim)
    victim.kill()
    corrupt_log(victim)
    scenario.cluster.start(victim)
    scenario.wait_until_healed(ids, [victim])
    scenario.cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def crashes(scenario: Scenario) -> None:
    """A member with an empty or damaged volume is killed again and again while it heals, and so are the others."""
    nodes, ids = scenario.bootstrap()
    victim = nodes[0]
    mark_log(scenario, victim)
    victim.kill()
    if scenario.rng.random() < 0.5:
        victim.destroy()
    else:
        corrupt_log(victim)
    scenario.cluster.start(victim)
    for _ in range(6):
        scenario.pause(0.6)
        target = scenario.rng.choice([victim, victim, *nodes])
        target.kill()
        scenario.cluster.start(target)
    scenario.wait_until_healed(ids, [victim])


def witness_crashes(scenario: Scenario) -> None:
    """A witness is killed while it joins, when its log has an earlier change of the members and not yet its own."""
    scenario.cluster.listed_port = RELAY_PORT
    megabytes, scenario.megabytes = max(scenario.megabytes, 15), 0
    _, ids = scenario.bootstrap(witness="c")
    _, earlier, witness = scenario.cluster.listed
    earlier.destroy()
    scenario.cluster.start(earlier)
    ids = scenario.wait_until_healed(ids, [earlier])
    scenario.writer.fill(megabytes, scenario.rng)
    witness.destroy()
    scenario.relays.slow = witness
    scenario.cluster.start(witness)
    message = "switched to the membership configuration"
    scenario.cluster.wait("the witness to know members", lambda: message in witness.log(), every=0.01)
    scenario.cluster.pause(0.1)
    witness.kill()
    scenario.relays.slow = None
    scenario.cluster.start(witness)
    ids = scenario.wait_until_healed(ids, [witness])
    witness.kill()
    scenario.cluster.start(witness)
    scenario.wait_until_healed(ids, [])


def same_name(scenario: Scenario) -> None:
    """A second process has a member's name. It gets the place only when the file lists its address."""
    (original, *others), ids = scenario.bootstrap()
    (twin,) = scenario.add(original.name)
    scenario.cluster.start(twin)
    scenario.assert_waiting(twin)
    original.destroy()
    scenario.pause(WATCH_SECONDS)
    scenario.cluster.start(original)
    ids = scenario.wait_until_healed(ids, [original])
    scenario.assert_waiting(twin)
    scenario.cluster.write_file([*others, twin])
    scenario.wait_until_healed(ids, [twin])


def partition(scenario: Scenario) -> None:
    """While a member heals, it or another is cut off from the rest, or frozen."""
    scenario.cluster.listed_port = RELAY_PORT
    nodes, ids = scenario.bootstrap()
    victim = nodes[0]
    victim.destroy()
    scenario.writer.progress()
    target = scenario.rng.choice([scenario.cluster.leader(), *nodes])
    scenario.cluster.start(victim)
    scenario.pause(1)
    if scenario.rng.random() < 0.75:
        scenario.relays.cut(target)
    else:
        target.send(signal.SIGSTOP)
    scenario.cluster.pause(scenario.rng.uniform(0.5, 4))
    scenario.relays.cut(None)
    target.send(signal.SIGCONT)
    scenario.wait_until_healed(ids, [victim])


def resize(scenario: Scenario) -> None:
    """The cluster grows from three members to five, shrinks to any three or one of them, and ends with three."""
    nodes, ids = scenario.bootstrap()
    added = scenario.add("de")
    scenario.cluster.write_file(nodes + added)
    scenario.start(added, 0.5)
    ids = scenario.wait_until_healed(ids, [])
    scenario.writer.progress()
    staying = scenario.rng.sample(nodes + added, scenario.rng.choice([1, 3]))
    scenario.cluster.write_file(staying)
    for node in nodes + added:
        if node not in staying:
            scenario.cluster.wait(f"{node.name} to exit", node.has_exited)
    ids = scenario.wait_until_healed(ids, [])
    if len(staying) == 1:
        scenario.writer.progress()
        added = scenario.add("fg")
        scenario.cluster.write_file(staying + added)
        scenario.start(added, 0.5)
        scenario.wait_until_healed(ids, [])


def recover(scenario: Scenario) -> None:
    """A majority of three or five members loses its data, and the line that a survivor logs begins a new cluster."""
    nodes, _ = scenario.bootstrap(scenario.rng.choice(["abc", "abcde"]))
    survivors, lost = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
    for node in survivors:
        scenario.writer.verify(node)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
    scenario.start(lost, 0.5)
    scenario.assert_no_quorum(lost)

    def last_entry(node: Node) -> tuple[int, int]:
        status = scenario.cluster.call(node, "maintenance/status", {})
        return int(status["raftTerm"]), int(status["raftIndex"])

    survivor = max(survivors, key=last_entry)
    recover_from(scenario, survivor)
    ids = scenario.cluster.settle()
    scenario.cluster.wait("a write", lambda: scenario.writer.put(survivor, "small/after the recovery", b"new"))
    old, new = scenario.writer.revisions.values()
    if new < old + 900_000_000:
        raise Failure(f"the revision has gone from {old} to only {new}")
    # The line stays in the file, and must not work a second time.
    survivor.kill()
    scenario.cluster.start(survivor)
    scenario.wait_until_healed(ids, [])


SCENARIOS: dict[str, Callable[[Scenario], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        *(volumes, rolling, two_lost, two_of_five_lost, three_lost, start_order, old_copy),
        *(damaged_log, crashes, witness_crashes, same_name, partition, resize, recover),
        *(
            test_operator_errors.wrong_port,
            test_operator_errors.cut_off_file,
            test_operator_errors.empty_and_alone,
            test_operator_errors.copies_elsewhere,
        ),
        *(
            test_operator_errors.all_move,
            test_operator_errors.two_put_back,
            test_operator_errors.renamed,
            test_operator_errors.half_full,
            test_operator_errors.last_good_value,
        ),
        *(
            test_operator_errors.old_majority,
            test_operator_errors.survivor_put_back,
            test_operator_errors.unmanaged_copies,
            test_operator_errors.unmanaged_put_back,
        ),
        *(
            test_operator_errors.on_anothers_copy,
            test_operator_errors.old_majority_without_line,
            test_operator_errors.mistyped_update,
        ),
        *(test_operator_errors.deleted_files, test_operator_errors.wrong_name_or_kind),
        *(
            test_membership_changes.leader_moves,
            test_membership_changes.leader_moves_log,
            test_membership_changes.leader_crashes,
        ),
        *(test_membership_changes.newcomer_freezes, test_membership_changes.repeated_attempts),
        *(
            test_membership_changes.manual_changes,
            test_membership_changes.manual_changes_one,
            test_membership_changes.rename,
            test_membership_changes.rename_one,
        ),
    )
}
