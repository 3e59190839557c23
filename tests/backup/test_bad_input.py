"""Bad input produces a one-line error with advice, and never overwrites anything."""

import json
import secrets
import shutil

from backed import BackedCluster, make_key, run
from backup_checks import (
    assert_backup_rejected,
    assert_command_fails,
    assert_new_cluster_rejected,
    assert_restore_fails,
)
from backup_scenario import Scenario
from history import State, read_state
from restored import Restorer, Target
from store_marks import ALL_STORES, with_stores

SECRET = "a value that only the key reveals"


def assert_all_commands_fail(cluster: BackedCluster, *words: str) -> None:
    for verb in ("list", "verify"):
        assert_command_fails(cluster, cluster.command(verb), *words)
    assert_restore_fails(cluster, [], *words)


def back_up_and_stop(cluster: BackedCluster) -> None:
    cluster.settle()
    cluster.put("safe", SECRET)
    cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    cluster.kill_all()


@with_stores(ALL_STORES, quick="s3")
def test_backup_resumes_when_store_becomes_accessible(scenario: Scenario) -> None:
    """The directory or bucket is missing, or the credentials are wrong."""
    cluster = scenario.new_cluster()
    cluster.bootstrap("a")
    back_up_and_stop(cluster)
    cluster.url = scenario.missing_url()
    advice = "create the bucket" if scenario.service else "create the directory"
    assert_all_commands_fail(cluster, "does not exist", advice)
    assert_backup_rejected(cluster, "does not exist", advice)
    cluster.url = cluster.store.url
    if scenario.service:
        name, secret = scenario.service.credentials
        cluster.environment = {secret: secrets.token_hex(20)}
        assert_all_commands_fail(cluster, "was denied", f"check {name}")
        assert_backup_rejected(cluster, "was denied", f"check {name}")
        cluster.environment = {}
    cluster.start_all()
    back_up_and_stop(cluster)


@with_stores(ALL_STORES, quick="directory")
def test_wrong_key_is_rejected_and_rotation_works(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    old = cluster.key = make_key(scenario.workdir / "old key")
    (node,) = cluster.bootstrap("a")
    back_up_and_stop(cluster)
    assert not any(SECRET.encode() in content for content in cluster.store.contents().values()), (
        "an encrypted backup shows a value"
    )
    new = make_key(scenario.workdir / "new key")
    for cluster.key, advice in ((new, "add that key"), (None, "key")):
        assert_all_commands_fail(cluster, "is encrypted", advice)
        assert_backup_rejected(cluster, "is encrypted", advice)
    cluster.key = scenario.workdir / "both keys"
    cluster.key.write_text(new.read_text() + old.read_text())
    cluster.start(node)
    revision = cluster.put("with the new key")
    cluster.wait_for_backup()
    Restorer(cluster).check(Target.DIRECTORY, revision, read_state(cluster, node, revision))


@with_stores(ALL_STORES, quick="s3")
def test_unrelated_cluster_cannot_write_to_backup(scenario: Scenario) -> None:
    """Covers a different cluster, and one with the same flags but wiped data directories."""
    cluster = scenario.new_cluster()
    cluster.bootstrap(scenario.members())
    back_up_and_stop(cluster)
    other = scenario.new_cluster(cluster.store)
    other.write_file([other.add("a")])
    assert_new_cluster_rejected(other)
    for node in cluster.listed:
        node.destroy()
    assert_new_cluster_rejected(cluster)


@with_stores(ALL_STORES, quick="directory")
def test_stale_copy_of_cluster_cannot_write_to_backup(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap(scenario.members())
    back_up_and_stop(cluster)
    for node in nodes:
        shutil.copytree(node.data, node.folder / "other")
    cluster.start_all()
    back_up_and_stop(cluster)

    def swap() -> None:
        for node in nodes:
            node.data.rename(node.folder / "swapped")
            (node.folder / "other").rename(node.data)
            (node.folder / "swapped").rename(node.folder / "other")

    swap()
    before = cluster.store.contents()
    cluster.start_all()
    for node in nodes:
        cluster.wait(f"{node.name} to wait", lambda node=node: "the continuous backup has writes" in node.log())
        assert node.probe("/readyz")[0] == 503
    cluster.kill_all()
    assert cluster.store.contents() == before
    swap()
    cluster.start_all()
    back_up_and_stop(cluster)


@with_stores(ALL_STORES, quick="directory")
def test_corrupt_object_loses_only_reported_revisions(scenario: Scenario) -> None:
    """An object is corrupt, truncated or missing. `verify` names the lost revisions, and all others are restored."""
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    for number in range(2):
        cluster.put(f"early {number}")
        early = cluster.wait_for_backup()
    node.kill()
    first_copy = [name for name in cluster.store.names() if "/bases/" in name]
    log = [name for name in cluster.store.names() if "/log/" in name]

    # The next leader writes a second full backup, because the first one is incomplete.
    content = cluster.store.get(first_copy[-1])
    cluster.store.delete(first_copy[-1])
    cluster.start(node)
    cluster.put("late")
    cluster.wait("a second full copy", lambda: any(span.first >= early for span in cluster.spans()), every=0.4)
    cluster.put("last")
    last = cluster.wait_for_backup()
    states = {revision: read_state(cluster, node, revision) for revision in range(1, last + 1)}
    node.kill()
    cluster.store.put(first_copy[-1], content)
    cluster.backup("verify")
    second_copy = [name for name in cluster.store.names() if "/bases/" in name and name not in first_copy]

    restorer = Restorer(cluster)

    # Each object, with the revisions that must outlast its damage.
    cases = [(log[-1], {1, early - 1, last}), (second_copy[-1], set(states))]
    if scenario.is_long:
        cases += [(log[1], {1, last}), (first_copy[-1], {last}), (first_copy[0], {last}), (second_copy[0], set(states))]
    for name, kept in cases:
        content = cluster.store.get(name)
        offset = scenario.rng.randrange(len(content))
        flipped = content[:offset] + bytes([content[offset] ^ 1]) + content[offset + 1 :]
        # A full backup without its end is an unfinished one, and no damage.
        harms = [flipped, content[:offset], *([] if ".end-" in name else [None])]
        for harmed in harms:
            cluster.store.delete(name)
            if harmed is not None:
                cluster.store.put(name, harmed)
            check_damage(restorer, name, states, kept)
        cluster.store.put(name, content)


def check_damage(restorer: Restorer, name: str, states: dict[int, State], kept: set[int]) -> None:
    cluster = restorer.cluster
    assert_command_fails(cluster, cluster.command("verify"), name)
    report = json.loads(run(cluster.command("verify", "--output", "json"), cluster.store.environment).stdout)
    lost: set[int] = set()
    for loss in report["losses"]:
        first = loss["after"]["revision"] + 1 if loss["after"] else 1
        lost.update(range(first, loss["before"]["revision"] if loss["before"] else len(states) + 1))
    assert not lost & kept, f"the damage of {name} must not cost the revisions {lost & kept}: {report}"

    for revision, state in states.items():
        if revision in lost:
            assert_restore_fails(cluster, ["--revision", str(revision)])
        else:
            restorer.check(Target.DIRECTORY, revision, state)
