#!/usr/bin/env -S python3 -B
"""Measures what a live migration costs etcd's clients. The exit code is 1 if a result exceeds its limit.

backlog, deletion  etcd's p99 put latency while Quorate catches up, and for the same time with Quorate stopped
leases             the longest write pause of a cutover and of a rollback
"""

import argparse
import json
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / "tests" / name) for name in ("cluster", "migration")]

from launcher import Failure, Node, temporary_folder
from live_migration import Migration
from migration_clients import writing
from migration_data import delete_prefix, fill, grant_leases, lease_ids, write_revisions

PUTS_PER_SECOND = 200
MAX_LATENCY_RATIO = 2
MAX_PAUSE_SECONDS = 2


def main() -> None:
    parts = {"backlog": measure_backlog, "deletion": measure_deletion, "leases": measure_pauses}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quorate", type=executable, default="target/release/quorate", help="default: %(default)s")
    parser.add_argument("--etcd", type=executable, default="etcd", help="default: from PATH")
    parser.add_argument("--part", action="append", choices=parts, help="run only this part (repeatable)")
    parser.add_argument("--members", type=int, choices=[1, 3], help="members per cluster (default: 3 for leases, else 1)")
    parser.add_argument("--revisions", type=int, default=100_000, help="size of the backlog (default: %(default)s)")
    parser.add_argument("--keys", type=int, default=150_000, help="size of the deletion (default: %(default)s)")
    parser.add_argument("--leases", type=int, default=20_000, help="number of leases (default: %(default)s)")
    parser.add_argument("--reads", type=int, default=0, help="reads per second that etcd also serves (default: none)")
    options = parser.parse_args()

    missed = []
    for name in options.part or parts:
        # One member of each cluster shares a machine, as in production. More would compete with etcd for its CPUs.
        members = options.members or (3 if name == "leases" else 1)
        with temporary_folder(name) as folder, closing(Migration(options.quorate, options.etcd, folder, members)) as migration:
            try:
                migration.start_etcd()
                if not parts[name](migration, options):
                    missed.append(name)
            except (Failure, AssertionError) as error:
                sys.exit(f"{migration.quorate.last_lines()}\n{name} failed: {error}")
    if missed:
        sys.exit(f"exceeded the limit: {', '.join(missed)}")


def executable(name: str) -> Path:
    if path := shutil.which(name):
        return Path(path).resolve()
    raise argparse.ArgumentTypeError(f"{name} is not an executable file")


def measure_backlog(migration: Migration, options: argparse.Namespace) -> bool:
    migration.evaluate()
    migration.quorate.kill_all()
    write_revisions(migration, options.revisions)
    return measure_catch_up(migration, f"backlog of {options.revisions:,} revisions", options.reads)


def measure_deletion(migration: Migration, options: argparse.Namespace) -> bool:
    fill(migration, "many/", options.keys)
    migration.evaluate()
    migration.quorate.kill_all()
    delete_prefix(migration.etcd.listed[0], "many/")
    return measure_catch_up(migration, f"deletion of {options.keys:,} keys", options.reads)


def measure_catch_up(migration: Migration, title: str, reads: int) -> bool:
    if reads:
        flags = ["--clients", "1", "--key-space", "1", "--prefix", "read/", *migration.client_flags(*migration.etcd.listed)]
        migration.run("bench", "fill", *flags)
        migration.spawn("bench", "range", "--rate", str(reads), "--duration", "1h", *flags)
    # This run absorbs etcd's own work after the preparation.
    p99_during(migration, lambda: time.sleep(3))
    started = time.monotonic()
    loaded = p99_during(migration, migration.evaluate)
    seconds = time.monotonic() - started
    memory = max(map(peak_megabytes, migration.quorate.listed))
    migration.quorate.kill_all()
    alone = p99_during(migration, lambda: time.sleep(seconds))

    print(f"{title}: replicated and verified in {seconds:.1f} s, with a peak memory of {memory:.0f} MB")
    print(f"  etcd's p99: {alone:.1f} ms alone, {loaded:.1f} ms meanwhile ({loaded / alone:.1f}x; limit: {MAX_LATENCY_RATIO}x)")
    return loaded <= MAX_LATENCY_RATIO * alone


def p99_during(migration: Migration, work: Callable[[], None]) -> float:
    """The p99 latency of puts at a constant rate, in milliseconds."""
    etcd = migration.etcd.listed[0]
    revision = migration.revision(etcd)
    flags = ["--rate", str(PUTS_PER_SECOND), "--clients", "10", "--duration", "1h", "--prefix", "probe/", "--output", "json"]
    probe = migration.spawn("bench", "put", *flags, *migration.client_flags(*migration.etcd.listed))
    migration.wait("the first put", lambda: migration.revision(etcd) > revision)
    work()
    probe.stop(signal.SIGINT)
    report, _ = json.JSONDecoder().raw_decode(probe.log(), probe.log().index("{"))
    if report["failed"]:
        raise Failure(f"puts to etcd failed: {report['errors']}")
    return float(report["latency_us"]["p99"]) / 1000


def measure_pauses(migration: Migration, options: argparse.Namespace) -> bool:
    member = migration.etcd.listed[0]
    print("granting the leases", file=sys.stderr)
    leases = grant_leases(member, options.leases)
    print("starting the replica and the proxies", file=sys.stderr)
    migration.evaluate()
    migration.prepare()
    pauses = []
    with writing(migration, pause=0.02) as clients:
        for operation in ["cutover", "rollback"] * 3:
            started = time.monotonic()
            migration.run("migrate", operation, *migration.client_flags())
            seconds = time.monotonic() - started
            clients.wait_for_writes(migration.etcd.listed)
            pauses.append(clients.longest_pause(started))
            print(f"{operation} with {len(leases):,} leases: took {seconds:.1f} s, and paused writes for {pauses[-1]:.2f} s")
            if lease_ids(member) != leases:
                raise Failure(f"the {operation} lost leases")

    member_memory = max(map(peak_megabytes, migration.quorate.listed))
    proxy_memory = max(map(peak_megabytes, migration.proxies.listed))
    print(f"  longest pause: {max(pauses):.2f} s (limit: {MAX_PAUSE_SECONDS} s)")
    print(f"  peak memory: {member_memory:.0f} MB for a member, {proxy_memory:.0f} MB for a proxy")
    return max(pauses) <= MAX_PAUSE_SECONDS


def peak_megabytes(node: Node) -> float:
    assert node.process, f"{node.name} is not running"
    [kibibytes] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())
    return int(kibibytes) * 1024 / 1e6


if __name__ == "__main__":
    main()
