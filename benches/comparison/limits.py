"""The limits of the machine: syncs of the disk, and a round trip on loopback. All are medians in microseconds."""

import os
import socket
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor

from .clusters import HOST

TITLES = {
    "sync_us": "write of 256 bytes and fdatasync",
    "three_syncs_us": "the same, by three processes at once",
    "round_trip_us": "TCP round trip between two processes",
}
MESSAGE = os.urandom(256)
SECONDS = 0.3
FILE_BYTES = 1 << 20


def measure(directory):
    with ProcessPoolExecutor(3) as pool:
        return {
            "sync_us": sync(directory),
            "three_syncs_us": statistics.median(pool.map(sync, [directory] * 3)),
            "round_trip_us": round_trip(pool),
        }


def median_time(action):
    times, end = [], time.perf_counter() + SECONDS
    while (began := time.perf_counter()) < end or not times:
        action()
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e6


def sync(directory):
    """Overwrites blocks that exist, which is the cheapest durable write."""
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(FILE_BYTES // 4096):
            file.write(bytes(4096))
        os.fsync(file)

        def append():
            file.seek(file.tell() % FILE_BYTES)
            file.write(MESSAGE)
            os.fdatasync(file)

        return median_time(append)


def round_trip(pool):
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(60)
        pool.submit(echo, listener.getsockname())
        with listener.accept()[0] as connection:

            def exchange():
                connection.sendall(MESSAGE)
                connection.recv(len(MESSAGE), socket.MSG_WAITALL)

            return median_time(exchange)


def echo(address):
    with socket.create_connection(address) as connection:
        while message := connection.recv(len(MESSAGE), socket.MSG_WAITALL):
            connection.sendall(message)
