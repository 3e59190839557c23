"""What an operator does on purpose, following the manual."""

import copy
import socket
import ssl
import subprocess
from functools import partial

from installation import EXISTING, is_running
from launcher import Failure, Node, Unanswered
from properties import follow_advice, read
from steps import has_backup, has_peers, has_standby, is_server, step
from world import World

WAITING = "waiting to join"


def sometimes_stop_a_member(world: World) -> None:
    """The member misses the operation, and is started again afterward."""
    if has_peers(world.layout) and world.rng.random() < 0.3:
        node = world.minority()[0]
        world.cluster.transcript.append(f"kill {node.name}")
        node.kill()


@step()
def add_member(world: World) -> None:
    cluster = world.cluster
    # A file cannot list exactly two members.
    for _ in range(2 if len(cluster.listed) == 1 else 1):
        node = cluster.add(f"m{len(cluster.nodes)}")
        if world.layout.is_managed:
            cluster.listed = [*cluster.listed, node]
        else:
            join_unmanaged(world, node)
    cluster.distribute()


def join_unmanaged(world: World, node: Node) -> None:
    cluster = world.cluster
    flags = cluster.admin_flags()
    cluster.administer(
        "ctl", "member", "add", node.name, "--learner", "--peer-urls", node.peer_url, *flags, done="already exists"
    )
    node.flags.append(EXISTING)
    cluster.listed = [*cluster.listed, node]
    cluster.distribute()
    cluster.start(node)
    # The error for a learner that has not caught up starts with the same words.
    cluster.administer("ctl", "member", "promote", member_id(world, node), *flags, done="a learner member$")


@step()
def remove_member(world: World) -> None:
    cluster = world.cluster
    if sum(not node.is_standby for node in cluster.listed) == world.layout.size:
        add_member(world)
        follow_advice(world)
    candidates = [node for node in cluster.listed if not node.is_witness and not node.is_standby]
    removed = world.rng.sample(candidates, 2 if len(cluster.listed) == 3 else 1)
    cluster.transcript.append(f"remove {' '.join(node.name for node in removed)}")
    cluster.listed = [node for node in cluster.listed if node not in removed]
    if not world.layout.is_managed:
        for node in removed:
            cluster.administer(
                "ctl", "member", "remove", member_id(world, node), *cluster.admin_flags(), done="not found"
            )
    cluster.distribute(*removed)
    cluster.wait("the removed members to exit", lambda: not any(map(is_running, removed)))


@step(lambda layout: layout.is_managed)
def move_all(world: World) -> None:
    """All machines are replaced in one edit, which reaches them in any order."""
    cluster = world.cluster
    old = cluster.listed
    cluster.transcript.append("replace all machines")
    earlier_waits = {node: node.log().count(WAITING) for node in old}
    replace_machines(world, old)
    if not world.layout.has_cluster_file:
        # Nothing else tells these members that a cluster exists.
        for node in cluster.listed:
            node.flags.append(EXISTING)
    cluster.update_file()
    for node in world.rng.sample([*old, *cluster.listed], 2 * len(old)):
        cluster.copy_file(node)
        if node in cluster.listed:
            cluster.start(node)
        cluster.pause(world.rng.random())

    def has_left(node: Node) -> bool:
        # A member whose name is still listed waits to rejoin.
        return not is_running(node) or node.log().count(WAITING) > earlier_waits[node]

    cluster.wait("the old members to leave", lambda: all(map(has_left, old)))
    for node in old:
        node.kill()


def replace_machines(world: World, nodes: list[Node]) -> None:
    """Lists a new machine in place of each, under the same name or another one."""
    cluster = world.cluster
    keeps_names = world.rng.random() < 0.5

    def replacement(node: Node) -> Node:
        new = cluster.add(node.name if keeps_names else f"m{len(cluster.nodes)}")
        new.is_witness, new.is_standby = node.is_witness, node.is_standby
        return new

    cluster.listed = [replacement(node) if node in nodes else node for node in cluster.listed]


def member_id(world: World, node: Node) -> str:
    members = world.cluster.call(world.cluster.listed[0], "cluster/member/list", {"linearizable": True})["members"]
    (member,) = [it for it in members if it.get("name") == node.name or node.peer_url in it["peerURLs"]]
    return f"{int(member['ID']):x}"


@step()
def change_address(world: World) -> None:
    cluster = world.cluster
    node = world.rng.choice(cluster.listed)
    cluster.transcript.append(f"move {node.name}")
    if world.layout.is_managed:
        cluster.move(node)
    else:
        command = ["ctl", "member", "update", member_id(world, node), *cluster.admin_flags()]
        cluster.machines.connect(node)
        cluster.administer(*command, "--peer-urls", node.peer_url)
        # This comes last because the member reloads the certificate, which is not valid for its old address.
        if world.layout.has("own-ca"):
            cluster.renew_certificate(node)
    cluster.distribute()
    cluster.restart(node)


@step(is_server)
def issue_credentials(world: World) -> None:
    cluster = world.cluster
    user = f"user{len(world.users)}"
    sometimes_stop_a_member(world)
    if world.layout.issues_certificates:
        cluster.administer("credentials", "issue", user, "--prefix", f"{user}/")
    else:
        cluster.administer("ctl", "user", "add", f"{user}:password", *cluster.admin_flags(), done="already exists")
        cluster.administer("ctl", "user", "grant-role", user, "root", *cluster.admin_flags())
    world.users[user] = True


@step(is_server)
def revoke_credentials(world: World) -> None:
    cluster = world.cluster
    if not any(world.users.values()):
        issue_credentials(world)
        follow_advice(world)
    user = world.rng.choice([user for user, is_current in world.users.items() if is_current])
    sometimes_stop_a_member(world)
    if world.layout.issues_certificates:
        cluster.administer("credentials", "revoke", user)
    else:
        cluster.administer("ctl", "user", "delete", user, *cluster.admin_flags(), done="not found")
    world.users[user] = False


@step(lambda layout: layout.issues_certificates)
def rotate_secret(world: World) -> None:
    cluster = world.cluster
    cluster.administer("secret", "rotate")
    cluster.distribute()
    for user in [user for user, is_current in world.users.items() if is_current]:
        cluster.administer("credentials", "issue", user)
        # The members wait until they have seen the new credentials in use.
        cluster.administer("ctl", "get", f"{user}/", *cluster.connection_flags(cluster.serving(), cluster.home / user))
    cluster.administer("credentials", "issue", "root", "--output-dir", "admin")
    cluster.load_client_certificate()
    world.write()
    cluster.administer("secret", "retire")
    cluster.distribute()


@step(lambda layout: layout.has("own-ca"))
def renew_certificates(world: World) -> None:
    for node in world.cluster.listed:
        world.cluster.renew_certificate(node)
    for node in world.cluster.serving():
        world.cluster.wait(f"{node.name} to reload its certificate", partial(serves_its_certificate, node), every=0.5)


def serves_its_certificate(node: Node) -> bool:
    assert node.tls
    try:
        with (
            socket.create_connection((node.host, node.client_port), timeout=5) as connection,
            node.tls.wrap_socket(connection, server_hostname=node.host) as secured,
        ):
            served = secured.getpeercert(binary_form=True)
    except OSError as error:
        raise Unanswered(str(error)) from error
    return served == ssl.PEM_cert_to_DER_cert((node.folder / "member.pem").read_text())


@step()
def upgrade(world: World) -> None:
    """A rolling restart, in which the members of the previous release get the current one."""
    for node in world.cluster.listed:
        node.binary = None
        world.cluster.restart(node)
        follow_advice(world)


@step(has_peers)
def replace_data(world: World) -> None:
    target = world.minority()[0]
    old_id = world.cluster.wait("a status", lambda: world.member_status(target), every=1)["id"]
    world.recover_successfully(world.any_member(), "--replace", target.name)
    follow_advice(world)
    world.cluster.wait(f"a new ID for {target.name}", lambda: world.member_status(target)["id"] != old_id, every=1)


@step()
def restore_snapshot(world: World) -> None:
    world.save_snapshot()
    unwanted = world.write()
    sometimes_stop_a_member(world)
    world.expect_recovery()
    world.recover_successfully(world.any_member(), "--keep", world.snapshot)
    check_undone(world, unwanted)


@step(has_backup)
def point_in_time_recovery(world: World) -> None:
    point = world.rng.choice(world.restore_points)
    world.write()
    unwanted = world.ledger.acknowledged.keys() - point.writes
    sometimes_stop_a_member(world)
    world.expect_recovery(point)
    world.recover_successfully(world.any_member(), "--revision", str(point.revision))
    check_undone(world, unwanted)


def check_undone(world: World, unwanted: set[int]) -> None:
    follow_advice(world)
    if unwanted & read(world, world.any_member()):
        raise Failure("the recovery has kept writes: they were made after its restore point")


@step()
def interrupted_recovery(world: World) -> None:
    cluster = world.cluster
    world.save_snapshot()
    node = world.any_member()
    world.expect_recovery()
    command = cluster.local_command(node, "recover", "--keep", world.snapshot, "--yes")

    def interrupt() -> bool:
        with subprocess.Popen(
            command, env=cluster.variables(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            assert process.stdout
            # The plan ends with its losses, and its execution begins right after them.
            if not any("What may be lost" in line for line in process.stdout):
                return False
            world.is_loss_announced = "- Nothing" not in next(process.stdout)
            cluster.pause(world.rng.uniform(0, 1))
            process.kill()
        return True

    cluster.wait(f"`recover` on {node.name} to print a plan", interrupt, every=5)
    cluster.transcript.append(f"on {node.name}: kill recover --keep {world.snapshot.name}")


@step(lambda layout: has_backup(layout) and layout.is_server and layout.has_cluster_file)
def drill(world: World) -> None:
    cluster = world.cluster
    keys = cluster.run("drill", "--", cluster.binary, "ctl", "get", "--prefix", "--keys-only", "write/").stdout.split()
    if not world.restore_points[-1].writes <= {int(key.removeprefix("write/")) for key in keys}:
        raise Failure("the current backup is incomplete: the drill lacks writes")


@step(lambda layout: has_backup(layout) and layout.is_server and layout.is_managed)
def recover_elsewhere(world: World) -> None:
    """The operator runs `recover` on a spare machine that has production's settings."""
    copied = copy.copy(world.cluster)
    spare = copied.add("a")
    copied.listed = [spare]
    copied.versions = []
    copied.file = copied.home / "spare"
    copied.file.write_text(world.cluster.file.read_text())
    copied.distribute()
    copied.start(spare)

    mistake = World(copied)
    copied.wait("a refusal", lambda: mistake.recover(spare)["result"] == "needs_choice", every=1)
    spare.kill()


@step(has_standby)
def switchover(world: World) -> None:
    target = world.rng.choice([node for node in world.standbys() if not node.is_witness])
    world.recover_successfully(world.any_member(), "--switchover", target.name)
    follow_advice(world)
    world.cluster.wait(
        f"{target.name} to vote", lambda: world.member_status(target)["role"] in ("leader", "follower"), every=1
    )
