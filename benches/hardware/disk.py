"""An ext4 file system on a loop device, backed by the file that disk_device.py serves."""

import math
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import disk_device
from .isolation import call_libc, device_process, execute

IMAGE_BYTES = 16 << 30
MNT_DETACH = 2


@dataclass(frozen=True)
class DiskSpeed:
    write_ms: float = 0
    flush_ms: float = 0
    # Each flush takes up to this much longer.
    jitter_ms: float = 0
    megabytes_per_second: float = math.inf
    iops: float = math.inf


@dataclass
class Disk:
    directory: Path
    state: disk_device.DiskState

    def set_speed(self, speed: DiskSpeed) -> None:
        self.state.write = speed.write_ms / 1000
        self.state.flush = speed.flush_ms / 1000
        self.state.jitter = speed.jitter_ms / 1000
        self.state.time_per_byte = 1e-6 / speed.megabytes_per_second
        self.state.time_per_write = 1 / speed.iops

    def stall(self, seconds: float) -> None:
        """Holds back new writes and flushes for this long. Returns immediately."""
        self.state.stalled_until = time.monotonic() + seconds


@contextmanager
def mounted_disk(directory: Path, *, has_journal: bool) -> Iterator[Disk]:
    """Creates the directory and mounts a new disk on it. The disk adds no delay until its speed is set."""
    directory.mkdir()
    file = directory.with_suffix(".device")
    file.touch()
    image = create_image(directory.with_suffix(".image"), has_journal=has_journal)
    fuse = os.open("/dev/fuse", os.O_RDWR)
    call_libc("mount", b"disk", bytes(file), b"fuse", 0, b"fd=%d,rootmode=100000,user_id=0,group_id=0,allow_other" % fuse)
    with ExitStack() as cleanup:
        cleanup.callback(call_libc, "umount2", bytes(file), MNT_DETACH)
        page = cleanup.enter_context(device_process(disk_device.__file__, [fuse, image]))
        # The kernel detaches a loop device that `mount` has set up when the file system is unmounted.
        execute("mount", "-t", "ext4", "-o", "loop", file, directory)
        cleanup.callback(call_libc, "umount2", bytes(directory), MNT_DETACH)
        # Without direct I/O, a loop device issues only one write at a time.
        execute("losetup", "--direct-io=on", execute("findmnt", "--noheadings", "--output=SOURCE", directory))
        disk = Disk(directory, disk_device.DiskState.from_buffer(page))
        cleanup.callback(disk.set_speed, DiskSpeed())
        yield disk


def create_image(path: Path, *, has_journal: bool) -> int:
    """Returns the descriptor of a formatted sparse file, which is already unlinked."""
    image = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    os.ftruncate(image, IMAGE_BYTES)
    journal = "has_journal" if has_journal else "^has_journal"
    # Lazy initialization of the inode tables would be counted as the server's writes.
    execute("mkfs.ext4", "-q", "-N", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=1", "-O", journal, path)
    path.unlink()
    return image
