"""Relays in front of the peer ports, which can cut a node off from all others in both directions."""

import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from launcher import PEER_PORT, RELAY_PORT, Cluster, Node

CHUNK_BYTES = 1 << 16
METERED_BYTES_PER_SECOND = 1_000_000


class Relays:
    """While a node is cut off, its connections stay open and carry nothing, as when a network drops packets."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.changed = threading.Condition()
        self.cut_off: Node | None = None
        # This node receives only a few kilobytes a second on each connection.
        self.slow: Node | None = None
        # The connections to this node are limited to METERED_BYTES_PER_SECOND each, and their bytes are counted.
        self.metered: Node | None = None
        self.metered_bytes = 0
        self.listeners: list[socket.socket] = []

    def serve(self, node: Node) -> None:
        self.listeners.append(socket.create_server((node.host, RELAY_PORT)))
        threading.Thread(target=self.accept, args=(self.listeners[-1], node), daemon=True).start()

    def cut(self, node: Node | None) -> None:
        with self.changed:
            self.cut_off = node
            self.changed.notify_all()

    def close(self) -> None:
        self.cut(None)
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def accept(self, listener: socket.socket, target: Node) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self.relay, args=(listener.accept()[0], target), daemon=True).start()

    def relay(self, incoming: socket.socket, target: Node) -> None:
        # Finding the caller is slow, so it is done only while a node is cut off.
        caller = cache(partial(self.caller, incoming))

        def hold() -> None:
            if (node := self.cut_off) and (node is target) != (node is caller()):
                with self.changed:
                    self.changed.wait_for(lambda: self.cut_off is not node)

        def pace(sent: int) -> int:
            if self.metered is target:
                with self.changed:
                    self.metered_bytes += sent
                time.sleep(sent / METERED_BYTES_PER_SECOND)
            if self.slow is not target:
                return CHUNK_BYTES
            time.sleep(0.05)
            return 200

        with suppress(OSError), incoming:
            hold()
            with socket.create_connection((target.host, PEER_PORT)) as outgoing:
                back = threading.Thread(target=copy, args=(outgoing, incoming, hold, lambda _: CHUNK_BYTES), daemon=True)
                back.start()
                copy(incoming, outgoing, hold, pace)
                back.join()

    def caller(self, incoming: socket.socket) -> Node | None:
        """The node that has opened a connection. All call from 127.0.0.1, so only the socket's owner tells."""
        addresses = f"{in_hex(*incoming.getpeername())} {in_hex(*incoming.getsockname())}"
        with open("/proc/net/tcp") as table:
            inode = next((line.split()[9] for line in table if addresses in line), None)
        return next((node for node in self.cluster.nodes if f"socket:[{inode}]" in open_files(node)), None)


def copy(source: socket.socket, sink: socket.socket, hold: Callable[[], None], pace: Callable[[int], int]) -> None:
    """`pace` gets the size of the previous chunk, and returns the limit for the next one."""
    data = b""
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(pace(len(data))):
            hold()
            sink.sendall(data)
    with suppress(OSError):
        hold()
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


def in_hex(host: str, port: int) -> str:
    return f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}"


def open_files(node: Node) -> set[str]:
    files = set()
    if process := node.process:
        with suppress(OSError):
            for link in Path(f"/proc/{process.pid}/fd").iterdir():
                with suppress(OSError):
                    files.add(os.readlink(link))
    return files
