"""Measures the simulated hardware itself, without a server."""

import os
import socket
import statistics
import time
import timeit
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from .disk import Disk
from .network import Host

SAMPLES = 5
TIMEOUT_SECONDS = 60
MEGABYTE = 1_000_000


def fsync_ms(disk: Disk) -> float:
    """The median time to overwrite and sync one block."""
    with (disk.directory / "probe").open("wb") as file:

        def write() -> None:
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file.fileno())

        return 1000 * statistics.median(timeit.repeat(write, number=1, repeat=SAMPLES))


def rtt_ms(first: Host, second: Host) -> float:
    with connection(first, second) as (client, server):

        def exchange() -> None:
            client.sendall(b"x")
            server.sendall(server.recv(1))
            client.recv(1)

        return 1000 * statistics.median(timeit.repeat(exchange, number=1, repeat=SAMPLES))


def transfer_seconds(source: Host, destination: Host, megabytes: int) -> float:
    """The time to send this much data over one new TCP connection."""
    with ThreadPoolExecutor(1) as thread, connection(source, destination) as (client, server):

        def send() -> None:
            for _ in range(megabytes):
                client.sendall(bytes(MEGABYTE))
            client.shutdown(socket.SHUT_WR)

        buffer = bytearray(MEGABYTE)
        began = time.monotonic()
        sending = thread.submit(send)
        while server.recv_into(buffer):
            pass
        sending.result()
        return time.monotonic() - began


@contextmanager
def connection(source: Host, destination: Host) -> Iterator[tuple[socket.socket, socket.socket]]:
    with source.tcp_socket() as client, destination.tcp_socket() as listener:
        listener.bind((destination.address, 0))
        listener.listen()
        client.settimeout(TIMEOUT_SECONDS)
        client.connect(listener.getsockname())
        with listener.accept()[0] as server:
            server.settimeout(TIMEOUT_SECONDS)
            yield client, server
