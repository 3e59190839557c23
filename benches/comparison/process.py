"""Child processes, and the resources that Linux counts for them."""

import contextlib
import http.client
import os
import re
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# The settings and logins of the user's own cluster must not reach the measured ones.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "QUORATE_"))}


class Failure(Exception):
    """A step failed. The text is for the user."""


def say(text):
    print(text, file=sys.stderr, flush=True)


def run(command, timeout=600, cwd=None, **variables):
    """Runs a command to its end, and returns its output."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words, capture_output=True, text=True, timeout=timeout, cwd=cwd, env=ENVIRONMENT | variables
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"cannot run {words[0]}: {error}") from error
    if done.returncode:
        raise Failure(f"`{' '.join(words[:4])}` failed: {(done.stderr or done.stdout).strip()[-500:]}")
    return done.stdout


def spawn(command, **streams):
    words = [str(word) for word in command]
    return subprocess.Popen(words, stdin=subprocess.DEVNULL, text=True, env=ENVIRONMENT, **streams)


def wait_until(what, condition, seconds=60, pause=0.05):
    """Returns the first true result of `condition`. A connection that fails counts as false."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException):
            if result := condition():
                return result
        time.sleep(pause)
    raise Failure(f"waited {seconds} s in vain until {what}")


def cpu_seconds(pid):
    """The user and system time of all threads. The clock's id is that of clock_getcpuclockid(3)."""
    return time.clock_gettime((~pid << 3) | 2)


def resident_bytes(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def device_bytes_written(directory):
    """All bytes written to the block device of a directory so far, or None if it has none."""
    device = os.stat(directory).st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[6]) * 512 if counters.exists() else None


def describe_machine(directory):
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = run(["df", "--output=fstype", directory]).split()[-1]
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores of {model[1] if model else os.uname().machine}, {memory:.0f} GiB, {file_system}"
