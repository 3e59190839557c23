"""What happens to a cluster. Each accident ends by undoing what can be undone."""

from contextlib import suppress

from fake_clock import HOUR, FakeClock
from installation import EXISTING, copy_data, is_running, roll_back_data, write_private
from launcher import Failure, Node, Unanswered
from operator_steps import change_address, replace_machines
from properties import (
    ROUNDS_BEFORE_ACTING,
    advised_command,
    follow_advice,
    status_or_error,
)
from steps import has_backup, has_peers, has_standby, step
from world import World

# The guarantees allow a replaced cluster this long to stop, once it can reach its successor or the backup.
STOPS_WITHIN_SECONDS = 10


def others(world: World, nodes: list[Node]) -> list[Node]:
    return [node for node in world.cluster.listed if node not in nodes]


def note(world: World, accident: str, nodes: list[Node]) -> list[Node]:
    world.cluster.transcript.append(f"{accident} {' '.join(node.name for node in nodes)}")
    return nodes


def stop_all(world: World) -> None:
    note(world, "kill", world.cluster.listed)
    world.cluster.kill_all()


@step(has_peers)
def crash_minority(world: World) -> None:
    for node in note(world, "kill", world.minority()):
        node.kill()
    world.expect_problem()
    world.write()


@step()
def crash_all(world: World) -> None:
    stop_all(world)
    world.expect_problem()


@step(has_peers)
def partition(world: World) -> None:
    minority = note(world, "partition", world.minority())
    with world.cluster.machines.partition(minority, others(world, minority)):
        world.expect_problem()
        world.write(others(world, minority))


@step(has_peers)
def wipe_minority(world: World) -> None:
    for node in note(world, "wipe", world.minority()):
        node.destroy()
    world.write()


@step(has_peers)
def wipe_majority(world: World) -> None:
    survivor = world.any_member()
    voters = world.voters()
    candidates = [node for node in voters if node is not survivor] or voters
    for node in note(world, "wipe", world.rng.sample(candidates, (len(voters) + 1) // 2)):
        node.destroy()
    world.expect_recovery()


@step()
def wipe_all(world: World) -> None:
    if not has_backup(world.layout):
        world.save_snapshot()
    stop_all(world)
    for node in note(world, "wipe", world.cluster.listed):
        node.destroy()
        # Without a cluster file, only the current release's check of the backup prevents an empty cluster.
        is_protected = has_backup(world.layout) and node.binary is None
        if not is_protected and not world.layout.has_cluster_file:
            node.flags.append(EXISTING)
    world.expect_recovery()


@step(has_peers)
def roll_back_minority(world: World) -> None:
    nodes = note(world, "roll back", world.minority())
    for node in nodes:
        copy_data(node)
    world.write()
    for node in nodes:
        roll_back_data(node)


@step(has_backup)
def roll_back_all(world: World) -> None:
    """Without a backup, the guarantees say that this is undetectable."""
    for node in note(world, "copy the disks of", world.cluster.listed):
        copy_data(node)
    world.write()
    backed_up = world.ledger.restore_point()
    world.wait_for_backup()
    stop_all(world)
    for node in note(world, "roll back", world.cluster.listed):
        roll_back_data(node)
    world.expect_recovery(backed_up)


@step(has_standby)
def lose_site(world: World) -> None:
    lost = note(world, "kill", world.voters())
    for node in lost:
        node.kill()
    world.expect_recovery()
    world.recover_successfully(world.any_member())
    world.write()
    for node in lost:
        world.recover_successfully(node)


@step(has_peers)
def split_brain(world: World) -> None:
    """The operator mistakes a partition for quorum loss, and overrules the other side's objection."""
    cluster = world.cluster
    node = world.any_member()
    if world.voters() == [node]:
        node = world.rng.choice([other for other in world.standbys() if not other.is_witness])
    old = others(world, [node])
    # A leader of the previous release neither objects nor stops.
    is_upgraded = all(member.binary is None for member in old)
    world.expect_recovery()
    world.ledger.is_split = True
    with cluster.machines.partition(note(world, "partition", [node]), old):
        cluster.wait("the loss of the leader", lambda: world.status(node)["state"] == "unavailable", every=1)
        world.write(old)
        if has_backup(world.layout):
            world.wait_for_backup(world.rng.choice([member for member in old if not member.is_witness]))
            if is_upgraded and world.recover(node)["result"] == "recovered":
                raise Failure("a second cluster was created: the running cluster did not object")
        world.recover_successfully(node, *(f"--abandon={member.name}" for member in old))
        world.write([node])
        if not has_backup(world.layout):
            world.write(old)
        elif is_upgraded:
            wait_until_stopped(world, old)
    if is_upgraded:
        wait_until_stopped(world, old)
    world.earlier_clusters |= set(world.ledger.acknowledged.values())
    follow_advice(world)


def wait_until_stopped(world: World, replaced: list[Node]) -> None:
    """Checks that the replaced cluster acknowledges no write that begins after the guaranteed time."""
    world.cluster.pause(STOPS_WITHIN_SECONDS)
    world.ledger.is_split = False
    for node in replaced:
        if not node.is_witness and is_running(node):
            with suppress(Unanswered):
                # A member may have joined the successor. Otherwise, the write reveals a lower revision.
                world.ledger.write(node)


@step(lambda layout: has_peers(layout) and layout.is_managed)
def edit_during_outage(world: World) -> None:
    """A majority of the machines is lost, and the operator lists new ones before the recovery."""
    cluster = world.cluster
    survivor = world.any_member()
    voters = world.voters()
    candidates = [node for node in voters if node is not survivor] or voters
    lost = note(world, "replace the machines of", world.rng.sample(candidates, (len(voters) + 1) // 2))
    for node in lost:
        node.kill()
    replace_machines(world, lost)
    cluster.distribute()
    world.expect_recovery()


@step(lambda layout: has_backup(layout) and layout.is_server)
def low_disk(world: World) -> None:
    """A member's disk is nearly full, which must leave no gap in the backup."""
    cluster = world.cluster
    (node,) = note(world, "fill the disk of", [world.any_member()])
    lineages = set(cluster.backup.glob("lineage-*"))
    with cluster.small_disk(node):
        follow_advice(world)
        for _ in range(3):
            world.write([node])
            world.wait_for_backup()
    if set(cluster.backup.glob("lineage-*")) != lineages:
        raise Failure("the current backup is incomplete: it has started another lineage")


@step(has_peers)
def wrong_clock(world: World) -> None:
    (node,) = note(world, "shift the clock of", world.minority()[:1])
    clock = FakeClock(node.folder / "clock")
    # The test's own CA does not backdate certificates, so a member with a slow clock could not connect.
    clock.set(HOUR if world.layout.has("own-ca") else world.rng.choice([-HOUR, HOUR]))
    node.stop()
    wrapper = node.wrapper
    node.wrapper = [*wrapper, *clock.wrapper]
    world.cluster.start(node)
    node.wrapper = wrapper
    world.expect_problem(others(world, [node]), cause="clock_skew")
    world.write()
    clock.set(0)


@step(lambda layout: has_peers(layout) and layout.is_managed)
def stale_file(world: World) -> None:
    """A member restarts with an earlier file, and the operator trusts the advice on that machine."""
    cluster = world.cluster
    if len(cluster.versions) == 1:
        change_address(world)
        follow_advice(world)
    (node,) = note(world, "restore an earlier file on", world.minority()[:1])
    write_private(node.folder / cluster.file_name, world.rng.choice(cluster.versions[:-1]))
    cluster.restart(node)
    world.write(others(world, [node]))

    cluster.pause(ROUNDS_BEFORE_ACTING)
    if (flags := advised_command(world, status_or_error(world, node))) is not None:
        world.recover(node, *flags)
    cluster.distribute()
    cluster.restart(node)
