"""Restoring revisions, points in time and subsets of the keyspace."""

import itertools
import json
import re
import shlex
import time

from backed import BackedCluster, make_key, succeed, utc
from backup_checks import assert_command_fails, assert_output, assert_restore_fails
from backup_scenario import Scenario
from history import History, read_keys, read_state
from launcher import Failure, encode
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores


@with_stores(ALL_STORES, quick="directory")
def test_unencrypted_backup_restores_any_point(scenario: Scenario) -> None:
    """Random revisions and times are restored, across killed leaders, compactions and expiring leases."""
    restore_history(scenario, scenario.new_cluster())


@with_stores(ALL_STORES, quick="s3")
def test_encrypted_backup_restores_any_point(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    cluster.key = make_key(scenario.workdir / "key")
    restore_history(scenario, cluster)


def restore_history(scenario: Scenario, cluster: BackedCluster) -> None:
    # Members must keep the log for the backup, although snapshots cover it.
    cluster.bootstrap("abc", "--snapshot-count", "100", "--snapshot-catchup-entries", "10")
    history = History(cluster, scenario.rng)
    began = time.time()
    for _ in range(12 if scenario.is_long else 1):
        history.write(40)
        leader = cluster.leader()
        leader.kill()
        history.write(scenario.rng.randrange(40))
        cluster.start(leader)
        history.compact()
    expiries = history.expire_together(600 if scenario.is_long else 40)
    history.compact()
    history.write(10)
    ended = time.time()
    last = cluster.wait_for_backup()
    history.note()
    cluster.kill_all()
    spans = cluster.spans()
    assert len(spans) == 1, f"the backup has a gap: {spans}"
    assert spans[0].first == 1, f"the backup has a gap: {spans}"

    cluster.backup("verify")

    restorer = Restorer(cluster)
    ages = [0.0]
    for number, target in zip(
        range(scenario.restores), itertools.cycle([Target.DIRECTORY, Target.FILE] * 2 + [Target.ETCD])
    ):
        if number % 3 == 2:
            ages.append(restore_moment(restorer, history, target, scenario.rng.uniform(began, ended)))
        else:
            revision = scenario.rng.choice(expiries if number % 7 == 0 else range(1, last + 1))
            restorer.check(target, revision, history.states[revision])
    scenario.record("restores", f"{scenario.restores} among {last} revisions")
    scenario.record_duration("the oldest write that a restore by time lacked", max(ages), limit=1)


def restore_moment(restorer: Restorer, history: History, target: Target, moment: float) -> float:
    try:
        revision = restorer.start(target, "--time", utc(moment))
    except Failure as failure:
        # On a slow machine, an election leaves the writes of more than a second without their times.
        if not (nearest := re.search(r"has no timestamps for the writes between revision (\d+)", str(failure))):
            raise
        restorer.check(target, int(nearest[1]), history.states[int(nearest[1])])
        return 0
    restorer.assert_state(target, revision, history.states[revision])
    return history.check_moment(moment, revision)


@with_stores(ALL_STORES, quick="directory")
def test_retention_keeps_listed_revisions_restorable(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a", "--backup-retention", "4s")
    numbers = itertools.count()
    cluster.put("old")
    first = cluster.wait_for_backup()
    old = {name for name in cluster.store.names() if not name.endswith("/000000000000")}

    def is_deleted() -> bool:
        cluster.put(f"new/{next(numbers)}")
        return not old & set(cluster.store.names()) and any(span.first > first for span in cluster.spans()[:1])

    cluster.wait("the old objects to be deleted", is_deleted, every=0.3)
    last = cluster.wait_for_backup()
    states = {revision: read_state(cluster, node, revision) for revision in range(1, last + 1)}
    node.kill()
    cluster.backup("verify")
    assert_restore_fails(cluster, ["--revision", str(first)], "backup list")
    restorer = Restorer(cluster)
    for revision in (cluster.spans()[0].first, last):
        restorer.check(Target.DIRECTORY, revision, states[revision])


@with_stores(ALL_STORES, quick="directory")
def test_undo_restores_compacted_prefix_from_backup(scenario: Scenario) -> None:
    """Also checks that snapshot files can be written to and read from pipes."""
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    for key in ("app/changed", "app/deleted", "app/same", "other"):
        revision = cluster.put(key, "early")
    cluster.wait_for_backup()
    moment = time.time()
    cluster.call(node, "kv/deleterange", {"key": encode("app/deleted")})
    for key in ("app/changed", "app/new", "other"):
        last = cluster.put(key, "late")
    cluster.call(node, "kv/compaction", {"revision": last})
    cluster.wait_for_backup()
    quorate = str(cluster.binary)
    endpoints = ["--endpoints", node.client_url]
    undo = [quorate, "ctl", *endpoints, "undo", "--prefix", "app/"]
    assert_command_fails(cluster, [*undo, "--to", str(revision)], "has been compacted", "--from")
    undo += ["--from", cluster.store.url]
    assert_command_fails(cluster, [*undo, "--to", "1d"], "the earliest restore point is revision 1 ")
    preview = succeed([*undo, "--to", utc(moment), "--dry-run"], cluster.store.environment)
    assert_output(cluster, preview, f"revision {revision} of the backup", "1 to restore, 1 to revert, 1 to delete")
    succeed([*undo, "--to", str(revision), "--yes"], cluster.store.environment)
    found = succeed([quorate, "ctl", *endpoints, "get", "", "--prefix"], {}).split()
    assert found == ["app/changed", "early", "app/deleted", "early", "app/same", "early", "other", "late"]

    other = scenario.new_cluster()
    (stranger,) = other.bootstrap("z")
    foreign_undo = [stranger.client_url if word == node.client_url else word for word in undo]
    assert_command_fails(cluster, [*foreign_undo, "--to", str(revision), "--yes"], "another cluster")
    succeed([*foreign_undo, "--to", str(revision), "--yes", "--other-cluster"], cluster.store.environment)

    last = cluster.wait_for_backup()
    sources = [[quorate, "snapshot", "save", "-", *endpoints], cluster.command("restore", "--file", "-")]
    for number, source in enumerate(sources):
        sink = [
            quorate,
            "snapshot",
            "restore",
            "-",
            "--bump-revision=0",
            "--output",
            "json",
            "--data-dir",
            str(scenario.workdir / str(number)),
        ]
        output = succeed(["/bin/sh", "-c", f"{shlex.join(source)} | {shlex.join(sink)}"], cluster.store.environment)
        assert json.loads(output)["revision"] == last


@with_stores(ALL_STORES)
def test_undo_restores_only_deleted_kubernetes_namespace(scenario: Scenario) -> None:
    """The namespace is restored from an encrypted backup after a compaction."""
    cluster = scenario.new_cluster()
    key = cluster.key = make_key(scenario.workdir / "key")
    node, *_ = cluster.bootstrap(scenario.members())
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
    cluster.wait_for_backup()
    undo = [str(cluster.binary), "ctl", "--endpoints", node.client_url, "undo", "--namespace", "shop"]
    undo += ["--from", cluster.store.url, "--to", utc(moment)]
    assert_command_fails(cluster, [*undo, "--yes"], "is encrypted")
    undo += ["--backup-key-file", str(key)]
    assert_output(cluster, succeed([*undo, "--dry-run"], cluster.store.environment), "3 to restore")
    assert len(read_keys(cluster, node, 0)) == len(others), "the preview has written keys"

    succeed([*undo, "--yes"], cluster.store.environment)
    wanted = {encode(name): encode(early if name in shop else late) for name in shop + others}
    assert {each["key"]: each["value"] for each in read_keys(cluster, node, 0)} == wanted
