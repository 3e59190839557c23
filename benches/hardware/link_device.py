"""Forwards IPv4 packets between TUN devices with a delay and a bandwidth limit. Each link preserves packet order.

The arguments are file descriptors: the shared page, then one TUN device per host. Host 0 has the address ending in 1.
"""

import ctypes
import heapq
import itertools
import mmap
import os
import random
import select
import sys
import time

# Like a router, a link drops the packets that would wait longer than this for bandwidth.
QUEUE_SECONDS = 0.1
MAX_PACKET_BYTES = 2048
PACKETS_PER_TURN = 32
LAST_BYTE_OF_DESTINATION = 19


class LinkState(ctypes.Structure):
    """One direction of a link, in shared memory. Times are in seconds."""

    _fields_ = [
        (name, ctypes.c_double) for name in ("delay", "jitter", "time_per_byte", "sent_bytes", "busy_until", "last_arrival")
    ]

    def send(self, size: int, now: float) -> float | None:
        """Returns the arrival time of a packet, or None if it is dropped."""
        self.sent_bytes += size
        if self.busy_until > now + QUEUE_SECONDS:
            return None
        self.busy_until: float = max(self.busy_until, now) + size * self.time_per_byte
        self.last_arrival: float = max(self.last_arrival, self.busy_until + self.delay + random.random() * self.jitter)
        return self.last_arrival


def link_states(page: mmap.mmap, hosts: int) -> dict[tuple[int, int], LinkState]:
    """The links by source and destination."""
    pairs = itertools.permutations(range(hosts), 2)
    return {pair: LinkState.from_buffer(page, index * ctypes.sizeof(LinkState)) for index, pair in enumerate(pairs)}


class Router:
    def __init__(self, page: mmap.mmap, devices: list[int]) -> None:
        self.devices = devices
        self.links = link_states(page, len(devices))
        self.sequence = itertools.count()
        # A heap of arrival time, sequence number, destination and packet.
        self.in_flight: list[tuple[float, int, int, bytes]] = []

    def run(self) -> None:
        while True:
            timeout = max(0, self.in_flight[0][0] - time.monotonic()) if self.in_flight else None
            # Unlike poll, select does not round its timeout up to a millisecond.
            for device in select.select(self.devices, [], [], timeout)[0]:
                self.receive(self.devices.index(device))
            now = time.monotonic()
            while self.in_flight and self.in_flight[0][0] <= now:
                _, _, destination, packet = heapq.heappop(self.in_flight)
                os.write(self.devices[destination], packet)

    def receive(self, source: int) -> None:
        for _ in range(PACKETS_PER_TURN):
            try:
                packet = os.read(self.devices[source], MAX_PACKET_BYTES)
            except BlockingIOError:
                return
            is_ipv4 = packet[0] >> 4 == 4
            destination = packet[LAST_BYTE_OF_DESTINATION] - 1
            link = self.links.get((source, destination))
            if is_ipv4 and link and (arrival := link.send(len(packet), time.monotonic())):
                heapq.heappush(self.in_flight, (arrival, next(self.sequence), destination, packet))


if __name__ == "__main__":
    shared, *tunnels = map(int, sys.argv[1:])
    print("ready", flush=True)
    Router(mmap.mmap(shared, 0), tunnels).run()
