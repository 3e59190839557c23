#!/usr/bin/env -S python3 -B
"""Benchmarks the library with a SQLite state machine and with a large in-memory one. See README.md for the method."""

import argparse
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from processes import (
    HIQLITE,
    MEMORY,
    MIN_FREE_BYTES,
    OLD_ADAPTER,
    QUORATE_SQLITE,
    TIMEOUT_SECONDS,
    Cluster,
    Measurement,
    build,
    memory_cgroup,
)

MEMBERS = (1, 2, 3)
MEMORY_LIMIT_BYTES = 1 << 30
RECOVERY_ROW_BYTES = 1000
# Three databases and a snapshot on both the sender and the receiver, plus 10% for page overhead and logs.
RECOVERY_DISK_FACTOR = 5.5
CREATE_INDEX = "CREATE INDEX texts_by_prefix ON texts (substr(text, 1, 24))"
PAUSE_INTERVAL_SECONDS = 5


def summary(values: list[float], decimals: int = 0) -> str:
    """Formats the median, with the minimum and maximum in parentheses."""
    return f"{statistics.median(values):,.{decimals}f} ({min(values):,.{decimals}f} to {max(values):,.{decimals}f})"


def paired_ratio(numerators: list[float], denominators: list[float]) -> str:
    return summary([top / bottom for top, bottom in zip(numerators, denominators, strict=True)], decimals=2)


def run_once(system: str, workload: str, clients: int, seconds: float) -> dict[str, Measurement]:
    with Cluster(system) as cluster:
        return cluster.measure(workload, clients, seconds)


def compare(workload: str, systems: list[str], clients: int, seconds: float, rounds: int) -> None:
    """Runs every system once per round, in rotating order, and compares the first system with the others."""
    runs: dict[str, list[dict[str, Measurement]]] = {system: [] for system in systems}
    for round_number in range(rounds):
        first = round_number % len(systems)
        for system in systems[first:] + systems[:first]:
            runs[system].append(run_once(system, workload, clients, seconds))

    print(f"{workload}, clients: {clients}")
    subject = systems[0]
    for operation in runs[subject][0]:
        rates = {system: [run[operation].per_second for run in runs[system]] for system in systems}
        for system in systems:
            print(f"  {operation}/s, {system}: {summary(rates[system])}")
        for other in systems[1:]:
            print(f"  {operation}, {subject} / {other}: {paired_ratio(rates[subject], rates[other])}")


def inserts(systems: list[str], clients: list[int], seconds: float, rounds: int) -> None:
    build(systems)
    for count in clients:
        compare("inserts", systems, count, seconds, rounds)


def reads(systems: list[str], clients: list[int], seconds: float, rounds: int) -> None:
    build(systems)
    for workload in ("reads", "reads-with-writes"):
        for count in clients:
            compare(workload, systems, count, seconds, rounds)


def slow_query(clients: list[int], seconds: float, rounds: int) -> None:
    build([QUORATE_SQLITE])
    for count in clients:
        runs = [run_once(QUORATE_SQLITE, "slow-query", count, seconds) for _ in range(rounds)]
        p99 = {phase: [run[phase].p99_ms for run in runs] for phase in ("without", "during")}
        print(f"slow-query, clients: {count}")
        for phase, latencies in p99.items():
            maximum = summary([run[phase].max_ms for run in runs], decimals=1)
            rate = summary([run[phase].per_second for run in runs])
            print(f"  {phase} the query: p99 {summary(latencies, decimals=2)} ms, max {maximum} ms, {rate} writes/s")
        print(f"  p99, during / without: {paired_ratio(p99['during'], p99['without'])}")


def recovery(adapter: str, megabytes: int, content: str, *, index: bool) -> None:
    build([adapter])
    with Cluster(adapter, content) as cluster:
        needed_bytes = megabytes * 10**6 * RECOVERY_DISK_FACTOR + MIN_FREE_BYTES
        if cluster.initial_free_bytes < needed_bytes:
            cluster.fail(f"{needed_bytes / 1e9:.1f} GB of free disk space is needed; set TMPDIR or lower --megabytes")
        cgroups = {member: cluster.enter_context(memory_cgroup(member, MEMORY_LIMIT_BYTES)) for member in MEMBERS}
        for member in (1, 2):
            cluster.start_member(member, cgroups[member])

        rows = cluster.fill(megabytes=megabytes, row_bytes=RECOVERY_ROW_BYTES)
        if index:
            start = time.monotonic()
            cluster.result_of(cluster.start("execute", CREATE_INDEX))
            print(f"creation of the index: {time.monotonic() - start:.0f} s")
        # Two snapshots per member compact the Raft log, so the third member cannot catch up from the log alone.
        while cluster.log().count("saved snapshot") < 4:
            rows += cluster.send(clients=64, seconds=1, row_bytes=RECOVERY_ROW_BYTES).requests
        database_bytes = (cluster.directory / "1/quorate-store/state.db").stat().st_size
        print(f"{adapter}: {rows:,} rows ({content}) in {database_bytes / 1e6:,.0f} MB")

        rows += catch_up(cluster, 3, cgroups[3])
        for member in [3, 2, 1] * 3:
            rows += cluster.send(clients=16, seconds=3, row_bytes=RECOVERY_ROW_BYTES).requests
            restart(cluster, member, cgroups[member], rows)
        print(f"peak disk use: {cluster.peak_disk_bytes / 1e9:.1f} GB")


def catch_up(cluster: Cluster, member: int, cgroup: Path) -> int:
    """Starts an empty member, and inserts rows until it serves a read. Returns the number of inserted rows."""
    start = time.monotonic()
    cluster.start_member(member, cgroup)
    reader = cluster.start("count", member)
    rows = 0
    max_ms = 0.0
    while reader.poll() != 0:
        if time.monotonic() - start > TIMEOUT_SECONDS:
            cluster.fail(f"member {member} did not catch up within {TIMEOUT_SECONDS} s")
        has_read_failed = reader.returncode is not None
        if has_read_failed:
            reader = cluster.start("count", member)
        writes = cluster.send(clients=1, seconds=1, row_bytes=RECOVERY_ROW_BYTES)
        rows += writes.requests
        max_ms = max(max_ms, writes.max_ms)
    print(f"catch-up of an empty member: {time.monotonic() - start:.0f} s")
    print(f"inserts during the catch-up: {rows:,}, with a maximum latency of {max_ms:.0f} ms")
    return rows


def restart(cluster: Cluster, member: int, cgroup: Path, expected_rows: int) -> None:
    cluster.kill_member(member)
    start = time.monotonic()
    cluster.start_member(member, cgroup)
    rows = int(cluster.result_of(cluster.start("count", member)))
    if rows != expected_rows:
        cluster.fail(f"member {member} has {rows} rows instead of {expected_rows}")
    print(f"restart of member {member}: {time.monotonic() - start:.2f} s")


def pauses(megabytes: int, seconds: int) -> None:
    build([MEMORY])
    with Cluster(MEMORY) as cluster, ThreadPoolExecutor() as pool:
        for member in MEMBERS:
            cluster.start_member(member)
        print(f"{cluster.fill(megabytes=megabytes, row_bytes=100):,} strings of 100 bytes")
        log_start = len(cluster.log())

        intervals = []
        for _ in range(seconds // PAUSE_INTERVAL_SECONDS):
            probe = pool.submit(max_sync_ms, cluster.directory, PAUSE_INTERVAL_SECONDS)
            # These commands grow the Raft log, which triggers snapshots, but add nothing to the state.
            writes = cluster.send(clients=1, seconds=PAUSE_INTERVAL_SECONDS, row_bytes=5000, rows_per_command=0)
            intervals.append((writes.max_ms, probe.result()))
        print("maximum command latency / maximum disk sync latency in each interval (ms):")
        print(*(f"{command:.0f}/{sync:.0f}" for command, sync in sorted(intervals)))

        log = cluster.log()[log_start:]
        for text in ("saved snapshot", "reason=Comparison", "reason=Snapshot", "stuck"):
            print(f"log lines with {text!r}: {log.count(text)}")


def max_sync_ms(directory: Path, seconds: int) -> float:
    """Syncs a file repeatedly. The result includes oversleeping, so it shows stalls of both the disk and the host."""
    sleep_seconds = 0.005
    end = time.monotonic() + seconds
    slowest = 0.0
    with (directory / "probe").open("wb") as file:
        while (start := time.monotonic()) < end:
            time.sleep(sleep_seconds)
            os.pwrite(file.fileno(), b"x", 0)
            os.fdatasync(file)
            slowest = max(slowest, time.monotonic() - start - sleep_seconds)
    return slowest * 1000


def positive(text: str) -> int:
    number = int(text)
    if number <= 0:
        raise argparse.ArgumentTypeError("must be greater than zero")
    return number


def add_load_options(parser: argparse.ArgumentParser, clients: list[int], seconds: int) -> None:
    parser.add_argument("--clients", type=positive, nargs="+", default=clients, help="numbers of concurrent clients")
    parser.add_argument("--seconds", type=positive, default=seconds, help="duration of each measurement")
    parser.add_argument("--rounds", type=positive, default=3, help="number of repetitions")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    systems = [QUORATE_SQLITE, OLD_ADAPTER, HIQLITE]

    command = commands.add_parser("inserts", help="insert throughput")
    command.set_defaults(run=inserts)
    command.add_argument("--systems", nargs="+", choices=systems, default=systems)
    add_load_options(command, clients=[1, 16, 256], seconds=3)

    command = commands.add_parser("reads", help="linearizable read throughput")
    command.set_defaults(run=reads)
    command.add_argument("--systems", nargs="+", choices=systems, default=[QUORATE_SQLITE, HIQLITE])
    add_load_options(command, clients=[1, 16, 256], seconds=3)

    command = commands.add_parser("slow-query", help="write latency during a slow query")
    command.set_defaults(run=slow_query)
    add_load_options(command, clients=[1, 16], seconds=20)

    command = commands.add_parser("recovery", help="catch-up and restart time")
    command.set_defaults(run=recovery)
    command.add_argument("--adapter", choices=[QUORATE_SQLITE, OLD_ADAPTER], default=QUORATE_SQLITE)
    command.add_argument("--megabytes", type=positive, default=5000, help="size of the data")
    command.add_argument("--content", choices=["repeated", "text", "random"], default="repeated", help="row contents")
    command.add_argument("--index", action="store_true", help="add a secondary index after the rows")

    command = commands.add_parser("pauses", help="pauses with a large in-memory state")
    command.set_defaults(run=pauses)
    command.add_argument("--megabytes", type=positive, default=500, help="size of the state")
    command.add_argument("--seconds", type=positive, default=240, help="duration of the run")

    options = vars(parser.parse_args())
    run = options.pop("run")
    run(**options)


if __name__ == "__main__":
    main()
