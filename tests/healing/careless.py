"""Trials in which an operator makes a mistake and undoes it. The cluster must then be whole, with the same ids."""

import shutil
import signal
import subprocess
from functools import partial

from processes import CLIENT_PORT, PEER_PORT, Failure, Node, encode
from steps import WATCH_SECONDS, Trial, return_volume


def wait_for_log(trial: Trial, node: Node, words: str) -> None:
    trial.cluster.wait(f"the log of {node.name} to say {words!r}", lambda: words in node.log())


def restart_all(trial: Trial, nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()
    trial.start(nodes)


def wrong_port(trial: Trial) -> None:
    """Every file has the port for clients on every line, also while all members restart."""
    nodes, ids = trial.begin()
    for node in nodes:
        node.write_file(trial.cluster.text.replace(f":{PEER_PORT}", f":{CLIENT_PORT}"))
    wait_for_log(trial, trial.cluster.leader(), "the list of members has changed")
    trial.cluster.pause(WATCH_SECONDS)
    restart_all(trial, nodes)
    trial.writer.progress()
    wait_for_log(trial, nodes[0], "has a list of members that differs")
    trial.cluster.write_file(nodes)
    trial.healed(ids, [])


def cut_off_file(trial: Trial) -> None:
    """The leader's file lists only the leader, while another member is down for long."""
    nodes, ids = trial.begin()
    leader = trial.cluster.leader()
    follower = next(node for node in nodes if node is not leader)
    leader.write_file(f"{leader.name}={leader.host}:{PEER_PORT}")
    follower.kill()
    # This takes longer than the silence after which an unlisted member is removed.
    wait_for_log(trial, leader, "has a list of members that differs")
    trial.cluster.write_file(nodes)
    trial.cluster.start(follower)
    trial.healed(ids, [])


def empty_and_alone(trial: Trial) -> None:
    """A member loses its volume, and its file lists only itself. It must begin no cluster."""
    (victim, *_), ids = trial.begin()
    victim.destroy()
    victim.write_file(f"{victim.name}={victim.host}:{PEER_PORT}")
    trial.cluster.start(victim)
    wait_for_log(trial, victim, "expects a member at its address")
    trial.waits(victim)
    victim.write_file(trial.cluster.text)
    trial.healed(ids, [victim])


def copies_elsewhere(trial: Trial) -> None:
    """Copies of all directories run at other addresses with their own file. Then each original restarts."""
    nodes, ids = trial.begin()
    copies = [trial.cluster.add(node.name) for node in nodes]
    for node, copy in zip(nodes, copies, strict=True):
        node.kill()
        shutil.copytree(node.data, copy.data, dirs_exist_ok=True)
        trial.cluster.start(node)
        trial.healed(ids, [])
        copy.write_file("\n".join(f"{each.name}={each.host}:{PEER_PORT}" for each in copies))
    # The second start of a copy has a higher number than that of its original.
    for _ in range(2):
        restart_all(trial, copies)
        for copy in copies:
            wait_for_log(trial, copy, "runs on a copy")
    for node in nodes:
        restart_all(trial, [node])
        trial.healed(ids, [])


def all_move(trial: Trial) -> None:
    """All members move at once, two of them to another's old address. No leader can record that."""
    nodes, ids = trial.begin()
    hosts = [f"{trial.cluster.network}.100", *(node.host for node in nodes)]
    for node, host in zip(nodes, hosts, strict=False):
        node.kill()
        node.host = host
    trial.cluster.write_file(nodes)
    trial.start(nodes)
    if trial.cluster.settle() != ids:
        raise Failure("a member that has only moved has got a new id")

    def is_recorded(node: Node) -> bool:
        members = node.call("cluster/member/list", {})["members"]
        return f"{node.host}:{PEER_PORT}" in str([it["peerURLs"] for it in members if it["ID"] == ids[node.name]])

    for node in nodes:
        trial.cluster.wait(f"the new address of {node.name}", partial(is_recorded, node))


def two_put_back(trial: Trial) -> None:
    """Two machines return to earlier disks and go on. The third keeps the writes that they lack, also after a restart."""
    nodes, _ = trial.begin()
    trial.writer.close()
    cluster, leader = trial.cluster, trial.cluster.leader()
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
        node.flags = ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
    trial.start(earlier)
    put(leader, "second history", 1)
    keeper.send(signal.SIGCONT)
    wait_for_log(trial, keeper, "Both histories are kept")
    keeper.kill()
    put(leader, "second history", 300)
    cluster.start(keeper)
    cluster.pause(WATCH_SECONDS)
    wait_for_log(trial, keeper, "that a leader has lacked")
    keeper.kill()
    backup = keeper.folder / "backup.db"
    command = [str(cluster.binary), "snapshot", "save", str(backup), "--data-dir", str(keeper.data)]
    subprocess.run(command, check=True, capture_output=True)
    if b"only here" not in backup.read_bytes():
        raise Failure("the last copy of 40 acknowledged writes was overwritten")
    # The operator chooses the second history.
    keeper.destroy()
    cluster.start(keeper)
    cluster.settle()
    trial.writer.stopped.clear()
    trial.writer.follow(leader)


def renamed(trial: Trial) -> None:
    """An empty process with a new name takes the address of a member, and all files say so."""
    nodes, ids = trial.begin()
    nodes[0].destroy()
    nodes[0].name = "renamed"
    trial.cluster.write_file(nodes)
    trial.cluster.start(nodes[0])
    trial.healed(ids, [])
