#!/usr/bin/env python3
"""Fills and frees the disk of each member in turn, while etcdctl writes through the other two.

It fails if a healthy member refuses a write for lack of space, if a full member does not catch up, or if an acknowledged
write is lost. It prints the longest write pause of each turn. The disks are private tmpfs mounts, which need root.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import CLIENT_PORT, Cluster, Failure, Json, Node, encode, temporary_folder
from writer import Write, Writer

DISK_MIB = 1500
# More than the space that the log has reserved.
MEGABYTES_PER_TURN = 250
IN_NAMESPACE = "QUORATE_TEST_MAY_MOUNT"


def write_with_etcdctl(writer: Writer, node: Node, prefix: str, stop: threading.Event) -> float:
    """Writes through one member until `stop` is set. Returns the longest time without an acknowledgment."""
    times = [time.monotonic()]
    for number in itertools.count():
        if stop.is_set():
            break
        key = f"{prefix}/{node.name}/{number}"
        command = ["etcdctl", "--endpoints", node.client_url, "--write-out", "json", "put", key, key]
        result = subprocess.run(command, env=writer.cluster.variables(), capture_output=True, text=True, check=False)
        if result.returncode == 0:
            times.append(time.monotonic())
            with writer.lock:
                writer.acknowledged[key] = Write.of(key, key.encode(), node.name, json.loads(result.stdout))
        elif "space exceeded" in result.stderr:
            writer.cluster.violations.append(f"the healthy member {node.name!r} refused a write for lack of space")
    times.append(time.monotonic())
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def fill_disk(node: Node) -> Path:
    """Allocates all free space of the member's private disk."""
    filler = node.data / "filler"
    with filler.open("wb") as file:
        for mebibyte in range(DISK_MIB):
            try:
                os.posix_fallocate(file.fileno(), mebibyte << 20, 1 << 20)
            except OSError:
                return filler
    raise Failure(f"the disk of {node.name!r} did not fill up")


def sends_clients_away(node: Node) -> bool:
    """Whether the member ends a watch and refuses a read, instead of letting them wait."""
    calls: dict[str, Json] = {"kv/range": {"key": encode("a")}, "watch": {"create_request": {"key": encode("a")}}}
    answers = (node.request(CLIENT_PORT, f"/v3/{method}", body, 10)[1] for method, body in calls.items())
    return all(b"disk is full; use another member" in answer for answer in answers)


def fill_and_free(writer: Writer, victim: Node) -> float:
    """Keeps one disk full while the cluster stores more data. Returns the longest write pause."""
    cluster = writer.cluster
    healthy = [node for node in cluster.listed if node is not victim]
    chance = random.Random(victim.name)
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        pauses = [pool.submit(write_with_etcdctl, writer, node, f"small/{victim.name}", stop) for node in healthy]
        try:
            writer.progress(10)
            filler = fill_disk(victim)
            for number in range(MEGABYTES_PER_TURN * 10):
                put = partial(writer.put, healthy[0], f"large/{victim.name}/{number}", chance.randbytes(100_000))
                cluster.wait("a large write", put)
            cluster.wait("a report of the full disk", lambda: 'cause="disk_full"' in healthy[0].probe("/metrics")[1])
            cluster.wait("another leader", lambda: cluster.leader() is not victim)
            cluster.wait("the full member to send clients away", partial(sends_clients_away, victim))
            writer.progress(200)
            filler.unlink()
            cluster.wait("the member to catch up", partial(writer.put, victim, f"small/back/{victim.name}", b"back"))
            cluster.wait("the report to end", lambda: 'cause="disk_full"' not in healthy[0].probe("/metrics")[1])
        finally:
            stop.set()
    cluster.check()
    return max(pause.result() for pause in pauses)


def replace_with_log_on_another_disk(cluster: Cluster, node: Node) -> None:
    """A managed member moves nothing while its old log does not fit into `set-aside`, and rejoins once it does."""
    old_id = cluster.settle()[node.name]
    node.stop()
    log_directory = node.folder / "wal"
    shutil.move(node.data / "wal", log_directory)
    (node.data / "wal").symlink_to(log_directory)
    (node.data / "PROGRESS").write_text("corrupt")
    filler = fill_disk(node)
    os.truncate(filler, filler.stat().st_size - (20 << 20))

    cluster.start(node)
    cluster.wait(f"{node.name!r} to report the lack of space", lambda: "is waiting for disk space" in node.log())
    if (node.data / "set-aside").exists():
        raise Failure(f"{node.name!r} began a move that cannot fit")
    peer = next(other for other in cluster.listed if other is not node)
    if len(cluster.call(peer, "cluster/member/list", {})["members"]) != len(cluster.listed):
        raise Failure(f"the cluster admitted a new id that {node.name!r} cannot use")

    filler.unlink()
    cluster.settle(gone=[old_id])
    if not (node.data / "wal").is_symlink():
        raise Failure(f"the log of {node.name!r} has left its disk")

    node.stop()
    (node.data / "wal").unlink()
    shutil.move(log_directory, node.data / "wal")
    cluster.start(node)
    cluster.settle()


def run(cluster: Cluster) -> None:
    cluster.start_all()
    cluster.settle()
    if cluster.is_managed:
        replace_with_log_on_another_disk(cluster, cluster.listed[0])
    writer = Writer(cluster)
    waiting = list(cluster.listed)
    while waiting:
        leader = cluster.leader()
        victim = leader if leader in waiting else waiting[0]
        waiting.remove(victim)
        pause = fill_and_free(writer, victim)
        role = "leader" if victim is leader else "follower"
        print(f"the disk of {role} {victim.name!r} was full: the longest write pause was {pause:.2f} s", flush=True)
    for node in cluster.listed:
        writer.verify(node, "small/")
        writer.verify(node, "large/")
    print(f"all members have all {len(writer.acknowledged)} acknowledged writes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path, help="the binary to test")
    parser.add_argument("--managed", action="store_true", help="start the members with a members file")
    arguments = parser.parse_args()
    if IN_NAMESPACE not in os.environ:
        os.execvpe("unshare", ["unshare", "--mount", sys.executable, *sys.argv], {**os.environ, IN_NAMESPACE: "1"})

    with (
        temporary_folder("full-disks") as folder,
        ExitStack() as mounts,
        closing(Cluster(arguments.quorate.resolve(), folder)) as cluster,
    ):
        cluster.is_managed = arguments.managed
        for node in cluster.enlist("abc"):
            options = f"size={DISK_MIB}m,mode=700"
            subprocess.run(["mount", "-t", "tmpfs", "-o", options, "quorate-test", node.data], check=True)
            mounts.callback(subprocess.run, ["umount", str(node.data)], check=True)
        try:
            run(cluster)
        except Failure as failure:
            sys.exit(f"FAILED: {failure}\n{cluster.last_lines()}")


if __name__ == "__main__":
    main()
