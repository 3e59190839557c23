"""A managed cluster replaces members whose volumes are lost, stale or corrupt."""

import random
import shutil
import signal
import statistics
import time
from collections.abc import Callable

import pytest
from healing_scenario import (
    WATCH_SECONDS,
    Scenario,
    corrupt_log,
    mark_log,
    recover_from,
    return_volume,
    take_volume,
)
from launcher import RELAY_PORT, Cluster, Node
from relays import Relays
from writer import Writer


def test_member_with_lost_volume_is_replaced(
    scenario: Scenario,
    cluster: Cluster,
    writer: Writer,
    pytestconfig: pytest.Config,
    record_property: Callable[[str, object], None],
) -> None:
    """Each member in turn loses its volume."""
    nodes, ids = scenario.bootstrap()

    durations = []
    for turn in range(pytestconfig.getoption("--volumes")):
        victim = nodes[turn % len(nodes)]
        victim.destroy()
        began = time.monotonic()
        cluster.start(victim)
        ids = scenario.wait_until_healed(ids, [victim])
        durations.append(time.monotonic() - began)
        writer.verify(victim)
        writer.progress(1)

    record_property("median time to vote again", f"{statistics.median(durations):.1f} s")
    record_property("maximum", f"{max(durations):.1f} s")


def test_rolling_volume_replacement_can_rely_on_readiness(
    scenario: Scenario, cluster: Cluster, pytestconfig: pytest.Config
) -> None:
    """The next volume is destroyed as soon as /readyz succeeds."""
    nodes, ids = scenario.bootstrap()

    victims = [nodes[turn % len(nodes)] for turn in range(pytestconfig.getoption("--volumes"))]
    for victim in victims:
        victim.destroy()
        cluster.start(victim)
        cluster.wait(f"{victim.name} to be ready", victim.is_ready, every=0.005)
    scenario.wait_until_healed(ids, victims)


@pytest.mark.parametrize("is_survivor_down", [False, True], ids=["survivor_up", "survivor_down"])
def test_cluster_halts_until_two_lost_volumes_return(
    scenario: Scenario, cluster: Cluster, is_survivor_down: bool
) -> None:
    (survivor, *lost), ids = scenario.bootstrap()

    # The empty members must not bootstrap a cluster even when no running member knows about the old one.
    if is_survivor_down:
        survivor.kill()
    for node in lost:
        take_volume(node)
    scenario.start(lost, 0.5)
    if is_survivor_down:
        scenario.assert_no_quorum(lost)
        cluster.start(survivor)
    cluster.wait("the survivor's advice", lambda: "quorate recover" in survivor.log())
    scenario.assert_no_quorum(lost)
    for node in lost:
        return_volume(node)
    scenario.start(lost, 0.5)
    scenario.wait_until_healed(ids, [])


@pytest.mark.parametrize("evidence", ["flag", "corrupt_directory"])
def test_losing_all_volumes_does_not_bootstrap_empty_cluster(scenario: Scenario, evidence: str) -> None:
    """Either `--initial-cluster-state existing` or a single corrupt directory prevents the bootstrap."""
    nodes, ids = scenario.bootstrap()

    mark_log(scenario, nodes[0])
    for node in nodes:
        take_volume(node)
    if evidence == "flag":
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


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_members_start_in_any_order(
    scenario: Scenario, cluster: Cluster, writer: Writer, rng: random.Random, names: str
) -> None:
    """Covers the bootstrap, and a restart of all members after one has lost its volume."""
    nodes = scenario.add(names)
    cluster.write_file(nodes)
    last, *others = rng.sample(nodes, len(nodes))
    scenario.start(others, 0.7)
    for node in others:
        scenario.assert_waiting(node)
    scenario.start([last], 1.5)
    ids = cluster.settle()
    writer.progress()
    for node in nodes:
        node.kill()
    victim = rng.choice(nodes)
    victim.destroy()
    scenario.start(nodes, 1.5)
    scenario.wait_until_healed(ids, [victim])


@pytest.mark.parametrize("first", ["victim", "bystander"])
def test_member_on_stale_volume_is_replaced(scenario: Scenario, cluster: Cluster, writer: Writer, first: str) -> None:
    """A member returns with a copy of its volume that lacks writes which it has acknowledged."""
    (victim, bystander, _), ids = scenario.bootstrap()

    victim.kill()
    shutil.copytree(victim.data, victim.folder / "taken")
    cluster.start(victim)
    scenario.wait_until_healed(ids, [])

    # With the bystander stopped, only the victim and the third member have the next writes.
    bystander.kill()
    writer.progress(10)
    return_volume(victim)

    # Only the third member can detect the stale copy, so the other two must not form a quorum before they reach it.
    if first == "victim":
        cluster.start(victim)
        cluster.wait("the copy to be noticed", lambda: "is a stale copy" in victim.log())
        cluster.start(bystander)
    else:
        cluster.start(bystander)
        writer.verify(bystander)
        cluster.start(victim)
    scenario.wait_until_healed(ids, [victim])

    cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def test_member_with_corrupt_log_is_replaced(scenario: Scenario, cluster: Cluster) -> None:
    (victim, *_), ids = scenario.bootstrap()

    mark_log(scenario, victim)
    victim.kill()
    corrupt_log(victim)
    cluster.start(victim)
    scenario.wait_until_healed(ids, [victim])

    cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def test_replacement_survives_repeated_crashes(scenario: Scenario, cluster: Cluster, rng: random.Random) -> None:
    """Random members are killed while one with an empty or corrupt volume is being replaced."""
    nodes, ids = scenario.bootstrap()

    victim = nodes[0]
    mark_log(scenario, victim)
    victim.kill()
    if rng.random() < 0.5:
        victim.destroy()
    else:
        corrupt_log(victim)
    cluster.start(victim)
    for _ in range(6):
        scenario.pause(0.6)
        target = rng.choice([victim, victim, *nodes])
        target.kill()
        cluster.start(target)
    scenario.wait_until_healed(ids, [victim])


def test_witness_survives_crash_while_joining(
    scenario: Scenario, cluster: Cluster, writer: Writer, relays: Relays, rng: random.Random
) -> None:
    """The witness crashes when its log has an earlier membership change, but not yet the one that adds it."""
    cluster.listed_port = RELAY_PORT
    megabytes = max(scenario.megabytes, 15)
    scenario.megabytes = 0
    _, ids = scenario.bootstrap(witness="c")

    _, earlier, witness = cluster.listed
    earlier.destroy()
    cluster.start(earlier)
    ids = scenario.wait_until_healed(ids, [earlier])
    writer.fill(megabytes, rng)
    witness.destroy()
    relays.slow = witness
    cluster.start(witness)
    message = "switched to the membership configuration"
    cluster.wait("the witness to know members", lambda: message in witness.log(), every=0.01)
    cluster.pause(0.1)
    witness.kill()
    relays.slow = None
    cluster.start(witness)
    ids = scenario.wait_until_healed(ids, [witness])
    witness.kill()
    cluster.start(witness)
    scenario.wait_until_healed(ids, [])


def test_process_with_duplicate_name_joins_only_when_listed(scenario: Scenario, cluster: Cluster) -> None:
    """A second process with a member's name waits until the members file lists its address."""
    (original, *others), ids = scenario.bootstrap()

    (twin,) = scenario.add(original.name)
    cluster.start(twin)
    scenario.assert_waiting(twin)
    original.destroy()
    scenario.pause(WATCH_SECONDS)
    cluster.start(original)
    ids = scenario.wait_until_healed(ids, [original])
    scenario.assert_waiting(twin)
    cluster.write_file([*others, twin])
    scenario.wait_until_healed(ids, [twin])


def test_replacement_survives_partition_or_freeze(
    scenario: Scenario, cluster: Cluster, writer: Writer, relays: Relays, rng: random.Random
) -> None:
    cluster.listed_port = RELAY_PORT
    nodes, ids = scenario.bootstrap()

    victim = nodes[0]
    victim.destroy()
    writer.progress()
    target = rng.choice([cluster.leader(), *nodes])
    cluster.start(victim)
    scenario.pause(1)
    if rng.random() < 0.75:
        relays.cut(target)
    else:
        target.send(signal.SIGSTOP)
    cluster.pause(rng.uniform(0.5, 4))
    relays.cut(None)
    target.send(signal.SIGCONT)
    scenario.wait_until_healed(ids, [victim])


def test_recovery_restores_service_after_quorum_loss(
    scenario: Scenario, cluster: Cluster, writer: Writer, rng: random.Random
) -> None:
    """A majority loses its data. `quorate recover` builds a new cluster from a survivor, only once."""
    nodes, _ = scenario.bootstrap(rng.choice(["abc", "abcde"]))

    survivors = nodes[: len(nodes) // 2]
    lost = nodes[len(nodes) // 2 :]
    for node in survivors:
        writer.verify(node)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
    scenario.start(lost, 0.5)
    scenario.assert_no_quorum(lost)

    def last_entry(node: Node) -> tuple[int, int]:
        status = cluster.call(node, "maintenance/status", {})
        return int(status["raftTerm"]), int(status["raftIndex"])

    survivor = max(survivors, key=last_entry)
    recover_from(scenario, survivor)
    ids = cluster.settle()
    cluster.wait("a write", lambda: writer.put(survivor, "small/after the recovery", b"new"))
    old, new = writer.revisions.values()
    assert new >= old + 900_000_000, f"the revision has gone from {old} to only {new}"

    survivor.kill()
    cluster.start(survivor)
    scenario.wait_until_healed(ids, [])
