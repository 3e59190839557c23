"""What happens to a cluster. Each accident ends by undoing what can be undone."""

from fake_clock import HOUR, FakeClock
from installation import EXISTING, copy_data, roll_back_data, write_private
from launcher import Node
from operator_steps import change_address
from properties import (
    ROUNDS_BEFORE_ACTING,
    advised_command,
    follow_advice,
    status_or_error,
)
from steps import has_backup, has_peers, has_standby, step
from world import World

# A cluster may take over a backup whose writer has been silent for a minute.
BEYOND_BACKUP_LEASE_SECONDS = 65


def others(world: World, nodes: list[Node]) -> list[Node]:
    return [node for node in world.cluster.listed if node not in nodes]


def note(world: World, accident: str, nodes: list[Node]) -> list[Node]:
    world.cluster.transcript.append(f"{accident} {' '.join(node.name for node in nodes)}")
    return nodes


def stop_all(world: World) -> None:
    note(world, "kill", world.cluster.listed)
    world.cluster.kill_all()
    if world.drill:
        world.cluster.transcript.append(f"wait {BEYOND_BACKUP_LEASE_SECONDS} s")
        world.cluster.pause(BEYOND_BACKUP_LEASE_SECONDS)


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


@step(lambda layout: has_peers(layout) and not has_backup(layout))
def split_brain(world: World) -> None:
    """The operator mistakes a partition for quorum loss. A backup would reveal that the other side is running."""
    node = world.any_member()
    if world.voters() == [node]:
        node = world.rng.choice([other for other in world.standbys() if not other.is_witness])
    world.expect_recovery()
    world.ledger.is_split = True
    with world.cluster.machines.partition(note(world, "partition", [node]), others(world, [node])):
        world.cluster.wait("the loss of the leader", lambda: world.status(node)["state"] == "unavailable", every=1)
        world.recover_successfully(node)
        world.write([node])
        world.write(others(world, [node]))
    world.earlier_clusters |= set(world.ledger.acknowledged.values())
    world.expect_problem()
    follow_advice(world)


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
