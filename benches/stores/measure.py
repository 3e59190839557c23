#!/usr/bin/env python3
"""Measures the library with a state in SQLite, and with a large one in memory. README.md has the method."""

import argparse
import contextlib
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAM = Path(os.environ.get("CARGO_TARGET_DIR", HERE / "target")).resolve() / "release/quorate-bench-stores"


class Cluster:
    """Processes in a temporary folder. All end with the stack."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = stack.enter_context((self.folder / "log").open("a"))

    def start(self, *words: object, group: Path | None = None) -> subprocess.Popen[str]:
        command = [str(word) for word in (PROGRAM, *words)]
        process = subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, stderr=self.log, text=True)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        if group:
            (group / "cgroup.procs").write_text(str(process.pid))
        return process

    def run(self, *words: object) -> list[float]:
        process = self.start(*words)
        output = process.communicate(timeout=600)[0]
        if process.returncode != 0:
            raise SystemExit(f"{self.logged()[-6000:]}\n{words} has failed")
        return [float(word) for word in output.split()]

    def logged(self) -> str:
        return re.sub(r"\x1b\[\d+m", "", (self.folder / "log").read_text())

    def fill(self, rows: int, size: int) -> int:
        done = 0
        while done < rows:
            done += 200 * int(self.run("insert", 2, 0.5, size, 200)[0])
        return done


@contextlib.contextmanager
def memory_group(member: int) -> Iterator[Path]:
    """A control group of 1 GiB, in which the cache of files counts too."""
    root = Path("/sys/fs/cgroup")
    is_old = (root / "memory").is_dir()
    group = (root / "memory" if is_old else root) / f"quorate-stores-{os.getpid()}-{member}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if is_old else "memory.max")).write_text(str(1 << 30))
        yield group
    finally:
        group.rmdir()


def inserts(seconds: int) -> None:
    for clients in (1, 16, 256):
        rates: dict[str, list[float]] = {"quorate": [], "hiqlite": []}
        for system in list(rates) * 3:
            with contextlib.ExitStack() as stack:
                rates[system].append(Cluster(stack).run(system, clients, seconds)[0] / seconds)
        for system, rate in rates.items():
            spread = f"{min(rate):.0f} to {max(rate):.0f}"
            print(f"{clients} clients, {system}: {statistics.median(rate):.0f} inserts a second ({spread})")


def recovery(cluster: Cluster, megabytes: int) -> None:
    groups = {member: cluster.stack.enter_context(memory_group(member)) for member in (1, 2, 3)}
    members = {member: cluster.start("sqlite", member, group=groups[member]) for member in (1, 2)}
    rows = cluster.fill(megabytes * 1000, 1000)
    while cluster.logged().count("saved snapshot") < 4:
        rows += int(cluster.run("insert", 64, 1, 1000, 1)[0])
    print(f"{rows} rows in {(cluster.folder / '1/quorate-store/state.db').stat().st_size / 1e6:.0f} MB")

    begun, before, slowest = time.monotonic(), rows, 0.0
    members[3] = cluster.start("sqlite", 3, group=groups[3])
    asking = cluster.start("count", 3)
    while asking.poll() != 0:
        if any(member.poll() is not None for member in members.values()) or time.monotonic() > begun + 900:
            raise SystemExit(f"{cluster.logged()[-6000:]}\nthe empty member does not catch up")
        asking = asking if asking.poll() is None else cluster.start("count", 3)
        count, took = cluster.run("insert", 1, 2, 1000, 1)
        rows, slowest = rows + int(count), max(slowest, took)
    print(f"an empty member answers after {time.monotonic() - begun:.0f} s")
    print(f"meanwhile one client has inserted {rows - before} rows, the slowest in {slowest:.3f} s")

    for member in [3, 2, 1] * 3:
        rows += int(cluster.run("insert", 16, 3, 1000, 1)[0])
        members[member].kill()
        members[member].wait()
        begun = time.monotonic()
        members[member] = cluster.start("sqlite", member, group=groups[member])
        if (found := cluster.run("count", member)[0]) != rows:
            raise SystemExit(f"member {member} has {found} rows of {rows}")
        print(f"killed member {member} answers after {time.monotonic() - begun:.2f} s")


def slowest_sync(folder: Path, seconds: int) -> float:
    """A stall of the machine or of its one disk shows here too."""
    end, slowest = time.monotonic() + seconds, 0.0
    with (folder / "probe").open("wb") as file:
        while (begun := time.monotonic()) < end:
            time.sleep(0.005)
            os.pwrite(file.fileno(), b"x", 0)
            os.fdatasync(file)
            slowest = max(slowest, time.monotonic() - begun - 0.005)
    return slowest


def pauses(cluster: Cluster, megabytes: int, seconds: int) -> None:
    for member in (1, 2, 3):
        cluster.start("memory", member)
    print(f"{cluster.fill(megabytes * 10_000, 100)} texts of 100 bytes")
    before = len(cluster.logged())
    # These commands lengthen the log, and add nothing to the state.
    with ThreadPoolExecutor() as pool:
        times = []
        for _ in range(seconds // 5):
            sync = pool.submit(slowest_sync, cluster.folder, 5)
            times.append((cluster.run("insert", 1, 5, 5000, 0)[1], sync.result()))
    print("the slowest command of each 5 s, and the slowest sync of another program, in ms:")
    print(*(f"{took * 1000:.0f}/{sync * 1000:.0f}" for took, sync in sorted(times)))
    for words in ("saved snapshot", "reason=Comparison", "reason=Snapshot", "stuck"):
        print(f"{cluster.logged()[before:].count(words)} lines of the logs say {words!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["inserts", "recovery", "pauses"])
    parser.add_argument("--megabytes", type=int)
    parser.add_argument("--seconds", type=int)
    options = parser.parse_args()
    subprocess.run(["cargo", "build", "--quiet", "--release"], cwd=HERE, check=True)
    with contextlib.ExitStack() as stack:
        if options.what == "inserts":
            inserts(options.seconds or 3)
        elif options.what == "recovery":
            recovery(Cluster(stack), options.megabytes or 5000)
        else:
            pauses(Cluster(stack), options.megabytes or 500, options.seconds or 240)


if __name__ == "__main__":
    main()
