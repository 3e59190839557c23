"""Trials in which a cluster loses all its members, or most of them."""

import re
import shutil
import time
from contextlib import nullcontext
from functools import partial

from backed import BackedCluster, make_key
from history import current_revision, read_state
from launcher import Failure, Node, Unanswered
from restored import Restorer, Way
from trial import WATCH_SECONDS, Trial, check_text
from writer import Writer

RECOVER_LINE = re.compile(r"recover \w+ [0-9a-f]{16} \d+@\d+")
BILLION = 1_000_000_000


def all_killed(trial: Trial) -> None:
    """All members are killed under load and restored by hand. The new cluster continues the backup."""
    cluster = trial.cluster()
    nodes = cluster.begin("abc", *trial.quick_heartbeats())
    writer = trial.writer(cluster)
    revision = lose_everything(trial, cluster, writer)
    for node in nodes:
        cluster.backup("restore", "--revision", str(revision), *node.restore_flags(), *cluster.initial_cluster())
    cluster.start_all()
    continues(cluster, writer)


def three_lost(trial: Trial) -> None:
    """A managed cluster loses all volumes. It waits and says why, until it may restore itself."""
    restore_by_itself(trial, "abc")


def one_lost(trial: Trial) -> None:
    """The same with one member."""
    restore_by_itself(trial, "a")


def restore_by_itself(trial: Trial, names: str) -> None:
    cluster = trial.cluster()
    cluster.is_managed = True
    key = cluster.key = make_key(trial.folder / "key")
    nodes = cluster.begin(names, *trial.quick_heartbeats())
    writer = trial.writer(cluster)
    lose_everything(trial, cluster, writer)
    before = cluster.store.names()
    waits(cluster, "--backup-auto-restore")

    cluster.flags.append("--backup-auto-restore")
    cluster.key = make_key(trial.folder / "wrong key")
    waits(cluster, "a different key")
    cluster.key = key
    cluster.url = trial.missing_url()
    waits(cluster, "does not exist")
    cluster.url = cluster.store.url
    if gone := set(before) - set(cluster.store.names()):
        raise Failure(f"members without data have deleted {gone}")

    for node in trial.chance.sample(nodes, len(nodes)):
        cluster.start(node)
    if continues(cluster, writer) < BILLION:
        raise Failure("the revision has not jumped")


def lost_again(trial: Trial) -> None:
    """A restored cluster is lost before it has written to the backup. The next restore has a higher revision still."""
    cluster = trial.cluster()
    cluster.is_managed = True
    (node,) = cluster.begin("a", "--backup-auto-restore")
    cluster.wait_until_safe()
    seen = 0
    for _ in range(2):
        node.destroy()
        cluster.start(node)
        cluster.settle()
        if (found := current_revision(cluster, node)) <= seen:
            raise Failure(f"clients have seen the revision {seen}, and the restored one is {found}")
        seen = cluster.put("seen")


def restored_beside(trial: Trial) -> None:
    """A person restores into the directory of a member that waits. It waits for the end of that, and serves the data."""
    cluster = trial.cluster()
    cluster.is_managed = True
    (node,) = cluster.begin("a")
    revision = cluster.put("kept")
    cluster.wait_until_safe()
    node.destroy()
    cluster.start(node)
    cluster.wait("the member to wait", lambda: "--backup-auto-restore" in node.probe("/readyz")[1])
    (node.data / "unfinished-restore").mkdir()
    cluster.wait("it to see the restore", lambda: "is waiting for a restore" in node.probe("/readyz")[1])
    cluster.backup("restore", *node.restore_flags())
    cluster.settle()
    if (found := current_revision(cluster, node)) != revision:
        raise Failure(f"the member serves the revision {found} instead of {revision}")


def recovered(trial: Trial) -> None:
    """A managed cluster is recovered from its last member, and continues the backup."""
    cluster = trial.cluster()
    cluster.is_managed = True
    survivor, *lost = trial.chance.sample(cluster.begin("abc", "--backup-auto-restore", *trial.quick_heartbeats()), 3)
    writer = trial.writer(cluster)
    writer.progress()
    writer.verify(survivor)
    for node in lost:
        node.kill()
    for node in lost:
        node.destroy()
        cluster.start(node)
    cluster.wait("the survivor's advice", lambda: RECOVER_LINE.search(survivor.log()))
    writer.allow_recovery(survivor)

    def follow_advice() -> bool:
        cluster.write_file(cluster.listed, RECOVER_LINE.findall(survivor.log())[-1])
        return len(writer.revisions) > 1

    cluster.wait("the new cluster", follow_advice, every=0.5)
    continues(cluster, writer)


def lose_everything(trial: Trial, cluster: BackedCluster, writer: Writer) -> int:
    """Kills all members under load, and empties their directories. Returns the last revision of the backup."""
    with cluster.load(5000) if trial.is_long else nullcontext():
        writer.progress()
        safe = cluster.wait_until_safe()
        cluster.pause(trial.chance.uniform(5, 8) if trial.is_long else trial.chance.random())
        killed = time.monotonic()
        cluster.kill_all()
    for node in cluster.listed:
        shutil.rmtree(node.data)
    (span,) = cluster.spans()
    if span.last < safe:
        raise Failure(f"the backup had the revision {safe}, and ends at {span.last}")
    (cluster_id,) = writer.revisions
    writer.kept_until[cluster_id] = span.last
    trial.measured("lost writes", max(0, killed - (writer.first_time_after(span.last) or killed)), limit=5)
    return span.last


def waits(cluster: BackedCluster, reason: str) -> None:
    """Starts the members, checks that one gives the reason and that none serves clients, and kills them."""

    def says_why(node: Node) -> bool:
        status, text = node.probe("/readyz")
        check_text(cluster, text + node.log())
        return status == 503 and reason in text and reason in node.log()

    cluster.start_all()
    cluster.wait(f"the reason {reason!r}", partial(says_why, cluster.listed[0]))
    cluster.pause(WATCH_SECONDS)
    for node in cluster.listed:
        try:
            answer = node.status()
        except Unanswered:
            continue
        raise Failure(f"{node.name} must wait, but it serves clients: {answer}")
    cluster.kill_all()


def continues(cluster: BackedCluster, writer: Writer) -> int:
    """Checks that the new cluster has the writes that must last, and a second lineage. Returns its revision."""
    cluster.settle()
    writer.progress()
    writer.close()
    for node in cluster.listed:
        writer.verify(node)
    revision = cluster.wait_until_safe(lineage=2)
    state = read_state(cluster, cluster.leader(), revision)
    cluster.wait_for_no_finding()
    cluster.kill_all()
    cluster.backup("verify")
    restorer = Restorer(cluster)
    restorer.check(Way.DIRECTORY, revision, state)
    restorer.start(Way.DIRECTORY, "--lineage", "1")
    return revision
