"""Private namespaces, and the background processes that simulate devices in them."""

import ctypes
import mmap
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

# The kernel removes all processes, mounts and networks of such a command when it exits, or when its parent does.
UNSHARE = [
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
]
PACKAGES = {
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
    **dict.fromkeys(["mount", "losetup"], "mount"),
    **dict.fromkeys(["unshare", "nsenter", "setpriv", "findmnt"], "util-linux"),
}
MODULES = {"/dev/net/tun": "tun", "/dev/fuse": "fuse", "/dev/loop-control": "loop"}
LIBC = ctypes.CDLL(None, use_errno=True)


def check_prerequisites() -> None:
    """Raises an OSError that lists everything that this machine lacks."""
    missing = [f"{name} (install {package})" for name, package in PACKAGES.items() if not shutil.which(name)]
    missing += [f"{path} (run `modprobe {module}`)" for path, module in MODULES.items() if not Path(path).exists()]
    if os.geteuid() != 0:
        missing.append("root privileges (use sudo)")
    if not missing and subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        missing.append("permission to create namespaces (a container must be privileged)")
    if missing:
        raise OSError(f"simulated hardware requires {', '.join(missing)}")


def execute(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout.strip()


def call_libc(function: str, *arguments: bytes | int) -> None:
    if getattr(LIBC, function)(*arguments):
        raise OSError(f"{function} failed: {os.strerror(ctypes.get_errno())}")


@contextmanager
def device_process(script: str, descriptors: list[int]) -> Iterator[mmap.mmap]:
    """Runs a simulator, which takes over the descriptors. Yields a shared page for its settings and counters."""
    shared = os.memfd_create("device")
    os.ftruncate(shared, mmap.PAGESIZE)
    page = mmap.mmap(shared, 0)
    descriptors = [shared, *descriptors]
    # The last process to leave a mount namespace flushes its file systems. A disk simulator would wait for itself
    # forever, so it gets a separate namespace. The priority keeps busy servers from delaying a device.
    command = ["unshare", "--mount", "nice", "-n", "-15", sys.executable, "-I", script, *map(str, descriptors)]
    with subprocess.Popen(command, pass_fds=descriptors, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            for descriptor in descriptors:
                os.close(descriptor)
            if not (process.stdout and process.stdout.readline()):
                raise OSError(f"{script} did not start")
            yield page
            if process.poll() is not None:
                raise OSError(f"{script} exited early with status {process.returncode}")
        finally:
            process.kill()
