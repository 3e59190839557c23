#!/usr/bin/env -S python3 -B
"""The launcher for scripts that are not in Python: command.py VERB FOLDER [ARGUMENT...]

  open FOLDER PID PROGRAM NAME...  makes the folder for these members, and prints their network, such as 127.100.5
  start-all FOLDER [FLAG...]       starts all members, waits until they are healthy, and prints their endpoints
  start FOLDER N [FLAG...]         starts node N, and prints its process id; a node after the members is alone
  restart FOLDER                   starts the members that were ended, and waits until all are healthy
  healthy FOLDER                   waits until all members are healthy
  leader FOLDER                    prints the number of the leader
  kill-leader FOLDER               kills the leader, and prints its number
  kill|stop FOLDER N               ends node N with SIGKILL or SIGTERM
  wait FOLDER N                    waits until node N has ended by itself
  destroy FOLDER N                 kills node N, and empties its data directory
  stop-all FOLDER                  ends all nodes with SIGTERM, and fails if one has ever panicked
  log FOLDER                       prints the last lines of all logs; the whole ones are FOLDER/N-NAME/log
  close FOLDER                     kills all nodes, and removes the folder

Node N has the address NETWORK.N, with the port 26379 for clients and 26380 for peers. `open` leaves a process that
owns the nodes and carries out the other verbs. It closes the cluster by itself when the process PID has ended.
"""

import json
import os
import shutil
import signal
import socket
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path

from launcher import CLIENT_PORT, STOP_SIGNALS, Cluster, Failure, Node, interrupted


def main() -> None:
    match sys.argv[1:]:
        case ["open", folder, owner, program, *names] if owner.isdigit() and names:
            open_cluster(Path(folder).resolve(), int(owner), Path(program).resolve(), names)
        case [verb, folder, *arguments] if verb != "open":
            ask(Path(folder), [verb, *arguments])
        case _:
            sys.exit(__doc__)


def open_cluster(folder: Path, owner: int, program: Path, names: list[str]) -> None:
    for stop in STOP_SIGNALS:
        signal.signal(stop, lambda *_: interrupted.set())
    folder.mkdir(mode=0o700)
    cluster = Cluster(program, folder)
    cluster.is_managed = False
    cluster.enlist(names)
    listener = socket.create_server(socket_in(folder), family=socket.AF_UNIX)
    if os.fork():
        print(cluster.network)
        return
    # The caller reads the output until no process has it open.
    for stream in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), stream)
    listener.settimeout(0.1)
    try:
        while not interrupted.is_set() and Path(f"/proc/{owner}").exists():
            with suppress(TimeoutError):
                threading.Thread(target=answer, args=(cluster, listener.accept()[0]), daemon=True).start()
    finally:
        cluster.close()
        shutil.rmtree(folder, ignore_errors=True)


def socket_in(folder: Path) -> str:
    """A short name for the cluster's socket, because the path of a socket may have only 107 bytes."""
    return f"/proc/self/fd/{os.open(folder, os.O_PATH)}/socket"


def ask(folder: Path, words: list[str]) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(socket_in(folder))
        connection.sendall(f"{json.dumps(words)}\n".encode())
        output, error = json.loads(connection.makefile().read() or '[null, "the cluster was closed"]')
    if error:
        sys.exit(error)
    if output:
        print(output)


def answer(cluster: Cluster, connection: socket.socket) -> None:
    words = json.loads(connection.makefile().readline())
    try:
        reply = [carry_out(cluster, words), None]
    except Exception as error:  # noqa: BLE001 (the caller reports it)
        reply = [None, f"{words[0]} has failed: {error}"]
    with closing(connection):
        connection.sendall(json.dumps(reply).encode())
        if words == ["close"]:
            # The connection stays open until this process ends, so the caller waits for the cleanup.
            connection.detach()
            interrupted.set()


def carry_out(cluster: Cluster, words: list[str]) -> str | int | None:
    match words:
        case ["start-all", *flags]:
            for node in cluster.listed:
                start(cluster, node, flags)
            wait_until_healthy(cluster)
            return ",".join(f"{node.host}:{CLIENT_PORT}" for node in cluster.listed)
        case ["start", number, *flags]:
            return start(cluster, find(cluster, number), flags)
        case ["restart"]:
            for node in cluster.listed:
                if not node.process:
                    cluster.start(node)
            wait_until_healthy(cluster)
        case ["healthy"]:
            wait_until_healthy(cluster)
        case ["leader"]:
            return cluster.nodes.index(cluster.leader()) + 1
        case ["kill-leader"]:
            leader = cluster.leader()
            leader.kill()
            return cluster.nodes.index(leader) + 1
        case ["kill", number]:
            find(cluster, number).kill()
        case ["stop", number]:
            find(cluster, number).stop()
        case ["wait", number]:
            find(cluster, number).wait_for_exit()
        case ["destroy", number]:
            find(cluster, number).destroy()
        case ["stop-all"]:
            stop_all(cluster)
        case ["log"]:
            return cluster.last_lines()
        case ["close"]:
            cluster.close()
        case _:
            raise Failure(f"the verb or its arguments are wrong\n{__doc__}")
    return None


def find(cluster: Cluster, number: str) -> Node:
    """The node with that number. The next free number makes a new one."""
    if int(number) == len(cluster.nodes) + 1:
        node = cluster.add(f"n{number}")
        node.write_file(f"{node.name}={node.host}:{cluster.listed_port}")
    if not 1 <= int(number) <= len(cluster.nodes):
        raise Failure(f"there is no node {number}")
    return cluster.nodes[int(number) - 1]


def start(cluster: Cluster, node: Node, flags: list[str]) -> int:
    if node.process is not None:
        raise Failure(f"{node.name} is already started")
    node.flags = flags
    cluster.start(node)
    assert node.process
    return node.process.pid


def wait_until_healthy(cluster: Cluster) -> None:
    cluster.wait("healthy members", lambda: all('"true"' in node.probe("/health")[1] for node in cluster.listed))


def stop_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        node.stop()
    if panics := [line for node in cluster.nodes for line in node.whole_log().splitlines() if "panic" in line.lower()]:
        raise Failure("\n".join(panics))


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"{' '.join(sys.argv[:3])}: {error}")
