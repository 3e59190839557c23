"""Writes and checks the directory `paired`: two clusters of one member each, after a cutover by `quorate ctl follow`."""

import json
import re

from launcher import Failure, Json, encode
from nodes import CLIENT_PORTS, HOST, Client, StoredCluster, peer_url, start_command

OLD = "a"
NEW = "b"
FLAGS = f"--old {HOST}:{CLIENT_PORTS[OLD]} --endpoints {HOST}:{CLIENT_PORTS[NEW]}"
LEASE = 7001
# make.py also runs release 0.2.1, which logs the second alternative.
SNAPSHOT_SAVED = re.compile("saved snapshot|a snapshot was saved")


def start_clusters(cluster: StoredCluster) -> tuple[Client, Client]:
    for name in (OLD, NEW):
        command = start_command(name, [name]).replace("--data-dir ", "--data-dir paired/")
        cluster.serve(name, f"{command} --initial-advertise-peer-urls {peer_url(name)}")
    return Client(cluster, OLD), Client(cluster, NEW)


def wait_until_equal(cluster: StoredCluster, old: Client, new: Client) -> None:
    cluster.wait("the copy to catch up", lambda: old.keys(0) == new.keys(0))


def cut_over(cluster: StoredCluster, side: str) -> None:
    """Retries the command, because a cutover is undone if a slow machine pauses the writes for too long."""
    command = f"quorate ctl follow switch --to {side} {FLAGS}"
    cluster.wait(f"the cutover to the {side} cluster", lambda: cluster.spawn("command", command).wait_for_exit() == 0)


def expect_fenced(copy: Client) -> None:
    _, answer = copy.ask("kv/put", {"key": encode("refused")})
    if "read-only because it is part of a live migration" not in str(answer):
        raise Failure(f'the copy "{copy.name}" must refuse writes, but has answered {answer}')


def write_paired(cluster: StoredCluster) -> None:
    """Both clusters get the pairing in a snapshot and in their logs. The old one is left behind by five revisions."""
    old, new = start_clusters(cluster)
    old.call("lease/grant", {"ID": LEASE, "TTL": 900_000_000})
    old.put("leased", "value", LEASE)
    replicator = cluster.spawn("replicator", f"quorate ctl follow run {FLAGS}")
    wait_until_equal(cluster, old, new)
    for number in range(350):
        old.put(f"before/{number % 20}", str(number))
    cut_over(cluster, "new")
    for number in range(350):
        new.put(f"after/{number % 20}", str(number))
    wait_until_equal(cluster, old, new)
    cluster.wait("snapshots", lambda: all(SNAPSHOT_SAVED.search(cluster.node(name).log()) for name in (OLD, NEW)))
    replicator.kill()
    for number in range(5):
        new.put(f"backlog/{number}", str(number), LEASE)
    expected = {client.name: client.keys(0) for client in (old, new)}
    (cluster.folder / "paired/expected.json").write_text(json.dumps(expected, sort_keys=True))
    for name in (OLD, NEW):
        cluster.node(name).kill()


def resume_paired(cluster: StoredCluster) -> Json:
    """Resumes replication and rolls back. Returns the keys with which each cluster has started."""
    old, new = start_clusters(cluster)
    found = {client.name: client.keys(0) for client in (old, new)}
    expect_fenced(old)
    new.put("resumed", "value")
    replicator = cluster.spawn("replicator", f"quorate ctl follow run {FLAGS}")
    wait_until_equal(cluster, old, new)
    cut_over(cluster, "old")
    expect_fenced(new)
    old.put("rolled back", "value", LEASE)
    wait_until_equal(cluster, old, new)
    cluster.run(f"quorate ctl follow compare {FLAGS}")
    replicator.kill()
    for name in (OLD, NEW):
        cluster.node(name).stop()
    return found
