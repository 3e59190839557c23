"""An operator makes a mistake and corrects it. Members with intact data must keep their IDs."""

import random
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

import operator_tools
import pytest
from healing_scenario import (
    FREQUENT_SNAPSHOTS,
    WATCH_SECONDS,
    Scenario,
    recover_from,
    return_volume,
    take_volume,
    wait_for_log,
)
from launcher import CLIENT_PORT, PEER_PORT, RELAY_PORT, Cluster, Node, encode
from relays import Relays
from writer import Writer


def restart_all(scenario: Scenario, nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()
    scenario.start(nodes)


def test_client_ports_in_members_file_do_not_stop_writes(scenario: Scenario, cluster: Cluster, writer: Writer) -> None:
    """Every members file lists client ports instead of peer ports, even across a restart of all members."""
    nodes, ids = scenario.bootstrap()

    for node in nodes:
        node.write_file(cluster.text.replace(f":{PEER_PORT}", f":{CLIENT_PORT}"))
    wait_for_log(scenario, cluster.leader(), "reloaded the members file")
    cluster.pause(WATCH_SECONDS)
    restart_all(scenario, nodes)
    writer.progress()
    wait_for_log(scenario, nodes[0], "has a members file that differs")
    cluster.write_file(nodes)
    scenario.wait_until_healed(ids, [])


def test_truncated_members_file_removes_no_member(scenario: Scenario, cluster: Cluster) -> None:
    """The leader's members file lists only the leader during a long outage of another member."""
    nodes, ids = scenario.bootstrap()

    leader = cluster.leader()
    follower = next(node for node in nodes if node is not leader)
    leader.write_file(f"{leader.name}={leader.host}:{PEER_PORT}")
    follower.kill()

    # This takes longer than the silence after which an unlisted member is removed.
    wait_for_log(scenario, leader, "has a members file that differs")
    cluster.write_file(nodes)
    cluster.start(follower)
    scenario.wait_until_healed(ids, [])


def test_wiped_member_listed_alone_does_not_bootstrap(scenario: Scenario, cluster: Cluster) -> None:
    (victim, *_), ids = scenario.bootstrap()

    victim.destroy()
    victim.write_file(f"{victim.name}={victim.host}:{PEER_PORT}")
    cluster.start(victim)
    wait_for_log(scenario, victim, "expects a member at this peer address")
    scenario.assert_waiting(victim)
    victim.write_file(cluster.text)
    scenario.wait_until_healed(ids, [victim])


@pytest.mark.parametrize("is_managed", [True, False], ids=["managed", "unmanaged"])
def test_cloned_cluster_does_not_disturb_original(scenario: Scenario, cluster: Cluster, is_managed: bool) -> None:
    """Copies of all directories run at other addresses with their own file. Then each original restarts."""
    cluster.is_managed = is_managed
    nodes, ids = scenario.bootstrap()

    copies = [cluster.add(node.name) for node in nodes]
    for node, copy in zip(nodes, copies, strict=True):
        node.freeze()
        shutil.copytree(node.data, copy.data, dirs_exist_ok=True)
        node.send(signal.SIGCONT)
        copy.write_file("\n".join(f"{each.name}={each.host}:{PEER_PORT}" for each in copies))

    # This restart puts one original ahead of its copy. The other copies get ahead of their originals when they start.
    restart_all(scenario, nodes[:1])
    scenario.wait_until_healed(ids, [])

    for _ in range(2):
        restart_all(scenario, copies)
        for copy in copies:
            wait_for_log(scenario, copy, "must be using a copy of the member's data directory")
    for node in nodes:
        restart_all(scenario, [node])
        scenario.wait_until_healed(ids, [])


def test_all_members_change_address_at_once(scenario: Scenario, cluster: Cluster) -> None:
    """Two members take over another member's old address. There is no leader to record the change beforehand."""
    nodes, ids = scenario.bootstrap()

    hosts = [f"{cluster.network}.100", *(node.host for node in nodes)]
    for node, host in zip(nodes, hosts, strict=False):
        node.kill()
        node.host = host
    cluster.write_file(nodes)
    scenario.start(nodes)
    assert cluster.settle() == ids, "a member that only changed its address has a new ID"

    def is_recorded(node: Node) -> bool:
        members = node.call("cluster/member/list", {})["members"]
        return f"{node.host}:{PEER_PORT}" in str([it["peerURLs"] for it in members if it["ID"] == ids[node.name]])

    for node in nodes:
        cluster.wait(f"the new address of {node.name}", partial(is_recorded, node))


@pytest.mark.parametrize("is_managed", [True, False], ids=["managed", "unmanaged"])
def test_member_keeps_writes_that_rolled_back_quorum_lost(
    scenario: Scenario, cluster: Cluster, writer: Writer, is_managed: bool
) -> None:
    """Two members revert to old disks and accept writes. The third keeps its diverged log, even after a restart."""
    cluster.is_managed = is_managed
    nodes, ids = scenario.bootstrap()

    writer.close()
    leader = cluster.leader()
    keeper, other = (node for node in nodes if node is not leader)
    earlier = [leader, other]

    def put(node: Node, key: str, times: int) -> None:
        for _ in range(times):
            cluster.call(node, "kv/put", {"key": encode(key)})

    for node in nodes:
        node.freeze()
    for node in earlier:
        shutil.copytree(node.data, node.folder / "taken")
    for node in (*earlier, keeper):
        node.send(signal.SIGCONT)
    put(keeper, "only here", 40)
    keeper.send(signal.SIGSTOP)
    for node in earlier:
        return_volume(node)
        node.flags = FREQUENT_SNAPSHOTS
    scenario.start(earlier)
    put(leader, "second history", 1)
    keeper.send(signal.SIGCONT)
    wait_for_log(scenario, keeper, "Both histories are kept")

    # The member logs the divergence before it persists it.
    cluster.wait("the divergence to be persisted", lambda: "disputed" in (keeper.data / "PROGRESS").read_text())
    keeper.kill()
    put(leader, "second history", 300)
    cluster.start(keeper)
    cluster.pause(2 * WATCH_SECONDS)
    wait_for_log(scenario, keeper, "that were missing from a leader's log")
    assert "cause=behind" not in keeper.log(), "health says that a member which refuses its leader catches up by itself"

    keeper.kill()
    backup = keeper.folder / "backup.db"
    command = [str(cluster.binary), "snapshot", "save", str(backup), "--data-dir", str(keeper.data)]
    subprocess.run(command, check=True, capture_output=True)
    assert b"only here" in backup.read_bytes(), "the last copy of 40 acknowledged writes was overwritten"

    # The operator chooses the second history.
    keeper.destroy()
    if not cluster.is_managed:
        cluster.call(leader, "cluster/member/remove", {"ID": ids[keeper.name]})
        cluster.call(leader, "cluster/member/add", {"peerURLs": [f"http://{keeper.host}:{PEER_PORT}"]})
    cluster.start(keeper)
    cluster.settle()
    writer.resume(leader)


def test_new_member_takes_over_address_of_wiped_member(scenario: Scenario, cluster: Cluster) -> None:
    nodes, ids = scenario.bootstrap()

    nodes[0].destroy()
    nodes[0].name = "renamed"
    cluster.write_file(nodes)
    cluster.start(nodes[0])
    scenario.wait_until_healed(ids, [])


def test_starting_on_copy_of_another_member_is_harmless(scenario: Scenario, cluster: Cluster, writer: Writer) -> None:
    """Each member in turn is started on a copy of the next one's directory, and then on its own again."""
    nodes, ids = scenario.bootstrap()

    for victim, source in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        own = victim.folder / "own"
        victim.kill()
        victim.data.rename(own)
        source.freeze()
        shutil.copytree(source.data, victim.data)
        source.send(signal.SIGCONT)
        cluster.start(victim)
        # A member logs one cause only once a minute.
        if victim is nodes[0]:
            wait_for_log(
                scenario, source, f'member "{victim.name}" is using the data directory of member "{source.name}"'
            )
        cluster.pause(3)
        cluster.wait("a write", partial(writer.put, source, f"small/beside {victim.name}", b"copy"))
        victim.kill()
        shutil.rmtree(victim.data)
        own.rename(victim.data)
        cluster.start(victim)
        scenario.wait_until_healed(ids, [])


def test_mistyped_member_update_can_be_corrected(
    scenario: Scenario, cluster: Cluster, writer: Writer, relays: Relays
) -> None:
    """In an unmanaged cluster, `member update` gives every member a wrong port. The cluster keeps its quorum."""
    cluster.is_managed = False
    nodes, ids = scenario.bootstrap()

    def update(node: Node, port: int) -> None:
        body = {"ID": ids[node.name], "peerURLs": [f"http://{node.host}:{port}"]}
        cluster.call(nodes[0], "cluster/member/update", body)

    for node in nodes:
        update(node, CLIENT_PORT)
    for node in nodes:
        wait_for_log(scenario, node, "cause=address_differs")
    writer.progress()
    update(nodes[0], PEER_PORT)

    # The connections end. Only the flags then tell the first member where the others are.
    restart_all(scenario, nodes[1:])
    writer.progress()
    for node in nodes[1:]:
        update(node, PEER_PORT)
    scenario.wait_until_healed(ids, [])

    # A member that also answers at its new address is dialed there without a restart.
    relays.serve(nodes[2])
    update(nodes[2], RELAY_PORT)
    wait_for_log(scenario, nodes[0], "the peer moved to a new address")

    # A true move is announced in the same way, while the member still answers at its old address.
    mover = nodes[1]
    mover.host = f"{cluster.network}.100"
    update(mover, PEER_PORT)
    cluster.pause(WATCH_SECONDS)
    cluster.write_file(nodes)
    restart_all(scenario, [mover])
    scenario.wait_until_healed(ids, [])


def test_running_member_rewrites_deleted_files(scenario: Scenario) -> None:
    """One running member loses its log, and another all but one file. Both report it, and rewrite the files."""
    nodes, ids = scenario.bootstrap()

    for victim, pattern in zip(nodes, ("wal/0*.wal", "**/*"), strict=False):
        victim.freeze()
        for path in sorted(victim.data.glob(pattern), reverse=True):
            if path.is_dir():
                path.rmdir()
            elif path.name != "PROGRESS":
                path.unlink()
        victim.send(signal.SIGCONT)
        wait_for_log(scenario, victim, "cause=files_deleted")
        # The report precedes the rewrite, which a clean stop completes.
        victim.stop()
        restart_all(scenario, [victim])
        scenario.wait_until_healed(ids, [])


def test_wrong_name_and_wrong_witness_role_are_reported(scenario: Scenario, cluster: Cluster) -> None:
    """One member is started under another's name, and a second one is listed as a witness by accident."""
    (first, second, third), ids = scenario.bootstrap()

    name = first.name
    first.name = third.name
    restart_all(scenario, [first])
    second.write_file(cluster.text.replace(f"{second.host}:{PEER_PORT}", f"{second.host}:{PEER_PORT} witness"))
    wait_for_log(scenario, first, "started with a different name")
    wait_for_log(scenario, second, "is listed as a witness")
    first.name = name
    second.write_file(cluster.text)
    restart_all(scenario, [first])
    scenario.wait_until_healed(ids, [])


def test_corrupt_member_heals_without_space_for_second_copy(
    scenario: Scenario, cluster: Cluster, mount_namespace: list[str]
) -> None:
    """The replacement must not raise the NOSPACE alarm, which would stop writes on all members."""
    scenario.megabytes = max(scenario.megabytes, 60)
    (victim, *_), ids = scenario.bootstrap(flags=FREQUENT_SNAPSHOTS)

    take_volume(victim)
    taken = victim.folder / "taken"
    (taken / "PROGRESS").write_text("damaged")

    # Beside the old data there is space for a new log and its reserve, which take 72 MiB, and for half of the values.
    size = sum(path.stat().st_size for path in taken.rglob("*")) + (72 << 20) + scenario.megabytes * 500_000

    # Only the process sees this disk, which ends with it.
    mount = f'mount -t tmpfs -o size={size},mode=700 quorate "$1" && cp -a --sparse=never "$0/." "$1" && shift'
    victim.wrapper = [*mount_namespace, "sh", "-c", f'{mount} && exec "$@"', str(taken), str(victim.data)]
    cluster.start(victim)
    process = victim.process
    assert process

    def has_healed() -> bool:
        assert not any("NOSPACE alarm" in node.log() for node in cluster.nodes), (
            "the repair of one member has stopped the writes of all"
        )
        return victim.is_ready() and not Path(f"/proc/{process.pid}/root{victim.data}/set-aside").exists()

    cluster.wait("the member to vote, and its old data to be deleted", has_healed)
    scenario.wait_until_healed(ids, [victim])

    cluster.pause(WATCH_SECONDS)
    has_healed()


def test_set_aside_data_repairs_corrupt_value(
    scenario: Scenario, cluster: Cluster, writer: Writer, rng: random.Random
) -> None:
    """One full member has a corrupt value. The only intact copy is in the old data of the one being replaced."""
    nodes, ids = scenario.bootstrap(witness="c", flags=FREQUENT_SNAPSHOTS)

    source, victim = (node for node in nodes if not node.is_witness)
    value = rng.randbytes(100_000)
    cluster.wait("a write", partial(writer.put, source, "large/rotten", value))

    # After some snapshots, the value is no longer replayed from the log.
    for number in range(400):
        cluster.wait("a write", partial(writer.put, source, f"small/later {number}", b"later"))

    def find_value(node: Node) -> list[tuple[Path, int]]:
        files = (path for path in (node.data / "segments").rglob("*") if path.is_file())
        return [(path, at) for path in files if (at := path.read_bytes().find(value[5000:5032])) >= 0]

    cluster.wait("the value to be in a segment", lambda: find_value(source) and find_value(victim))
    victim.kill()
    (victim.data / "PROGRESS").write_text("damaged")

    # The source needs all that the witness has, to be elected again. The restart empties its memory.
    writer.progress(10)
    writer.close()
    source.kill()
    for path, offset in find_value(source):
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(b"rotten" * 100)
    scenario.start([source, victim])
    writer.resume(source)
    scenario.wait_until_healed(ids, [victim])

    cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def test_old_quorum_accepts_no_writes(
    scenario: Scenario, cluster: Cluster, writer: Writer
) -> None:
    """After a recovery, the lost members return with their data and join. The survivor then restarts."""
    (survivor, *lost), _ = scenario.bootstrap()

    for node in lost:
        node.kill()
    recover_from(scenario, survivor)
    writer.progress()
    old_cluster, old_revision = next(iter(writer.revisions.items()))
    scenario.start(lost)
    # The old members can only learn about the recovery while the survivor runs.
    cluster.settle()
    survivor.kill()
    cluster.pause(2 * WATCH_SECONDS)
    assert writer.revisions[old_cluster] == old_revision, (
        "the old cluster has acknowledged writes that the new one lacks"
    )
    cluster.start(survivor)
    cluster.settle()


def test_rolled_back_survivor_does_not_reuse_cluster_id(scenario: Scenario, cluster: Cluster, writer: Writer) -> None:
    """After a recovery, the survivor reverts to its earlier disk: first alone, then while the other members run."""
    (survivor, *others), _ = scenario.bootstrap()

    for node in others:
        node.destroy()
    wait_for_log(scenario, survivor, "quorate recover")
    survivor.freeze()
    shutil.copytree(survivor.data, survivor.folder / "earlier")
    survivor.send(signal.SIGCONT)
    scenario.start(others)
    recover_from(scenario, survivor)
    ids = cluster.settle()
    writer.progress()
    writer.close()
    old_cluster, new_cluster = writer.revisions

    def put_back() -> None:
        survivor.destroy()
        shutil.copytree(survivor.folder / "earlier", survivor.data, dirs_exist_ok=True)
        cluster.start(survivor)

    def next_cluster() -> str | None:
        found: str = survivor.status()["header"]["cluster_id"]
        return None if found == old_cluster else found

    for node in others:
        node.kill()
    put_back()

    # No running member knows about the first recovery.
    operator_tools.recover_from(cluster, survivor)
    assert cluster.wait("a second recovery", next_cluster) != new_cluster, "two clusters have one id"

    scenario.start(others)
    nodes = [survivor, *others]
    cluster.wait("one of the two clusters to stop", lambda: any("has replaced this" in it.log() for it in nodes))
    put_back()
    # If the other members have stopped, keeping their data creates another cluster.
    writer.kept_until[new_cluster] = writer.revisions[new_cluster]
    operator_tools.recover_from(cluster, others[0])
    cluster.settle(gone=[ids[survivor.name]])

    writer.resume(survivor)
