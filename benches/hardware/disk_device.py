"""Serves a disk image as a single FUSE file whose writes and flushes are delayed and counted. Reads are not delayed.

The arguments are file descriptors: the shared page, the FUSE connection and the image. <linux/fuse.h> defines the
message layouts.
"""

import ctypes
import errno
import heapq
import mmap
import os
import random
import select
import stat
import struct
import sys
import time
from enum import IntEnum

REQUEST_HEADER = struct.Struct("=4xIQ24x")  # opcode, request id
REPLY_HEADER = struct.Struct("=IiQ")  # length, negated errno, request id
TRANSFER = struct.Struct("=8xQI20x")  # offset, size
FALLOCATE = struct.Struct("=8xQQ8x")  # offset, size
INIT_REPLY = struct.Struct("=II4xIH2xI4xH34x")  # major, minor, flags, max_background, max_write, max_pages
GETATTR_REPLY = struct.Struct("=Q8xQQ44xII20x")  # seconds valid, inode, size, mode, links
STATFS_REPLY = struct.Struct("=40xI36x")  # block size
OPEN_REPLY = struct.Struct("=8xI4x")  # flags
WRITE_REPLY = struct.Struct("=I4x")  # size

FUSE_BIG_WRITES = 1 << 5
FUSE_ASYNC_DIO = 1 << 15
FUSE_MAX_PAGES = 1 << 22
FOPEN_DIRECT_IO = 1
PUNCH_HOLE_AND_KEEP_SIZE = 3
MAX_WRITE_BYTES = 1 << 20
LIBC = ctypes.CDLL(None, use_errno=True)


class Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    FSYNC = 20
    INIT = 26
    INTERRUPT = 36
    FALLOCATE = 43


class DiskState(ctypes.Structure):
    """The settings and the counter of a disk, in shared memory. Times are in seconds."""

    _fields_ = [
        (name, ctypes.c_double)
        for name in ("write", "flush", "jitter", "time_per_byte", "time_per_write", "stalled_until", "written_bytes")
    ]


class FuseServer:
    def __init__(self, state: DiskState, connection: int, image: int) -> None:
        self.state = state
        self.connection = connection
        self.image = image
        self.busy_until = 0.0
        # A heap of completion time, request id and reply.
        self.pending: list[tuple[float, int, bytes]] = []

    def run(self) -> None:
        buffer = memoryview(bytearray(MAX_WRITE_BYTES + mmap.PAGESIZE))
        while True:
            timeout = max(0, self.pending[0][0] - time.monotonic()) if self.pending else None
            if select.select([self.connection], [], [], timeout)[0]:
                size = os.readv(self.connection, [buffer])
                opcode, request = REQUEST_HEADER.unpack_from(buffer)
                self.handle(opcode, request, buffer[REQUEST_HEADER.size : size])
            while self.pending and self.pending[0][0] <= time.monotonic():
                _, request, body = heapq.heappop(self.pending)
                self.reply(request, body)

    def handle(self, opcode: int, request: int, body: memoryview) -> None:
        match opcode:
            case Opcode.WRITE:
                self.write(request, body)
            case Opcode.FSYNC:
                done = self.occupy(self.state.flush + random.random() * self.state.jitter)
                heapq.heappush(self.pending, (done, request, b""))
            case Opcode.READ:
                offset, size = TRANSFER.unpack_from(body)
                self.reply(request, os.pread(self.image, size, offset))
            case Opcode.FALLOCATE:
                # A loop device sends this request only to discard or zero a range.
                extent = map(ctypes.c_int64, FALLOCATE.unpack_from(body))
                failed = LIBC.fallocate(self.image, PUNCH_HOLE_AND_KEEP_SIZE, *extent)
                self.reply(request, error=ctypes.get_errno() if failed else 0)
            case Opcode.INIT:
                flags = FUSE_BIG_WRITES | FUSE_ASYNC_DIO | FUSE_MAX_PAGES
                self.reply(request, INIT_REPLY.pack(7, 31, flags, 64, MAX_WRITE_BYTES, MAX_WRITE_BYTES // mmap.PAGESIZE))
            case Opcode.GETATTR:
                self.reply(request, GETATTR_REPLY.pack(86_400, 1, os.fstat(self.image).st_size, stat.S_IFREG | 0o600, 1))
            case Opcode.STATFS:
                self.reply(request, STATFS_REPLY.pack(4096))
            case Opcode.OPEN:
                self.reply(request, OPEN_REPLY.pack(FOPEN_DIRECT_IO))
            case Opcode.FORGET | Opcode.INTERRUPT:
                pass
            case _:
                self.reply(request, error=errno.ENOSYS)

    def write(self, request: int, body: memoryview) -> None:
        offset, size = TRANSFER.unpack_from(body)
        # Writes queue for throughput and IOPS, but their latencies overlap.
        done = self.occupy(max(size * self.state.time_per_byte, self.state.time_per_write)) + self.state.write
        if os.pwrite(self.image, body[TRANSFER.size :], offset) != size:
            raise OSError("the file system that holds the disk image is full")
        self.state.written_bytes += size
        heapq.heappush(self.pending, (done, request, WRITE_REPLY.pack(size)))

    def occupy(self, seconds: float) -> float:
        """Queues an operation behind all earlier ones, and returns its completion time."""
        self.busy_until = max(self.busy_until, time.monotonic(), self.state.stalled_until) + seconds
        return self.busy_until

    def reply(self, request: int, body: bytes = b"", error: int = 0) -> None:
        os.writev(self.connection, [REPLY_HEADER.pack(REPLY_HEADER.size + len(body), -error, request), body])


if __name__ == "__main__":
    shared, fuse, backing = map(int, sys.argv[1:])
    print("ready", flush=True)
    FuseServer(DiskState.from_buffer(mmap.mmap(shared, 0)), fuse, backing).run()
