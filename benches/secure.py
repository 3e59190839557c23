#!/usr/bin/env -S python3 -B
"""Measures what a cluster from `quorate init` costs its clients. The exit code is 1 if a result exceeds its limit.

renewal, rotation  the longest write pause through any one member
plaintext, own-ca  the longest write pause of the cluster while rolling restarts move it to TLS
throughput         puts/s, paired with a cluster whose certificates were made with openssl
witness            the latency and throughput of puts with a witness, also if the leader's disk is slow
"""

import argparse
import itertools
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / "tests" / name) for name in ("cluster", "secure")]

import secure_procedures as procedures
from disk_faults import sync_wrapper
from fake_clock import FakeClock
from launcher import Failure, Json, Node, Skipped, temporary_folder
from secure_cluster import SecureCluster, endpoint

WRITE_INTERVAL_SECONDS = 0.02
MAX_PAUSE_SECONDS = 1
MIN_THROUGHPUT_RATIO = 0.95
SLOW_SYNC_MS = 40

Configure = Callable[[SecureCluster], None]


def main() -> None:
    parts: dict[str, Callable[[argparse.Namespace], bool]] = {
        "renewal": measure_renewal,
        "rotation": measure_rotation,
        "plaintext": partial(measure_move, procedures.configure_cluster_file),
        "own-ca": partial(measure_move, procedures.configure_own_authority),
        "throughput": measure_throughput,
        "witness": measure_witness,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quorate", type=Path, default="target/release/quorate", help="default: %(default)s")
    parser.add_argument("--part", action="append", choices=parts, help="run only this part (repeatable)")
    parser.add_argument("--pairs", type=int, default=6, help="pairs of throughput runs (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=5, help="duration of a throughput run (default: %(default)s)")
    options = parser.parse_args()
    if not options.quorate.is_file():
        parser.error(f"{options.quorate} is not a file; run `cargo build --release -p quorate-cli`, or pass --quorate")
    if min(options.pairs, options.seconds) < 1:
        parser.error("--pairs and --seconds must be at least 1")

    missed = []
    for name in options.part or parts:
        print(f"{name}:", flush=True)
        if not parts[name](options):
            missed.append(name)
    if missed:
        sys.exit(f"exceeded the limit: {', '.join(missed)}")


@contextmanager
def new_cluster(options: argparse.Namespace) -> Iterator[SecureCluster]:
    with temporary_folder("secure") as folder, closing(SecureCluster(options.quorate.resolve(), folder)) as cluster:
        cluster.writer.pause = WRITE_INTERVAL_SECONDS
        try:
            yield cluster
        except (Failure, Skipped, AssertionError) as error:
            sys.exit(f"{cluster.last_lines()}\nfailed: {error}")


def measure_renewal(options: argparse.Namespace) -> bool:
    with new_cluster(options) as cluster:
        cluster.clock = FakeClock(cluster.folder / "clock")
        cluster.bootstrap()
        cluster.start_load()
        procedures.outlive_certificates(cluster, cluster.clock)
        return report_pause(cluster, [{"a"}, {"b"}, {"c"}])


def measure_rotation(options: argparse.Namespace) -> bool:
    with new_cluster(options) as cluster:
        cluster.bootstrap(backup=True)
        cluster.start_load()
        procedures.rotate(cluster)
        procedures.retire(cluster)
        return report_pause(cluster, [{"a"}, {"b"}, {"c"}])


def measure_move(configure: Configure, options: argparse.Namespace) -> bool:
    with new_cluster(options) as cluster:
        procedures.start_plaintext(cluster)
        configure(cluster)
        cluster.start_load()
        procedures.allow_plaintext(cluster)
        procedures.refuse_plaintext(cluster)
        return report_pause(cluster, [{"a", "b", "c"}])


def report_pause(cluster: SecureCluster, clients: list[set[str]]) -> bool:
    """Checks the writes, and prints the longest pause of any client. A client is the set of members that it uses."""
    # Members close connections with old certificates shortly after they have reloaded their own.
    cluster.pause(3)
    ended = time.monotonic()
    cluster.verify()
    writes = [write for write in cluster.writer.acknowledged.values() if write.at < ended]
    started = min(write.at for write in writes)
    pauses: list[float] = []
    for members in clients:
        times = sorted(write.at for write in writes if write.through in members)
        pauses += (after - before for before, after in itertools.pairwise([started, *times, ended]))
    print(f"  {len(writes):,} writes, none lost; longest pause: {max(pauses):.2f} s (limit: {MAX_PAUSE_SECONDS} s)")
    return max(pauses) <= MAX_PAUSE_SECONDS


def measure_throughput(options: argparse.Namespace) -> bool:
    order: list[Configure] = [procedures.configure_cluster_file, procedures.configure_own_authority]
    ratios = []
    for _ in range(options.pairs):
        rates = {configure: puts_per_second(configure, options) for configure in order}
        issued = rates[procedures.configure_cluster_file]
        manual = rates[procedures.configure_own_authority]
        ratios.append(issued / manual)
        print(f"  cluster file: {issued:,.0f} puts/s, openssl: {manual:,.0f} puts/s", flush=True)
        # Alternating the order cancels a drift in the machine's speed.
        order.reverse()
    median = statistics.median(ratios)
    print(f"  median ratio: {median:.2f}, from {min(ratios):.2f} to {max(ratios):.2f} (limit: {MIN_THROUGHPUT_RATIO})")
    return median >= MIN_THROUGHPUT_RATIO


def puts_per_second(configure: Configure, options: argparse.Namespace) -> float:
    """The throughput of a new managed cluster with mutual TLS, for a client whose certificate authenticates root."""
    with new_cluster(options) as cluster:
        cluster.enlist("abc")
        configure(cluster)
        cluster.connect_as(cluster.admin)
        cluster.start_all()
        cluster.settle()
        leader = cluster.leader()
        if not cluster.call(leader, "auth/status", {}).get("enabled"):
            cluster.call(leader, "auth/user/add", {"name": "root", "options": {"no_password": True}})
            cluster.call(leader, "auth/user/grant", {"user": "root", "role": "root"})
            cluster.call(leader, "auth/enable", {})

        return float(run_puts(cluster, leader, 200, options.seconds)["per_second"])


def measure_witness(options: argparse.Namespace) -> bool:
    for delay_ms in (0, SLOW_SYNC_MS):
        with new_cluster(options) as cluster:
            leader, follower, _ = cluster.prepare("abc", "witness")
            leader.wrapper = sync_wrapper(leader, delay_ms)
            cluster.start_all()
            # A witness rejects issued credentials.
            cluster.listed = [leader, follower]
            cluster.wait("three voters", partial(has_three_voters, leader))
            cluster.transfer_leadership(leader)
            latency_ms = run_puts(cluster, leader, 1, options.seconds)["latency_us"]["p50"] / 1000
            rate = run_puts(cluster, leader, 100, options.seconds)["per_second"]
            print(f"  leader's syncs delayed by {delay_ms} ms: 1 client: {latency_ms:.2f} ms, 100 clients: {rate:,.0f} puts/s")
    return True


def has_three_voters(node: Node) -> bool:
    members = node.call("cluster/member/list", {"linearizable": True})["members"]
    return sum(not member.get("isLearner") for member in members) == 3


def run_puts(cluster: SecureCluster, leader: Node, clients: int, seconds: int) -> Json:
    files = ["--cacert", "admin/ca.pem", "--cert", "admin/client.pem", "--key", "admin/client-key.pem"]
    load = ["--clients", str(clients), "--conns", str(min(clients, 10)), "--duration", f"{seconds}s"]
    report = cluster.run("bench", "put", "--endpoints", endpoint(leader), *files, *load, "--output", "json").json
    if report["failed"]:
        raise Failure(f"puts failed: {report['errors']}")
    return report


if __name__ == "__main__":
    main()
