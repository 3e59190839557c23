"""The kinds of trials. Each begins a cluster, does harm to it, and waits until it is whole again."""

import shutil
import signal
import time
from collections.abc import Callable

import careless
import membership
from launcher import RELAY_PORT, Failure, Node
from steps import (
    RECOVER_LINE,
    WATCH_SECONDS,
    Trial,
    damage_log,
    mark_log,
    recover_from,
    return_volume,
    take_volume,
)


def volumes(trial: Trial) -> None:
    """Each member in turn loses its volume."""
    nodes, ids = trial.begin()
    for turn in range(trial.volumes):
        victim = nodes[turn % len(nodes)]
        victim.destroy()
        began = time.monotonic()
        trial.cluster.start(victim)
        ids = trial.healed(ids, [victim])
        trial.healing_times.append(time.monotonic() - began)
        trial.writer.verify(victim)
        trial.writer.progress(1)


def rolling(trial: Trial) -> None:
    """The next volume is destroyed the moment that /readyz succeeds, as a rolling replacement would do it."""
    nodes, ids = trial.begin()
    victims = [nodes[turn % len(nodes)] for turn in range(trial.volumes)]
    for victim in victims:
        victim.destroy()
        trial.cluster.start(victim)
        trial.cluster.wait(f"{victim.name} to be ready", victim.is_ready, every=0.005)
    trial.healed(ids, victims)


def two_lost(trial: Trial) -> None:
    """Two of three volumes are lost. The cluster halts until they are put back."""
    (survivor, *lost), ids = trial.begin()
    # The empty members must not begin a cluster even when nobody can tell them of the old one.
    is_survivor_down = trial.chance.random() < 0.5
    if is_survivor_down:
        survivor.kill()
    for node in lost:
        take_volume(node)
    trial.start(lost, 0.5)
    if is_survivor_down:
        trial.halted(lost)
        trial.cluster.start(survivor)
    trial.cluster.wait("the survivor's advice", lambda: RECOVER_LINE.search(survivor.log()))
    trial.halted(lost)
    for node in lost:
        return_volume(node)
    trial.start(lost, 0.5)
    trial.healed(ids, [])


def two_of_five_lost(trial: Trial) -> None:
    """Two of five volumes are lost at once, which leaves a majority."""
    nodes, ids = trial.begin("abcde")
    for node in nodes[:2]:
        node.destroy()
    trial.start(nodes[:2], 0.5)
    trial.healed(ids, nodes[:2])


def three_lost(trial: Trial) -> None:
    """All volumes are lost. A flag, or one damaged directory, keeps an empty cluster from beginning."""
    nodes, ids = trial.begin()
    mark_log(trial, nodes[0])
    for node in nodes:
        take_volume(node)
    if trial.chance.random() < 0.5:
        for node in nodes:
            node.flags = ["--initial-cluster-state", "existing"]
    else:
        shutil.copytree(nodes[0].folder / "taken", nodes[0].data, dirs_exist_ok=True)
        damage_log(nodes[0])
    trial.start(nodes, 0.5)
    trial.halted(nodes)
    for node in nodes:
        return_volume(node)
    trial.start(nodes, 0.5)
    trial.healed(ids, [])


def start_order(trial: Trial) -> None:
    """Members start in any order: first all empty, and then after a crash of all in which one has lost its volume."""
    nodes = trial.add(trial.chance.choice(["abc", "abc", "abcde"]))
    trial.cluster.write_file(nodes)
    last, *others = trial.chance.sample(nodes, len(nodes))
    trial.start(others, 0.7)
    for node in others:
        trial.waits(node)
    trial.start([last], 1.5)
    ids = trial.cluster.settle()
    trial.writer.progress()
    for node in nodes:
        node.kill()
    victim = trial.chance.choice(nodes)
    victim.destroy()
    trial.start(nodes, 1.5)
    trial.healed(ids, [victim])


def old_copy(trial: Trial) -> None:
    """A member returns with a copy of its volume that lacks writes which it has acknowledged."""
    (victim, bystander, _), ids = trial.begin()
    victim.kill()
    shutil.copytree(victim.data, victim.folder / "taken")
    trial.cluster.start(victim)
    trial.healed(ids, [])
    # With the bystander stopped, only the victim and the third member have the next writes.
    bystander.kill()
    trial.writer.progress(10)
    return_volume(victim)
    # Only a member that remembers more notices an old copy (ADR 0022), so the two must not meet before the third.
    if trial.chance.random() < 0.5:
        trial.cluster.start(victim)
        trial.cluster.wait("the copy to be noticed", lambda: "is a stale copy" in victim.log())
        trial.cluster.start(bystander)
    else:
        trial.cluster.start(bystander)
        trial.writer.verify(bystander)
        trial.cluster.start(victim)
    trial.healed(ids, [victim])
    trial.cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def damaged_log(trial: Trial) -> None:
    """A member's log is damaged beyond repair."""
    (victim, *_), ids = trial.begin()
    mark_log(trial, victim)
    victim.kill()
    damage_log(victim)
    trial.cluster.start(victim)
    trial.healed(ids, [victim])
    trial.cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def crashes(trial: Trial) -> None:
    """A member with an empty or damaged volume is killed again and again while it heals, and so are the others."""
    nodes, ids = trial.begin()
    victim = nodes[0]
    mark_log(trial, victim)
    victim.kill()
    if trial.chance.random() < 0.5:
        victim.destroy()
    else:
        damage_log(victim)
    trial.cluster.start(victim)
    for _ in range(6):
        trial.pause(0.6)
        target = trial.chance.choice([victim, victim, *nodes])
        target.kill()
        trial.cluster.start(target)
    trial.healed(ids, [victim])


def witness_crashes(trial: Trial) -> None:
    """A witness is killed while it joins, when its log has an earlier change of the members and not yet its own."""
    trial.cluster.listed_port = RELAY_PORT
    megabytes, trial.megabytes = max(trial.megabytes, 15), 0
    _, ids = trial.begin(witness="c")
    _, earlier, witness = trial.cluster.listed
    earlier.destroy()
    trial.cluster.start(earlier)
    ids = trial.healed(ids, [earlier])
    trial.writer.fill(megabytes, trial.chance)
    witness.destroy()
    trial.relays.slow = witness
    trial.cluster.start(witness)
    message = "switched to the membership configuration"
    trial.cluster.wait("the witness to know members", lambda: message in witness.log(), every=0.01)
    trial.cluster.pause(0.1)
    witness.kill()
    trial.relays.slow = None
    trial.cluster.start(witness)
    ids = trial.healed(ids, [witness])
    witness.kill()
    trial.cluster.start(witness)
    trial.healed(ids, [])


def same_name(trial: Trial) -> None:
    """A second process has a member's name. It gets the place only when the file lists its address."""
    (original, *others), ids = trial.begin()
    (twin,) = trial.add(original.name)
    trial.cluster.start(twin)
    trial.waits(twin)
    original.destroy()
    trial.pause(WATCH_SECONDS)
    trial.cluster.start(original)
    ids = trial.healed(ids, [original])
    trial.waits(twin)
    trial.cluster.write_file([*others, twin])
    trial.healed(ids, [twin])


def partition(trial: Trial) -> None:
    """While a member heals, it or another is cut off from the rest, or frozen."""
    trial.cluster.listed_port = RELAY_PORT
    nodes, ids = trial.begin()
    victim = nodes[0]
    victim.destroy()
    trial.writer.progress()
    target = trial.chance.choice([trial.cluster.leader(), *nodes])
    trial.cluster.start(victim)
    trial.pause(1)
    if trial.chance.random() < 0.75:
        trial.relays.cut(target)
    else:
        target.send(signal.SIGSTOP)
    trial.cluster.pause(trial.chance.uniform(0.5, 4))
    trial.relays.cut(None)
    target.send(signal.SIGCONT)
    trial.healed(ids, [victim])


def resize(trial: Trial) -> None:
    """The cluster grows from three members to five, shrinks to any three or one of them, and ends with three."""
    nodes, ids = trial.begin()
    added = trial.add("de")
    trial.cluster.write_file(nodes + added)
    trial.start(added, 0.5)
    ids = trial.healed(ids, [])
    trial.writer.progress()
    staying = trial.chance.sample(nodes + added, trial.chance.choice([1, 3]))
    trial.cluster.write_file(staying)
    for node in nodes + added:
        if node not in staying:
            trial.cluster.wait(f"{node.name} to exit", node.has_exited)
    ids = trial.healed(ids, [])
    if len(staying) == 1:
        trial.writer.progress()
        added = trial.add("fg")
        trial.cluster.write_file(staying + added)
        trial.start(added, 0.5)
        trial.healed(ids, [])


def recover(trial: Trial) -> None:
    """A majority of three or five members loses its data, and the line that a survivor logs begins a new cluster."""
    nodes, _ = trial.begin(trial.chance.choice(["abc", "abcde"]))
    survivors, lost = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
    for node in survivors:
        trial.writer.verify(node)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
    trial.start(lost, 0.5)
    trial.halted(lost)

    def last_entry(node: Node) -> tuple[int, int]:
        status = trial.cluster.call(node, "maintenance/status", {})
        return int(status["raftTerm"]), int(status["raftIndex"])

    survivor = max(survivors, key=last_entry)
    recover_from(trial, survivor)
    ids = trial.cluster.settle()
    trial.cluster.wait("a write", lambda: trial.writer.put(survivor, "small/after the recovery", b"new"))
    old, new = trial.writer.revisions.values()
    if new < old + 900_000_000:
        raise Failure(f"the revision has gone from {old} to only {new}")
    # The line stays in the file, and must not work a second time.
    survivor.kill()
    trial.cluster.start(survivor)
    trial.healed(ids, [])


SCENARIOS: dict[str, Callable[[Trial], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        *(volumes, rolling, two_lost, two_of_five_lost, three_lost, start_order, old_copy),
        *(damaged_log, crashes, witness_crashes, same_name, partition, resize, recover),
        *(careless.wrong_port, careless.cut_off_file, careless.empty_and_alone, careless.copies_elsewhere),
        *(careless.all_move, careless.two_put_back, careless.renamed, careless.half_full, careless.last_good_value),
        *(careless.old_majority, careless.survivor_put_back, careless.unmanaged_copies, careless.unmanaged_put_back),
        *(careless.on_anothers_copy, careless.old_majority_without_line, careless.mistyped_update),
        *(careless.deleted_files, careless.wrong_name_or_kind),
        *(membership.leader_moves, membership.leader_moves_log, membership.leader_crashes),
        *(membership.newcomer_freezes, membership.repeated_attempts),
        *(membership.manual_changes, membership.manual_changes_one, membership.rename, membership.rename_one),
    )
}
