#!/usr/bin/env python3
"""Measures how long a restore takes, and what the continuous backup costs puts. It needs a quiet machine.

The files go under $TMPDIR. `--bucket` needs `weed` of SeaweedFS on the PATH, which then shares the machine.
"""

import argparse
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import NamedTuple

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from backed import BackedCluster, make_key, succeed
from backup_scenario import Scenario
from history import current_revision
from launcher import Failure, claim_network, interrupted
from seaweed import Seaweed, SeaweedError


class Round(NamedTuple):
    puts_a_second: float
    cpu_microseconds_a_put: float


def main() -> None:
    options = parse_options()
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: interrupted.set())
    with tempfile.TemporaryDirectory(prefix="quorate-backup-") as folder, ExitStack() as cleanup:
        service = None
        try:
            if options.bucket:
                network, claim = claim_network()
                cleanup.enter_context(claim)
                service = cleanup.enter_context(closing(Seaweed(f"{network}.1", Path(folder) / "seaweed")))
                service.start()
            scenario = Scenario(options.quorate.resolve(), Path(folder), service, Random(), True, 0, cleanup)
            (measure_restore if options.what == "restore" else measure_puts)(scenario, options)
        except (Failure, SeaweedError) as error:
            sys.exit(str(error))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=Path, metavar="QUORATE", help="the program to measure")
    parser.add_argument("what", choices=["restore", "puts"], help="the measurement")
    parser.add_argument("--bucket", action="store_true", help="back up to S3 instead of a folder")
    parser.add_argument("--encrypt", action="store_true", help="encrypt the backup")
    parser.add_argument("--value-bytes", type=int, metavar="N", help="bytes of a value (restore: 2000, puts: 256)")
    parser.add_argument("--megabytes", type=int, default=1000, metavar="N", help="restore: size of the values (1000)")
    parser.add_argument("--clients", type=int, default=100, metavar="N", help="clients that put (100)")
    parser.add_argument("--rounds", type=int, default=12, metavar="N", help="puts: pairs of rounds (12)")
    parser.add_argument("--seconds", type=int, default=4, metavar="N", help="puts: length of a round (4)")
    options = parser.parse_args()
    options.value_bytes = options.value_bytes or (2000 if options.what == "restore" else 256)
    if min(options.value_bytes, options.megabytes, options.clients, options.rounds - 1, options.seconds) < 1:
        parser.error("--rounds must be at least 2, and the other numbers at least 1")
    if not (options.quorate.is_file() and os.access(options.quorate, os.X_OK)):
        parser.error(f"{options.quorate} is not a program")
    return options


def backed_cluster(scenario: Scenario, options: argparse.Namespace) -> BackedCluster:
    cluster = scenario.new_cluster()
    cluster.key = make_key(scenario.workdir / "key") if options.encrypt else None
    return cluster


def bench(cluster: BackedCluster, options: argparse.Namespace, *flags: str) -> dict[str, float]:
    clients = ["--clients", str(options.clients), "--conns", str(min(10, options.clients))]
    result: dict[str, float] = json.loads(
        succeed(cluster.bench(*clients, "--val-size", str(options.value_bytes), *flags), {})
    )
    cluster.check()
    return result


def measure_restore(scenario: Scenario, options: argparse.Namespace) -> None:
    """Fills a member with different keys, and restores its latest state as a directory and as a file."""
    cluster = backed_cluster(scenario, options)
    (node,) = cluster.bootstrap("a")
    keys = str(options.megabytes * 1_000_000 // options.value_bytes)
    bench(cluster, options, "--total", keys, "--key-space", keys)
    revision = current_revision(cluster, node)
    cluster.wait("the backup", lambda: any(span.last >= revision for span in cluster.spans()), every=0.5)
    live = cluster.call(node, "maintenance/hashkv", {})["hash"]
    node.destroy()
    print(f"{keys} values of {options.value_bytes} bytes\n{cluster.backup('list')}", end="", flush=True)

    began = time.monotonic()
    cluster.backup("restore", "--bump-revision=0", *node.restore_flags())
    restored = time.monotonic()
    cluster.launch(node, [])
    current_revision(cluster, node)
    print(f"data directory: {restored - began:.1f} s, and it serves after {time.monotonic() - began:.1f} s", flush=True)
    if cluster.call(node, "maintenance/hashkv", {})["hash"] != live:
        raise Failure("the restored member has another hash")
    node.destroy()
    began = time.monotonic()
    cluster.backup("restore", "--file", str(scenario.workdir / "backup.db"))
    print(f"file: {time.monotonic() - began:.1f} s")


def measure_puts(scenario: Scenario, options: argparse.Namespace) -> None:
    """Loads two clusters of three members in turn, of which one has a backup. Each pair begins with the other one."""
    backed = backed_cluster(scenario, options)
    plain = scenario.new_cluster()
    plain.url = None
    rounds: dict[BackedCluster, list[Round]] = {backed: [], plain: []}
    for cluster in rounds:
        cluster.bootstrap("abc")
        bench(cluster, options, "--duration", "1s")
    backed.wait_for_no_finding()
    for number in range(options.rounds):
        for cluster in (backed, plain) if number % 2 else (plain, backed):
            rounds[cluster].append(measure_round(cluster, options))
    for what, unit in enumerate(("puts a second", "microseconds of the members' CPU a put")):
        without, with_backup = ([each[what] for each in rounds[cluster]] for cluster in (plain, backed))
        changes = [100 * (after / before - 1) for before, after in zip(without, with_backup, strict=True)]
        error = statistics.stdev(changes) / len(changes) ** 0.5
        print(
            f"{unit}: {statistics.mean(without):.1f} without and {statistics.mean(with_backup):.1f} with the backup,"
            f" {statistics.mean(changes):+.1f} % with a standard error of {error:.1f}"
        )


def measure_round(cluster: BackedCluster, options: argparse.Namespace) -> Round:
    """The CPU time includes the work that the backup does after the last put."""
    leader = cluster.leader()
    cpu = cpu_seconds(cluster)
    revision = current_revision(cluster, leader)
    result = bench(cluster, options, "--duration", f"{options.seconds}s")
    if cluster.url:
        cluster.wait("the backup", lambda: cluster.lag(leader) == 0)
    puts = current_revision(cluster, leader) - revision
    return Round(result["per_second"], (cpu_seconds(cluster) - cpu) * 1e6 / puts)


def cpu_seconds(cluster: BackedCluster) -> float:
    statuses = (Path(f"/proc/{node.process.pid}/stat").read_text() for node in cluster.listed if node.process)
    ticks = sum(int(field) for status in statuses for field in status.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
