#!/usr/bin/env python3
"""Runs typical cluster workloads on an instrumented binary to collect data for profile-guided optimization (ADR 0070).

The compiler treats code that does not run here as cold. A process writes its profile only if it exits cleanly.
"""

import argparse
import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "tests/cluster"))

from launcher import CLIENT_PORT, PEER_PORT, Cluster, Failure, temporary_folder

WORKLOADS = (
    "put --clients 1 --total 5000",
    "put --clients 100 --total 100000",
    "put --clients 10 --total 500 --val-size 100000 --random --prefix large/",
    "range --clients 100 --total 100000",
    "mixed --clients 100 --total 20000",
    "txn --clients 100 --total 20000",
    "lease --clients 100 --total 5000",
    "watch --watchers 1000 --total 200",
    "node-leases --clients 100 --total 20000",
    "fill --objects --key-space 20000 --prefix pods/",
    "list --clients 1 --key-space 20000 --prefix pods/ --page 500 --total 10",
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path)
    program = parser.parse_args().quorate.resolve()
    for scheme in "http", "https":
        with temporary_folder("train") as folder, closing(Cluster(program, folder)) as cluster:
            try:
                train(cluster, scheme)
            except Failure as failure:
                sys.exit(f"failed to collect the optimization profile: {failure}\n{cluster.last_lines()}")


def train(cluster: Cluster, scheme: str) -> None:
    nodes = cluster.enlist("abc")
    client = "--endpoints=" + ",".join(f"{scheme}://{node.host}:{CLIENT_PORT}" for node in nodes)
    if scheme == "https":
        client += " --insecure-skip-tls-verify"
        for node in nodes:
            node.flags = ["--auto-tls", "--listen-client-urls", f"https://{node.host}:{CLIENT_PORT}"]
            node.flags += ["--peer-auto-tls", "--listen-peer-urls", f"https://{node.host}:{PEER_PORT}"]
    start_stopped(cluster)
    for workload in WORKLOADS:
        run(cluster, f"bench {workload} --timeout 60s {client}")

    ctl = f"ctl --command-timeout 120s {client}"
    run(cluster, f"{ctl} endpoint hashkv")
    nodes[2].stop()
    run(cluster, f"snapshot save saved.db --data-dir {nodes[2].data.relative_to(cluster.folder)}")
    run(cluster, "snapshot restore saved.db --data-dir restored")
    nodes[2].destroy()
    start_stopped(cluster)
    revision = json.loads(run(cluster, f"{ctl} get any -w json"))["header"]["revision"]
    run(cluster, f"{ctl} compaction --physical {revision}")
    run(cluster, f"{ctl} defrag")
    nodes[1].stop()
    start_stopped(cluster)
    for node in nodes:
        node.stop()


def start_stopped(cluster: Cluster) -> None:
    for node in cluster.listed:
        if not node.process:
            cluster.start(node)
    cluster.wait("ready members", lambda: all(node.is_ready() for node in cluster.listed))
    cluster.check()


def run(cluster: Cluster, arguments: str) -> str:
    command = [str(cluster.binary), *arguments.split()]
    done = subprocess.run(command, cwd=cluster.folder, env=cluster.variables(), capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"quorate {arguments}: {done.stderr}")
    return done.stdout


if __name__ == "__main__":
    main()
