"""Trials in which objects or times could get lost without anybody being told."""

import json
import shutil
import signal
import time

from backed import BackedCluster, utc
from launcher import Failure
from stores import Fault
from trial import WATCH_SECONDS, Trial, check_text, complains, refused, restore_refused


def restored_revision(cluster: BackedCluster, *flags: str) -> int:
    file = ["--file", str(cluster.folder / "state.db"), "--output", "json"]
    return int(json.loads(cluster.backup("restore", *flags, *file))["revision"])


def unmounted(trial: Trial) -> None:
    """An empty folder takes the place of the backup's. Nothing is written there, also after a restart."""
    cluster = trial.cluster()
    (node,) = cluster.begin("a")
    folder, away = trial.folder / "backup-1", trial.folder / "away"
    folder.rename(away)
    folder.mkdir()
    for _ in range(2):
        complains(cluster, node, "is empty", "mount the same backup volume")
        if not cluster.lag(node) or list(folder.iterdir()):
            raise Failure(f"the lag is {cluster.lag(node)}, and the mount point has {list(folder.iterdir())}")
        node.kill()
        cluster.start(node)
    folder.rmdir()
    away.rename(folder)
    last = cluster.wait_until_safe()
    cluster.wait_for_no_finding()
    if [(span.first, span.last) for span in cluster.spans()] != [(1, last)]:
        raise Failure(f"the backup has a gap: {cluster.spans()}")

    shutil.rmtree(folder / "lineage-000001")
    complains(cluster, node, "create the subdirectory `lineage-000001`")
    (folder / "lineage-000001").mkdir()
    cluster.wait_until_safe()
    cluster.wait_for_finding(node, "backup_gap")
    node.kill()
    cluster.url = None
    cluster.start(node)
    check_text(cluster, cluster.wait_for_finding(node), "started without a backup URL")


def deleted(trial: Trial) -> None:
    """An object of the log is deleted, and later all objects. Health says so, and the backup becomes whole again."""
    cluster = trial.cluster()
    (node,) = cluster.begin("a")
    for number in range(2):
        cluster.put(f"early {number}")
        cluster.wait_until_safe()
    cluster.store.delete([name for name in cluster.store.names() if "/log/" in name][-2])
    began = time.monotonic()
    cluster.wait("the finding", lambda: cluster.put("next") and cluster.finding(node, "backup_gap"), every=0.5)
    trial.measured("until health reported it", time.monotonic() - began, limit=30)
    for _ in range(2):
        last = cluster.put("last")
        cluster.wait("a whole backup", lambda: cluster.put("more") and cluster.spans(), every=0.5)
        # The member may write one more copy into the old lineage before it begins a new one.
        cluster.wait_until_safe(lineage=None)
        if restored_revision(cluster) < last:
            raise Failure("the latest state cannot be restored")
        for name in cluster.store.names():
            cluster.store.delete(name)


def restarted(trial: Trial) -> None:
    """The members restart while the bucket is dead. The lag and the times of the writes outlive that."""
    cluster = trial.cluster()
    relay = trial.relay(cluster)
    nodes = cluster.begin(trial.members())
    relay.set(Fault.DEAD)
    moments = {}
    for number in range(3):
        revision = cluster.put(f"key {number}")
        cluster.pause(WATCH_SECONDS)
        moments[revision] = time.time()
    through_relay, cluster.environment = cluster.environment, {}
    restore_refused(cluster, ["--time", utc(time.time())], "the latest restore point is revision 1 ")
    refused(cluster, cluster.command("verify", "--max-age", "3s"), "older than --max-age")
    cluster.environment = through_relay
    before = cluster.lag(cluster.leader())
    for node in nodes:
        cluster.listed = [other for other in nodes if other is not node]
        node.send(signal.SIGTERM)
        cluster.wait("the member to stop", node.has_exited)
        cluster.listed = nodes
        cluster.start(node)
        cluster.settle()
    if (after := min(cluster.lag(node) for node in nodes)) < before:
        raise Failure(f"restarts have cut the lag from {before} to {after}")
    cluster.put("late")
    relay.set(None)
    cluster.wait_until_safe()
    cluster.backup("verify", "--max-age", "1h")
    for revision, moment in moments.items():
        if (found := restored_revision(cluster, "--time", utc(moment))) != revision:
            raise Failure(f"the state at {utc(moment)} had the revision {revision}, and {found} was restored")


def swapped(trial: Trial) -> None:
    """The backup of another cluster is mounted in the place of this one's, and stays as it is."""
    other, cluster = trial.cluster(), trial.cluster()
    other.begin("a")
    other.kill_all()
    (node,) = cluster.begin("a")
    for number in range(2):
        cluster.put(f"key {number}")
        cluster.wait_until_safe()
    before = other.store.contents()
    (trial.folder / "backup-2").rename(trial.folder / "away")
    (trial.folder / "backup-1").rename(trial.folder / "backup-2")
    complains(cluster, node, "another cluster")
    if changed := cluster.store.contents().items() ^ before.items():
        raise Failure(f"the other cluster's backup has changed: {[name for name, _ in changed]}")
