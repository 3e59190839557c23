"""The properties that hold after every step."""

import itertools
import re
import shlex
import shutil
from collections import Counter
from functools import partial

from installation import is_running
from launcher import Failure, Json, Node, Unanswered
from ledger import RestorePoint
from operator_tools import run_command
from world import World

MAX_COMMANDS = 3
# Advice that is given in this many rounds does not merely describe an election or a member's start.
ROUNDS_BEFORE_ACTING = 4
# Members update their health about once a second, so the first reports can predate the last write.
MAX_OUTDATED_REPORTS = 5


def check_all(world: World) -> None:
    check_writes(world)
    check_credentials(world)
    world.write()
    revision = wait_until_replicated(world)
    world.ledger.check_settled_revision(revision)
    if world.layout.has("backup"):
        check_backup(world, revision)
    world.restore_points.append(RestorePoint(revision, frozenset(world.ledger.acknowledged)))
    for node in world.cluster.nodes:
        if "panicked" in node.whole_log():
            raise Failure(f"a member panicked: {node.name}")


def follow_advice(world: World) -> None:
    """Starts members and runs the commands that `status` prints, until it says "Healthy" on every machine."""
    cluster = world.cluster
    machines = world.rng.sample(cluster.listed, len(cluster.listed))
    rounds: Counter[tuple[Node, tuple[str, ...]]] = Counter()
    executed: list[str] = []

    def attempt() -> bool:
        # Members that have refused to start stay stopped for a round, so that their machines can give advice.
        statuses = {node: status_or_error(world, node) for node in machines}
        if all(status["state"] == "healthy" for status in statuses.values()):
            if stopped := [node.name for node in machines if not is_running(node)]:
                rows = "".join(f"\n  on {node.name}: {member_states(status)}" for node, status in statuses.items())
                raise Failure(f"status is wrongly healthy: {stopped} are not running{rows}")
            world.roles = {member["name"]: member["role"] for member in statuses[machines[0]]["members"]}
            names = {node.name for node in machines}
            if missing := names - world.roles.keys():
                raise Failure(f"status is wrongly healthy: it does not list {sorted(missing)}")
            # A follower lists a removed member until its next health report.
            if removed := world.roles.keys() - names:
                raise Unanswered(f"status still lists {sorted(removed)}")
            # The same holds for the role of a member that has just joined, or has just been promoted.
            if set(world.roles.values()) - {"leader", "follower", "witness", "standby"}:
                raise Unanswered(f"the roles have not settled: {world.roles}")
            return True

        rounds.update(
            (node, command) for node in machines if (command := advised_command(world, statuses[node])) is not None
        )
        for (node, command), count in rounds.most_common(1):
            if count >= ROUNDS_BEFORE_ACTING:
                executed.append(f"{command} on {node.name}")
                if len(executed) > MAX_COMMANDS:
                    raise Failure(f"the advice does not converge: {executed}")
                world.recover(node, *command)
                rounds.clear()
        cluster.start_stopped()
        raise Unanswered("".join(f"\n  on {node.name}: {summary(status)}" for node, status in statuses.items()))

    cluster.wait("a healthy status", attempt, every=1)


def status_or_error(world: World, node: Node) -> Json:
    try:
        return world.status(node)
    except Unanswered as error:
        return {"state": str(error), "problems": [], "next_step": None}


def summary(status: Json) -> str:
    return f"{status['state']}; {[problem['text'] for problem in status['problems']]}; {status['next_step']}"


def member_states(status: Json) -> str:
    return ", ".join(f"{member['name']} {member['state']}" for member in status["members"])


def advised_command(world: World, status: Json) -> tuple[str, ...] | None:
    """The flags of the first `recover` command in the status, without those that select the local member."""
    advice = status["next_step"] or ""
    if "the machine of another member" in advice:
        return None
    commands = [choice["command"] for problem in status["problems"] for choice in problem["commands"]]
    # Only the text has the command for an outage that needs a snapshot file.
    if status["state"] == "unavailable":
        commands += re.findall(r"`(\S+ recover[^`]*)`", advice)
    if not commands:
        return None
    flags = re.sub(r"^\S+ recover| --(data-dir|name) \S+", "", commands[0])
    return tuple(shlex.split(flags.replace("PATH", str(world.snapshot))))


def check_writes(world: World) -> None:
    """Every member that stores data serves clients, and has the acknowledged writes."""
    ledger = world.ledger
    if world.fallback and world.is_loss_announced:
        # An announced loss affects all members alike, so only one of them decides what is excused.
        node = world.any_member()
        replaced = set(world.earlier_clusters)
        if world.layout.is_server:
            # The cluster that has survived a split brain, or a recovery that was canceled, may lose nothing.
            replaced.discard(world.cluster.call(node, "kv/range", {"key": "AA=="})["header"]["cluster_id"])
        ledger.excuse(read(world, node), world.fallback, replaced)
        world.restore_points.clear()
    for node in world.cluster.serving():
        ledger.verify(node, read(world, node))


def read(world: World, node: Node) -> set[int]:
    return world.cluster.wait(f"a read through {node.name}", lambda: [world.ledger.read(node)], every=0.5)[0]


def check_credentials(world: World) -> None:
    for (user, is_current), node in itertools.product(world.users.items(), world.cluster.serving()):
        verdict = world.cluster.wait(f"an answer for {user}", partial(try_credentials, world, node, user), every=1)
        if is_current and verdict != "accepted":
            raise Failure(f"current credentials are refused: {user} at {node.name}")
        if not is_current and verdict != "refused":
            raise Failure(f"revoked credentials are accepted: {user} at {node.name}")


def try_credentials(world: World, node: Node, user: str) -> str:
    cluster = world.cluster
    if world.layout.issues_certificates:
        if not world.users[user]:
            # The member must refuse the client, so the client must not be the first to give up after a rotation.
            shutil.copy(cluster.admin / "ca.pem", cluster.home / user)
        flags = cluster.connection_flags([node], cluster.home / user)
    else:
        flags = [*cluster.connection_flags([node]), f"--user={user}:password"]
    arguments = [*flags, "--command-timeout=3s", "get", f"{user}/"]
    output = run_command(["etcdctl", *arguments], cluster.variables(), code=None)
    if "TransientFailure" in output.text:
        # etcdctl does not say why a TLS handshake has failed.
        output = cluster.run("ctl", *arguments, code=None)
    if output.code == 0:
        return "accepted"
    if re.search("authentication failed|permission denied|certificate|revoked", output.text):
        return "refused"
    raise Unanswered(output.text)


def wait_until_replicated(world: World) -> int:
    """Returns the revision once all members have it."""

    def attempt() -> int | None:
        members = world.status(world.any_member())["members"]
        revisions = {(member["data"] or {}).get("revision") for member in members if member["name"] in names}
        revision: int | None = revisions.pop()
        return None if revisions else revision

    names = {node.name for node in world.cluster.serving()}
    return world.cluster.wait("all members to have the same revision", attempt, every=0.5)


def check_backup(world: World, revision: int) -> None:
    """No client is writing, so a backup without lag must restore the current revision."""
    false_reports = 0

    def attempt() -> bool:
        nonlocal false_reports
        status = world.status(world.any_member())
        if status["state"] != "healthy" or status["backup"]["lag_seconds"] != 0:
            raise Unanswered(f"{summary(status)}; {status['backup']}")
        try:
            restored = restored_revision(world)
            problem = f"it restores revision {restored} instead of {revision}" if restored < revision else None
        except Unanswered as error:
            problem = str(error)
        false_reports += problem is not None
        if false_reports > MAX_OUTDATED_REPORTS:
            raise Failure(f"the current backup is incomplete: {problem}")
        return problem is None

    world.cluster.wait("a current backup", attempt, every=1)
    if false_reports:
        world.ledger.exemptions["reports of a current backup that predated the last write"] += false_reports


def restored_revision(world: World) -> int:
    cluster = world.cluster
    if not world.layout.is_server:
        return world.backed_up_revision()
    file = cluster.home / "restored.db"
    file.unlink(missing_ok=True)
    output = cluster.run("backup", "restore", cluster.backup, "--key-file", cluster.key_file, "--file", file, code=None)
    if output.code != 0:
        raise Unanswered(output.text)
    revision = int(cluster.run("snapshot", "status", file, "-w", "json").json["revision"])
    # A snapshot file stores its keys as they are. The step `drill` reads a restored backup with a client.
    stored = {int(number) for number in re.findall(rb"write/(\d+)", file.read_bytes())}
    if revision >= world.ledger.revision and (lost := world.ledger.acknowledged.keys() - stored):
        raise Failure(f"the current backup is incomplete: it lacks write {min(lost)}")
    return revision
