"""Hosts in network namespaces. Clients reach them through a bridge, and peers optionally through link_device.py."""

import fcntl
import itertools
import math
import os
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import link_device
from .isolation import call_libc, device_process, execute

NAMESPACES = Path("/run/netns")
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


@dataclass(frozen=True)
class Host:
    name: str
    address: str

    def wrapper(self) -> list[str]:
        """The prefix that runs a command on this host."""
        return ["nsenter", f"--net={NAMESPACES / self.name}"]

    def tcp_socket(self) -> socket.socket:
        def create() -> socket.socket:
            with (NAMESPACES / self.name).open() as namespace:
                call_libc("setns", namespace.fileno(), 0)
            return socket.socket()

        # Only the temporary thread enters the namespace. The socket stays in it.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(create).result()


@dataclass(frozen=True)
class LinkSpeed:
    rtt_ms: float = 0
    # Each packet takes up to this much longer.
    jitter_ms: float = 0
    megabits_per_second: float = math.inf


@dataclass
class Network:
    links: dict[tuple[int, int], link_device.LinkState]

    def set_speed(self, first: int, second: int, speed: LinkSpeed) -> None:
        for link in (self.links[first, second], self.links[second, first]):
            link.delay = speed.rtt_ms / 2000
            link.jitter = speed.jitter_ms / 1000
            link.time_per_byte = 8e-6 / speed.megabits_per_second

    def sent_bytes(self) -> float:
        """The total size of all IP packets between hosts."""
        return sum(link.sent_bytes for link in self.links.values())


def ip(words: str) -> None:
    execute("ip", *words.split())


def create_hosts(*, ipv6: bool = False) -> list[Host]:
    """Creates three hosts, which exist until this process exits."""
    if os.getpid() != 1:
        raise OSError("hosts must be created in private namespaces: start this process with isolation.UNSHARE")
    NAMESPACES.mkdir(exist_ok=True)
    execute("mount", "-t", "tmpfs", "tmpfs", NAMESPACES)
    # These ranges are reserved for documentation.
    prefix, suffix = ("2001:db8::", "/64 nodad") if ipv6 else ("192.0.2.", "/24")
    ip("link set lo up")
    ip("link add switch up type bridge")
    ip(f"address add dev switch {prefix}99{suffix}")
    hosts = [Host(f"n{number}", f"{prefix}{number}") for number in (1, 2, 3)]
    for host in hosts:
        ip(f"netns add {host.name}")
        ip(f"link add {host.name} up master switch type veth peer name eth0 netns {host.name}")
        ip(f"-n {host.name} address add dev eth0 {host.address}{suffix}")
        ip(f"-n {host.name} link set eth0 up")
        ip(f"-n {host.name} link set lo up")
        if ipv6:
            ip(f"-n {host.name} -4 address flush lo")
    return hosts


@contextmanager
def simulated_network(hosts: list[Host]) -> Iterator[Network]:
    """Routes the traffic between IPv4 hosts through links that add no delay until their speed is set."""
    tunnels = [create_tunnel(host) for host in hosts]
    for host, peer in itertools.permutations(hosts, 2):
        # The metric lets a blackhole route take precedence. CUBIC makes results independent of the machine's default.
        ip(f"-n {host.name} route add {peer.address} dev peers metric 100 congctl cubic")
    with device_process(link_device.__file__, tunnels) as page:
        yield Network(link_device.link_states(page, len(hosts)))


def create_tunnel(host: Host) -> int:
    tunnel = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", b"peers", IFF_TUN | IFF_NO_PI))
    ip(f"link set dev peers netns {host.name}")
    ip(f"-n {host.name} address add dev peers {host.address}/32")
    ip(f"-n {host.name} link set dev peers txqueuelen 20000 up")
    return tunnel
