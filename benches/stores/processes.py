"""Builds the benchmark binaries, and runs their processes in a temporary directory."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE / "target")).resolve()

QUORATE_SQLITE = "quorate-sqlite"
OLD_ADAPTER = "old-adapter"
MEMORY = "memory"
HIQLITE = "hiqlite"

TIMEOUT_SECONDS = 900
MIN_FREE_BYTES = 10**9


@dataclass(frozen=True)
class Measurement:
    """The result of one load, as defined in src/shared/load.rs."""

    requests: int
    per_second: float
    p99_ms: float
    max_ms: float


def build(systems: Iterable[str]) -> None:
    crates = {HERE / "hiqlite" if system == HIQLITE else HERE for system in systems}
    for crate in sorted(crates):
        subprocess.run(["cargo", "build", "--quiet", "--release", "--target-dir", TARGET], cwd=crate, check=True)


class Cluster(contextlib.ExitStack):
    """The processes of one system. Leaving the context kills them and deletes their data."""

    def __init__(self, system: str, content: str = "repeated") -> None:
        super().__init__()
        # The previous run's unsynced writes and deletions must not slow this one down.
        os.sync()
        self.system = system
        self.content = content
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="quorate-stores-")))
        self.log_file = self.enter_context((self.directory / "log").open("a"))
        self.members: dict[int, subprocess.Popen[str]] = {}
        self.initial_free_bytes = shutil.disk_usage(self.directory).free
        self.peak_disk_bytes = 0

    def start(self, *arguments: object) -> subprocess.Popen[str]:
        if self.system == HIQLITE:
            command = [str(TARGET / "release/quorate-bench-hiqlite")]
        else:
            command = [str(TARGET / "release/quorate-bench-stores"), self.system]
        command.extend(str(argument) for argument in arguments)
        process = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.PIPE, stderr=self.log_file, text=True)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def start_member(self, member: int, cgroup: Path | None = None) -> None:
        self.members[member] = self.start("member", member)
        if cgroup:
            (cgroup / "cgroup.procs").write_text(str(self.members[member].pid))

    def kill_member(self, member: int) -> None:
        process = self.members.pop(member)
        process.kill()
        process.wait()

    def result_of(self, process: subprocess.Popen[str]) -> str:
        """Waits for a process while watching the members and the disk, and returns its last line of output."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.check()
            try:
                output, _ = process.communicate(timeout=0.25)
            except subprocess.TimeoutExpired:
                continue
            if process.returncode != 0:
                self.fail(f"{process.args!r} exited with status {process.returncode}")
            return output.splitlines()[-1]
        self.fail(f"{process.args!r} did not finish within {TIMEOUT_SECONDS} s")

    def measure(self, *arguments: object) -> dict[str, Measurement]:
        result = json.loads(self.result_of(self.start(*arguments)))
        return {name: Measurement(**fields) for name, fields in result.items()}

    def send(self, *, clients: int, seconds: float, row_bytes: int, rows_per_command: int = 1) -> Measurement:
        return self.measure("send", clients, seconds, row_bytes, rows_per_command, self.content)["writes"]

    def fill(self, *, megabytes: int, row_bytes: int) -> int:
        """Inserts at least this much data, and returns the number of rows."""
        rows_per_command = 200
        rows = 0
        while rows * row_bytes < megabytes * 10**6:
            writes = self.send(clients=2, seconds=0.5, row_bytes=row_bytes, rows_per_command=rows_per_command)
            rows += writes.requests * rows_per_command
        return rows

    def check(self) -> None:
        for member, process in self.members.items():
            if process.poll() is not None:
                self.fail(f"member {member} exited with status {process.returncode}")
        free_bytes = shutil.disk_usage(self.directory).free
        self.peak_disk_bytes = max(self.peak_disk_bytes, self.initial_free_bytes - free_bytes)
        if free_bytes < MIN_FREE_BYTES:
            self.fail(f"{self.directory} is almost out of disk space; set TMPDIR to a larger disk")

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def fail(self, problem: str) -> NoReturn:
        raise SystemExit(f"{self.log()[-6000:]}\n{self.system}: {problem}")


@contextlib.contextmanager
def memory_cgroup(member: int, limit_bytes: int) -> Iterator[Path]:
    """Creates a cgroup with a memory limit, which also applies to the page cache."""
    root = Path("/sys/fs/cgroup")
    limit_file = "memory.max"
    is_version_1 = (root / "memory").is_dir()
    if is_version_1:
        root /= "memory"
        limit_file = "memory.limit_in_bytes"
    cgroup = root / f"quorate-stores-{os.getpid()}-{member}"
    cgroup.mkdir()
    try:
        (cgroup / limit_file).write_text(str(limit_bytes))
        yield cgroup
    finally:
        cgroup.rmdir()
