#!/usr/bin/env python3
"""Checks that leases survive outages while their holders send keep-alives, and that abandoned leases still expire.

    tests/e2e/lease_outages.py target/release/quorate [SCENARIO...]

Needs etcdctl and a C compiler. The binary can also be etcd, for comparison. For etcd and for static binaries, disks
are stalled with strace, which needs permission to attach and a machine that is not overloaded.
Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
"""

import argparse
import fcntl
import itertools
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractContextManager,
    ExitStack,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import (
    Cluster,
    Failure,
    Json,
    Node,
    Skipped,
    Unanswered,
    encode,
    temporary_folder,
)

TTL_SECONDS = 10
OUTAGE_SECONDS = 12
HOLDERS = 6
STALL_LIBRARY = "stall_syncs.so"


@contextmanager
def running(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def stalled_disk(cluster: Cluster, node: Node) -> Iterator[None]:
    stall_file = node.folder / "stall"
    if stall_file.exists():
        with stall_file.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield
    else:
        with delayed_by_strace(cluster, node):
            yield


@contextmanager
def delayed_by_strace(cluster: Cluster, node: Node) -> Iterator[None]:
    """Stalls the syncs of a process that does not call the C library for them. It slows all other system calls too."""
    assert node.process
    log = node.folder / "strace"
    delay = ["-etrace=fsync,fdatasync", "-einject=fsync,fdatasync:delay_enter=600s"]
    with running(["strace", "-f", *delay, f"-p{node.process.pid}"], log) as tracer:
        cluster.wait("strace to attach", lambda: "attached" in log.read_text() or tracer.poll() is not None, 0.01)
        if tracer.poll() is not None:
            raise Skipped(f"strace cannot attach: {log.read_text()}")
        yield


@contextmanager
def frozen(_: Cluster, node: Node) -> Iterator[None]:
    node.send(signal.SIGSTOP)
    try:
        yield
    finally:
        node.send(signal.SIGCONT)


@contextmanager
def killed(cluster: Cluster, node: Node) -> Iterator[None]:
    node.kill()
    yield
    cluster.start(node)


@dataclass
class Scenario:
    members: int
    fault: Callable[[Cluster, Node], AbstractContextManager[None]]
    # The members that get the fault, from a list that begins with the leader.
    victims: slice
    # If true, short outages follow each other until the abandoned lease has expired.
    repeats: bool = False
    # If true, a client writes all the time, and the fault reaches one member after another.
    is_staggered: bool = False


ALL = slice(None)
LEADER = slice(1)
FOLLOWERS = slice(1, None)
SCENARIOS = {
    "single-disk": Scenario(1, stalled_disk, ALL),
    "all-disks": Scenario(3, stalled_disk, ALL),
    "staggered-disks": Scenario(3, stalled_disk, ALL, is_staggered=True),
    "leader-disk": Scenario(3, stalled_disk, LEADER),
    "follower-disks": Scenario(3, stalled_disk, FOLLOWERS),
    "single-frozen": Scenario(1, frozen, ALL),
    "all-frozen": Scenario(3, frozen, ALL),
    "leader-frozen": Scenario(3, frozen, LEADER),
    "quorum-loss": Scenario(3, killed, FOLLOWERS),
    "repeated-stalls": Scenario(3, stalled_disk, ALL, repeats=True),
    "repeated-freezes": Scenario(1, frozen, ALL, repeats=True),
    "repeated-elections": Scenario(3, frozen, LEADER, repeats=True),
}


def grant(cluster: Cluster) -> int:
    return int(cluster.call(cluster.nodes[0], "lease/grant", {"TTL": TTL_SECONDS})["ID"])


def exists(cluster: Cluster, lease: int) -> bool:
    return cluster.call(cluster.nodes[0], "lease/timetolive", {"ID": lease}).get("TTL") != "-1"


@contextmanager
def repeated_calls(cluster: Cluster, method: str, body: Json, seconds: float) -> Iterator[None]:
    """Calls each member in turn with this pause in between, whether or not the calls are answered."""
    done = threading.Event()

    def repeat() -> None:
        nodes = itertools.cycle(cluster.nodes)
        while not done.wait(seconds):
            with suppress(Unanswered):
                next(nodes).call(method, body, timeout=seconds)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def gateway_holder(cluster: Cluster) -> Iterator[int]:
    """Holds a lease with a client that never stops renewing."""
    lease = grant(cluster)
    with repeated_calls(cluster, "lease/keepalive", {"ID": lease}, 1):
        yield lease


@contextmanager
def etcdctl_holder(cluster: Cluster, node: Node) -> Iterator[int]:
    """Holds a lease with etcd's Go client, which stops renewing after a whole TTL without a response."""
    lease = grant(cluster)
    log = node.folder / "etcdctl"
    command = ["etcdctl", "--dial-timeout=60s", "--endpoints", node.client_url, "lease", "keep-alive", f"{lease:x}"]
    with running(command, log):
        # On a busy machine, etcdctl can take longer than the TTL to start.
        with repeated_calls(cluster, "lease/keepalive", {"ID": lease}, 1):
            output = cluster.wait("the first output of etcdctl", log.read_text)
        if "keepalived" not in output:
            raise Failure(f"etcdctl cannot renew its lease: {output}")
        yield lease


def cause_outage(cluster: Cluster, scenario: Scenario, seconds: float) -> None:
    leader = cluster.leader()
    members = sorted(cluster.nodes, key=lambda node: node is not leader)
    with ExitStack() as faults:
        for node in members[scenario.victims]:
            faults.enter_context(scenario.fault(cluster, node))
            if scenario.is_staggered:
                cluster.pause(0.2)
        cluster.pause(seconds)


def check(cluster: Cluster, scenario: Scenario) -> None:
    cluster.is_managed = False
    library = cluster.folder.parent / STALL_LIBRARY
    for node in cluster.enlist("abc"[: scenario.members]):
        node.wrapper = ["env", f"LD_PRELOAD={library}", f"STALL_FILE={node.folder / 'stall'}"]
    cluster.start_all()
    cluster.settle()
    with ExitStack() as holders:
        held = {f"gateway {n}": holders.enter_context(gateway_holder(cluster)) for n in range(HOLDERS)}
        if scenario.fault is stalled_disk:
            for node in cluster.nodes:
                held[f'etcdctl on "{node.name}"'] = holders.enter_context(etcdctl_holder(cluster, node))
        if scenario.is_staggered:
            holders.enter_context(repeated_calls(cluster, "kv/put", {"key": encode("load")}, 0.05))
        if not scenario.repeats:
            cause_outage(cluster, scenario, OUTAGE_SECONDS)
        # When this lease has expired, so has every lease whose holder stopped renewing during the outage.
        abandoned = grant(cluster)

        def has_expired() -> bool:
            if scenario.repeats:
                cause_outage(cluster, scenario, 2.5)
            return not exists(cluster, abandoned)

        cluster.wait("the abandoned lease to expire", has_expired, every=0.5)
        cluster.pause(1)
        lost = [holder for holder, lease in held.items() if not exists(cluster, lease)]
        if lost:
            raise Failure(f"{len(lost)} of {len(held)} renewed leases expired: {', '.join(lost)}")


def run(binary: Path, folder: Path, name: str) -> str:
    """Runs one scenario, and returns the first word of the line that it prints."""
    detail = ""
    with closing(Cluster(binary, folder / name)) as cluster:
        try:
            check(cluster, SCENARIOS[name])
            result = "ok"
        except Skipped as reason:
            result = "skip"
            detail = f": {reason}"
        except Failure as failure:
            result = "FAILED"
            detail = f": {failure}\n{cluster.last_lines()}"
    print(f"{result}  {name}{detail}", flush=True)
    return result


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("scenarios", nargs="*", default=list(SCENARIOS), help=", ".join(SCENARIOS))
    options = parser.parse_args()
    for name in options.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name!r}; choose from {', '.join(SCENARIOS)}")
    with temporary_folder("lease-outages") as folder, ThreadPoolExecutor(4) as pool:
        source = Path(__file__).with_name("stall_syncs.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", folder / STALL_LIBRARY, source], check=True)
        results = list(pool.map(lambda name: run(options.binary.resolve(), folder, name), options.scenarios))
    print(f"{results.count('ok')} passed, {results.count('FAILED')} failed")
    return int("FAILED" in results)


if __name__ == "__main__":
    sys.exit(main())
