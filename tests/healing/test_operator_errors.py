"""Trials in which an operator makes a mistake and undoes it. The cluster must then be whole, with the same ids."""

import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

from healing_scenario import (
    FREQUENT_SNAPSHOTS,
    WATCH_SECONDS,
    Scenario,
    recover_from,
    return_volume,
    take_volume,
    wait_for_log,
)
from launcher import CLIENT_PORT, PEER_PORT, RELAY_PORT, Failure, Node, Skipped, encode


def restart_all(scenario: Scenario, nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()
    scenario.start(nodes)


def wrong_port(scenario: Scenario) -> None:
    """Every file has the port for clients on every line, also while all members restart."""
    nodes, ids = scenario.bootstrap()
    for node in nodes:
        node.write_file(scenario.cluster.text.replace(f":{PEER_PORT}", f":{CLIENT_PORT}"))
    wait_for_log(scenario, scenario.cluster.leader(), "reloaded the members file")
    scenario.cluster.pause(WATCH_SECONDS)
    restart_all(scenario, nodes)
    scenario.writer.progress()
    wait_for_log(scenario, nodes[0], "has a members file that differs")
    scenario.cluster.write_file(nodes)
    scenario.wait_until_healed(ids, [])


def cut_off_file(scenario: Scenario) -> None:
    """The leader's file lists only the leader, while another member is down for long."""
    nodes, ids = scenario.bootstrap()
    leader = scenario.cluster.leader()
    follower = next(node for node in nodes if node is not leader)
    leader.write_file(f"{leader.name}={leader.host}:{PEER_PORT}")
    follower.kill()
    # This takes longer than the silence after which an unlisted member is removed.
    wait_for_log(scenario, leader, "has a members file that differs")
    scenario.cluster.write_file(nodes)
    scenario.cluster.start(follower)
    scenario.wait_until_healed(ids, [])


def empty_and_alone(scenario: Scenario) -> None:
    """A member loses its volume, and its file lists only itself. It must begin no cluster."""
    (victim, *_), ids = scenario.bootstrap()
    victim.destroy()
    victim.write_file(f"{victim.name}={victim.host}:{PEER_PORT}")
    scenario.cluster.start(victim)
    wait_for_log(scenario, victim, "expects a member at this peer address")
    scenario.assert_waiting(victim)
    victim.write_file(scenario.cluster.text)
    scenario.wait_until_healed(ids, [victim])


def copies_elsewhere(scenario: Scenario) -> None:
    """Copies of all directories run at other addresses with their own file. Then each original restarts."""
    nodes, ids = scenario.bootstrap()
    copies = [scenario.cluster.add(node.name) for node in nodes]
    for node, copy in zip(nodes, copies, strict=True):
        node.send(signal.SIGSTOP)
        shutil.copytree(node.data, copy.data, dirs_exist_ok=True)
        node.send(signal.SIGCONT)
        copy.write_file("\n".join(f"{each.name}={each.host}:{PEER_PORT}" for each in copies))
    # One copy lacks a start of its original. The starts of the others are ahead of their originals' from the first on.
    restart_all(scenario, nodes[:1])
    scenario.wait_until_healed(ids, [])
    for _ in range(2):
        restart_all(scenario, copies)
        for copy in copies:
            wait_for_log(scenario, copy, "must be using a copy of the member's data directory")
    for node in nodes:
        restart_all(scenario, [node])
        scenario.wait_until_healed(ids, [])


def all_move(scenario: Scenario) -> None:
    """All members move at once, two of them to another's old address. No leader can record that."""
    nodes, ids = scenario.bootstrap()
    hosts = [f"{scenario.cluster.network}.100", *(node.host for node in nodes)]
    for node, host in zip(nodes, hosts, strict=False):
        node.kill()
        node.host = host
    scenario.cluster.write_file(nodes)
    scenario.start(nodes)
    if scenario.cluster.settle() != ids:
        raise Failure("a member that has only moved has got a new id")

    def is_recorded(node: Node) -> bool:
        members = node.call("cluster/member/list", {})["members"]
        return f"{node.host}:{PEER_PORT}" in str([it["peerURLs"] for it in members if it["ID"] == ids[node.name]])

    for node in nodes:
        scenario.cluster.wait(f"the new address of {node.name}", partial(is_recorded, node))


def two_put_back(scenario: Scenario) -> None:
    """Two machines return to earlier disks and go on. The third keeps the writes that they lack, also after a restart."""
    nodes, ids = scenario.bootstrap()
    scenario.writer.close()
    cluster, leader = scenario.cluster, scenario.cluster.leader()
    keeper, other = (node for node in nodes if node is not leader)
    earlier = [leader, other]

    def put(node: Node, key: str, times: int) -> None:
        for _ in range(times):
            cluster.call(node, "kv/put", {"key": encode(key)})

    for node in nodes:
        node.send(signal.SIGSTOP)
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
    # The log says so before the disk has it.
    cluster.wait("the record of that", lambda: "disputed" in (keeper.data / "PROGRESS").read_text())
    keeper.kill()
    put(leader, "second history", 300)
    cluster.start(keeper)
    cluster.pause(2 * WATCH_SECONDS)
    wait_for_log(scenario, keeper, "that were missing from a leader's log")
    if "cause=behind" in keeper.log():
        raise Failure("health says that a member which refuses its leader catches up by itself")
    keeper.kill()
    backup = keeper.folder / "backup.db"
    command = [str(cluster.binary), "snapshot", "save", str(backup), "--data-dir", str(keeper.data)]
    subprocess.run(command, check=True, capture_output=True)
    if b"only here" not in backup.read_bytes():
        raise Failure("the last copy of 40 acknowledged writes was overwritten")
    # The operator chooses the second history.
    keeper.destroy()
    if not cluster.is_managed:
        cluster.call(leader, "cluster/member/remove", {"ID": ids[keeper.name]})
        cluster.call(leader, "cluster/member/add", {"peerURLs": [f"http://{keeper.host}:{PEER_PORT}"]})
    cluster.start(keeper)
    cluster.settle()
    scenario.writer.resume(leader)


def renamed(scenario: Scenario) -> None:
    """An empty process with a new name takes the address of a member, and all files say so."""
    nodes, ids = scenario.bootstrap()
    nodes[0].destroy()
    nodes[0].name = "renamed"
    scenario.cluster.write_file(nodes)
    scenario.cluster.start(nodes[0])
    scenario.wait_until_healed(ids, [])


def on_anothers_copy(scenario: Scenario) -> None:
    """Each member in turn is started on a copy of the next one's directory, and then on its own again."""
    nodes, ids = scenario.bootstrap()
    for victim, source in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        own = victim.folder / "own"
        victim.kill()
        victim.data.rename(own)
        source.send(signal.SIGSTOP)
        shutil.copytree(source.data, victim.data)
        source.send(signal.SIGCONT)
        scenario.cluster.start(victim)
        # A member logs one cause only once a minute.
        if victim is nodes[0]:
            wait_for_log(
                scenario, source, f'member "{victim.name}" is using the data directory of member "{source.name}"'
            )
        scenario.cluster.pause(3)
        scenario.cluster.wait("a write", partial(scenario.writer.put, source, f"small/beside {victim.name}", b"copy"))
        victim.kill()
        shutil.rmtree(victim.data)
        own.rename(victim.data)
        scenario.cluster.start(victim)
        scenario.wait_until_healed(ids, [])


def unmanaged_copies(scenario: Scenario) -> None:
    """As copies-elsewhere, without a file of members."""
    scenario.cluster.is_managed = False
    copies_elsewhere(scenario)


def unmanaged_put_back(scenario: Scenario) -> None:
    """As two-put-back, without a file of members."""
    scenario.cluster.is_managed = False
    two_put_back(scenario)


def mistyped_update(scenario: Scenario) -> None:
    """Without a file, `member update` gives every member a wrong port. Writes go on, and so it can be corrected."""
    scenario.cluster.is_managed = False
    nodes, ids = scenario.bootstrap()

    def update(node: Node, port: int) -> None:
        body = {"ID": ids[node.name], "peerURLs": [f"http://{node.host}:{port}"]}
        scenario.cluster.call(nodes[0], "cluster/member/update", body)

    for node in nodes:
        update(node, CLIENT_PORT)
    for node in nodes:
        wait_for_log(scenario, node, "cause=address_differs")
    scenario.writer.progress()
    update(nodes[0], PEER_PORT)
    # The connections end. Only the flags then tell the first member where the others are.
    restart_all(scenario, nodes[1:])
    scenario.writer.progress()
    for node in nodes[1:]:
        update(node, PEER_PORT)
    scenario.wait_until_healed(ids, [])
    # A member that also answers at its new address is dialed there without a restart.
    scenario.relays.serve(nodes[2])
    update(nodes[2], RELAY_PORT)
    wait_for_log(scenario, nodes[0], "the peer moved to a new address")
    # A true move is announced in the same way, while the member still answers at its old address.
    mover = nodes[1]
    mover.host = f"{scenario.cluster.network}.100"
    update(mover, PEER_PORT)
    scenario.cluster.pause(WATCH_SECONDS)
    scenario.cluster.write_file(nodes)
    restart_all(scenario, [mover])
    scenario.wait_until_healed(ids, [])


def deleted_files(scenario: Scenario) -> None:
    """One running member loses its log, and another all but one file. Both report it, and rewrite the files."""
    nodes, ids = scenario.bootstrap()
    for victim, pattern in zip(nodes, ("wal/0*.wal", "**/*"), strict=False):
        victim.send(signal.SIGSTOP)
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


def wrong_name_or_kind(scenario: Scenario) -> None:
    """One member is started under another's name, and a second one is listed as a witness by accident."""
    (first, second, third), ids = scenario.bootstrap()
    name, first.name = first.name, third.name
    restart_all(scenario, [first])
    second.write_file(scenario.cluster.text.replace(f"{second.host}:{PEER_PORT}", f"{second.host}:{PEER_PORT} witness"))
    wait_for_log(scenario, first, "started with a different name")
    wait_for_log(scenario, second, "is listed as a witness")
    first.name = name
    second.write_file(scenario.cluster.text)
    restart_all(scenario, [first])
    scenario.wait_until_healed(ids, [])


def half_full(scenario: Scenario) -> None:
    """A member is damaged on a disk that has no room for a second copy. It heals, and no write is refused."""
    unshare = ["unshare", "--map-root-user", "--mount"]
    may_mount = [*unshare, "mount", "-t", "tmpfs", "quorate", str(scenario.cluster.folder)]
    if not shutil.which("unshare") or subprocess.run(may_mount, check=False, capture_output=True).returncode:
        raise Skipped("a small disk needs unshare of util-linux, and the right to use it")
    scenario.megabytes = max(scenario.megabytes, 60)
    (victim, *_), ids = scenario.bootstrap(flags=FREQUENT_SNAPSHOTS)
    take_volume(victim)
    taken = victim.folder / "taken"
    (taken / "PROGRESS").write_text("damaged")
    # Beside the old data there is room for a new log and its reserve, which take 72 MiB, and for half of the values.
    size = sum(path.stat().st_size for path in taken.rglob("*")) + (72 << 20) + scenario.megabytes * 500_000
    # Only the process sees this disk, which ends with it.
    mount = f'mount -t tmpfs -o size={size},mode=700 quorate "$1" && cp -a --sparse=never "$0/." "$1" && shift'
    victim.wrapper = [*unshare, "sh", "-c", f'{mount} && exec "$@"', str(taken), str(victim.data)]
    scenario.cluster.start(victim)
    process = victim.process
    assert process

    def has_healed() -> bool:
        if any("NOSPACE alarm" in node.log() for node in scenario.cluster.nodes):
            raise Failure("the repair of one member has stopped the writes of all")
        return victim.is_ready() and not Path(f"/proc/{process.pid}/root{victim.data}/set-aside").exists()

    scenario.cluster.wait("the member to vote, and its old data to be deleted", has_healed)
    scenario.wait_until_healed(ids, [victim])
    scenario.cluster.pause(WATCH_SECONDS)
    has_healed()


def last_good_value(scenario: Scenario) -> None:
    """Of two members with data, one has a rotten value, and the other needs a new id. Its old data repairs both."""
    nodes, ids = scenario.bootstrap(witness="c", flags=FREQUENT_SNAPSHOTS)
    source, victim = (node for node in nodes if not node.is_witness)
    value = scenario.rng.randbytes(100_000)
    scenario.cluster.wait("a write", partial(scenario.writer.put, source, "large/rotten", value))
    # After some snapshots, the value is no longer replayed from the log.
    for number in range(400):
        scenario.cluster.wait("a write", partial(scenario.writer.put, source, f"small/later {number}", b"later"))

    def find_value(node: Node) -> list[tuple[Path, int]]:
        files = (path for path in (node.data / "segments").rglob("*") if path.is_file())
        return [(path, at) for path in files if (at := path.read_bytes().find(value[5000:5032])) >= 0]

    scenario.cluster.wait("the value to be in a segment", lambda: find_value(source) and find_value(victim))
    victim.kill()
    (victim.data / "PROGRESS").write_text("damaged")
    # The source needs all that the witness has, to be elected again. The restart empties its memory.
    scenario.writer.progress(10)
    scenario.writer.close()
    source.kill()
    for path, offset in find_value(source):
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(b"rotten" * 100)
    scenario.start([source, victim])
    scenario.writer.resume(source)
    scenario.wait_until_healed(ids, [victim])
    scenario.cluster.wait("the old data to be deleted", lambda: not (victim.data / "set-aside").exists())


def old_majority(scenario: Scenario) -> None:
    """After a recovery, the lost members return with their data and the line. They acknowledge no write."""
    (survivor, *lost), _ = scenario.bootstrap()
    for node in lost:
        node.kill()
    recover_from(scenario, survivor)
    scenario.writer.progress()
    old_cluster, old_revision = next(iter(scenario.writer.revisions.items()))
    if is_survivor_down := scenario.rng.random() < 0.5:
        survivor.kill()
    scenario.start(lost)
    # This is longer than an election.
    scenario.cluster.pause(2 * WATCH_SECONDS)
    if scenario.writer.revisions[old_cluster] != old_revision:
        raise Failure("the old cluster has acknowledged writes that the new one lacks")
    if is_survivor_down:
        wait_for_log(scenario, lost[0], "may have bootstrapped a new cluster")
        scenario.cluster.start(survivor)
    scenario.cluster.settle()


def old_majority_without_line(scenario: Scenario) -> None:
    """The lost members return with files that lack the line. They wait, also through a restart of the survivor."""
    (survivor, *lost), _ = scenario.bootstrap()
    old_text = scenario.cluster.text
    for node in lost:
        node.kill()
    recover_from(scenario, survivor)
    scenario.writer.progress()
    old_cluster, old_revision = next(iter(scenario.writer.revisions.items()))
    for node in lost:
        node.write_file(old_text)
    scenario.start(lost)
    scenario.cluster.pause(WATCH_SECONDS)
    survivor.kill()
    scenario.cluster.pause(2 * WATCH_SECONDS)
    if scenario.writer.revisions[old_cluster] != old_revision:
        raise Failure("the old cluster has acknowledged writes that the new one lacks")
    scenario.cluster.start(survivor)
    for node in lost:
        wait_for_log(scenario, node, "was recovered as a new cluster from the surviving member")
    # One gets the line, and the other follows the advice in its log.
    lost[0].write_file(scenario.cluster.text)
    take_volume(lost[1])
    scenario.cluster.start(lost[1])
    scenario.cluster.settle()


def survivor_put_back(scenario: Scenario) -> None:
    """The survivor of a recovery returns to its earlier disk, with the line: first alone, then beside the others."""
    (survivor, *others), _ = scenario.bootstrap()
    cluster = scenario.cluster
    for node in others:
        node.destroy()
    wait_for_log(scenario, survivor, "This member's line is")
    survivor.send(signal.SIGSTOP)
    shutil.copytree(survivor.data, survivor.folder / "earlier")
    survivor.send(signal.SIGCONT)
    scenario.start(others)
    recover_from(scenario, survivor)
    ids = cluster.settle()
    scenario.writer.progress()
    scenario.writer.close()
    old_cluster, new_cluster = scenario.writer.revisions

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
    # Nobody can tell it of the first recovery.
    if cluster.wait("a second recovery", next_cluster) == new_cluster:
        raise Failure("two clusters have one id")
    scenario.start(others)
    cluster.wait("health to name the two clusters", lambda: any("cause=other_cluster" in it.log() for it in others))
    put_back()
    scenario.wait_until_healed(ids, [survivor])
    scenario.writer.resume(survivor)
