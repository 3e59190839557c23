"""Trials of what a backup can restore."""

import itertools
import json
import re
import shlex
import time

from backed import BackedCluster, make_key, succeed, utc
from history import History, read_keys, read_state
from launcher import Failure, encode
from restored import Restorer, Way
from trial import Trial, check_text, refused, restore_refused


def plain_history(trial: Trial) -> None:
    """Random revisions and times are restored, across killed leaders, compactions and expiring leases."""
    restore_history(trial, trial.cluster())


def secret_history(trial: Trial) -> None:
    """The same with encryption."""
    cluster = trial.cluster()
    cluster.key = make_key(trial.folder / "key")
    restore_history(trial, cluster)


def restore_history(trial: Trial, cluster: BackedCluster) -> None:
    # Members must keep the log for the backup, although snapshots cover it.
    cluster.begin("abc", "--snapshot-count", "100", "--snapshot-catchup-entries", "10")
    history = History(cluster, trial.chance)
    began = time.time()
    for _ in range(12 if trial.is_long else 1):
        history.write(40)
        (leader := cluster.leader()).kill()
        history.write(trial.chance.randrange(40))
        cluster.start(leader)
        history.compact()
    expiries = history.expire_together(600 if trial.is_long else 40)
    history.compact()
    history.write(10)
    ended = time.time()
    last = cluster.wait_until_safe()
    history.note()
    cluster.kill_all()
    if len(spans := cluster.spans()) != 1 or spans[0].first != 1:
        raise Failure(f"the backup has a gap: {spans}")
    cluster.backup("verify")

    restorer = Restorer(cluster)
    ages = [0.0]
    for number, way in zip(range(trial.restores), itertools.cycle([Way.DIRECTORY, Way.FILE] * 2 + [Way.ETCD])):
        if number % 3 == 2:
            ages.append(restore_moment(restorer, history, way, trial.chance.uniform(began, ended)))
        else:
            revision = trial.chance.choice(expiries if number % 7 == 0 else range(1, last + 1))
            restorer.check(way, revision, history.states[revision])
    trial.figures.append(f"{trial.restores} restores among {last} revisions")
    trial.measured("the oldest write that a restore by time lacked", max(ages), limit=1)


def restore_moment(restorer: Restorer, history: History, way: Way, moment: float) -> float:
    try:
        revision = restorer.start(way, "--time", utc(moment))
    except Failure as failure:
        # On a slow machine, an election leaves the writes of more than a second without their times.
        if not (nearest := re.search(r"has no timestamps for the writes between revision (\d+)", str(failure))):
            raise
        restorer.check(way, int(nearest[1]), history.states[int(nearest[1])])
        return 0
    restorer.expect(way, revision, history.states[revision])
    return history.check_moment(moment, revision)


def retention(trial: Trial) -> None:
    """Old objects are deleted, and what is listed can be restored."""
    cluster = trial.cluster()
    (node,) = cluster.begin("a", "--backup-retention", "4s")
    numbers = itertools.count()
    cluster.put("old")
    first = cluster.wait_until_safe()
    old = {name for name in cluster.store.names() if not name.endswith("/000000000000")}

    def is_deleted() -> bool:
        cluster.put(f"new/{next(numbers)}")
        return not old & set(cluster.store.names()) and any(span.first > first for span in cluster.spans()[:1])

    cluster.wait("the old objects to be deleted", is_deleted, every=0.3)
    last = cluster.wait_until_safe()
    states = {revision: read_state(cluster, node, revision) for revision in range(1, last + 1)}
    node.kill()
    cluster.backup("verify")
    restore_refused(cluster, ["--revision", str(first)], "backup list")
    restorer = Restorer(cluster)
    for revision in (cluster.spans()[0].first, last):
        restorer.check(Way.DIRECTORY, revision, states[revision])


def one_prefix(trial: Trial) -> None:
    """One prefix comes back into the running cluster after a compaction, and files travel through pipes."""
    cluster = trial.cluster()
    (node,) = cluster.begin("a")
    for key in ("app/changed", "app/deleted", "app/same", "other"):
        revision = cluster.put(key, "early")
    cluster.wait_until_safe()
    moment = time.time()
    cluster.call(node, "kv/deleterange", {"key": encode("app/deleted")})
    for key in ("app/changed", "app/new", "other"):
        last = cluster.put(key, "late")
    cluster.call(node, "kv/compaction", {"revision": last})
    cluster.wait_until_safe()
    quorate, endpoints = str(cluster.binary), ["--endpoints", node.client_url]
    undo = [quorate, "ctl", *endpoints, "undo", "--prefix", "app/"]
    refused(cluster, [*undo, "--to", str(revision)], "has been compacted", "--from")
    undo += ["--from", cluster.store.url]
    refused(cluster, [*undo, "--to", "1d"], "the earliest restore point is revision 1 ")
    preview = succeed([*undo, "--to", utc(moment), "--dry-run"], cluster.store.environment)
    check_text(cluster, preview, f"revision {revision} of the backup", "1 to restore, 1 to revert, 1 to delete")
    succeed([*undo, "--to", str(revision), "--yes"], cluster.store.environment)
    found = succeed([quorate, "ctl", *endpoints, "get", "", "--prefix"], {}).split()
    if found != ["app/changed", "early", "app/deleted", "early", "app/same", "early", "other", "late"]:
        raise Failure(f"the undo has left {found}")

    last = cluster.wait_until_safe()
    sources = [[quorate, "snapshot", "save", "-", *endpoints], cluster.command("restore", "--file", "-")]
    for number, source in enumerate(sources):
        sink = [quorate, "snapshot", "restore", "-", "--output", "json", "--data-dir", str(trial.folder / str(number))]
        output = succeed(["/bin/sh", "-c", f"{shlex.join(source)} | {shlex.join(sink)}"], cluster.store.environment)
        if json.loads(output)["revision"] != last:
            raise Failure(f"the pipe has carried {output} instead of the revision {last}")


def one_namespace(trial: Trial) -> None:
    """A deleted namespace of Kubernetes comes back from an encrypted backup after a compaction, and nothing else."""
    cluster = trial.cluster()
    key = cluster.key = make_key(trial.folder / "key")
    node, *_ = cluster.begin(trial.members())
    shop = ["/registry/namespaces/shop", "/registry/configmaps/shop/a", "/registry/example.com/widgets/shop/b"]
    others = ["/registry/namespaces/shop-2", "/registry/configmaps/shop-2/a", "/registry/configmaps/other/shop"]
    early, late = (json.dumps({"metadata": {"labels": {"age": age}}}) for age in ("early", "late"))
    for name in shop + others:
        cluster.put(name, early)
    cluster.pause(1.5)
    moment = time.time()
    cluster.pause(0.5)
    for name in shop:
        cluster.call(node, "kv/deleterange", {"key": encode(name)})
    for name in others:
        last = cluster.put(name, late)
    cluster.call(node, "kv/compaction", {"revision": last})
    cluster.wait_until_safe()
    undo = [str(cluster.binary), "ctl", "--endpoints", node.client_url, "undo", "--namespace", "shop"]
    undo += ["--from", cluster.store.url, "--to", utc(moment)]
    refused(cluster, [*undo, "--yes"], "is encrypted")
    undo += ["--backup-key-file", str(key)]
    check_text(cluster, succeed([*undo, "--dry-run"], cluster.store.environment), "3 to restore")
    if len(read_keys(cluster, node, 0)) != len(others):
        raise Failure("the preview has written keys")
    succeed([*undo, "--yes"], cluster.store.environment)
    wanted = {encode(name): encode(early if name in shop else late) for name in shop + others}
    if (found := {each["key"]: each["value"] for each in read_keys(cluster, node, 0)}) != wanted:
        raise Failure(f"the undo has left {found} instead of {wanted}")
