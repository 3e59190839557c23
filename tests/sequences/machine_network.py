"""A private network in which each machine has its own network namespace. It needs root."""

import ctypes
import itertools
import os
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

from launcher import Node, Skipped

SUBNET = "10.0.0"
CLONE_NEWNET = 0x40000000
# No interface has this address, so packets to it are dropped without an error.
BLACK_HOLE = "02:00:00:00:00:00"


@contextmanager
def private_network() -> Iterator["Network"]:
    """Moves this thread, and the threads and processes that it starts, to a namespace that reaches all machines."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as original, ExitStack() as cleanup:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise Skipped("network namespaces need root")
        cleanup.callback(libc.setns, original.fileno(), CLONE_NEWNET)
        ip([], "link set lo up", "link add lan type bridge", f"addr add {SUBNET}.254/24 dev lan", "link set lan up")
        yield Network(cleanup)


def ip(prefix: list[str], *commands: str) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Network:
    """The machines. A node's `wrapper` runs a command on its machine."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.hosts = (f"{SUBNET}.{number}" for number in itertools.count(1))

    def connect(self, node: Node) -> None:
        """Gives the node a new machine with a new address."""
        # The namespace lasts until this process's standard input is closed.
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = self.cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout
        os.read(holder.stdout.fileno(), 1)

        node.host = next(self.hosts)
        node.wrapper = ["nsenter", f"--target={holder.pid}", "--net"]
        port = f"to{holder.pid}"
        ip([], f"link add {port} type veth peer name eth0 netns {holder.pid}", f"link set {port} master lan up")
        ip(node.wrapper, f"addr add {node.host}/24 dev eth0", "link set eth0 up", "link set lo up")

    @contextmanager
    def partition(self, side: Iterable[Node], other_side: Iterable[Node]) -> Iterator[None]:
        """Drops the packets between the two sides. Clients still reach both."""
        links = [link for pair in itertools.product(side, other_side) for link in (pair, pair[::-1])]
        for sender, receiver in links:
            ip(sender.wrapper, f"neigh replace {receiver.host} lladdr {BLACK_HOLE} dev eth0 nud permanent")
        yield
        for sender, receiver in links:
            ip(sender.wrapper, f"neigh del {receiver.host} dev eth0")
