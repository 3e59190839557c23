"""Trials with bad input: each gets one sentence with what to do, and nothing is overwritten."""

import json
import secrets
import shutil

from backed import BackedCluster, make_key, run
from history import State, read_state
from launcher import Failure
from restored import Restorer, Way
from trial import WATCH_SECONDS, Trial, complains, refused, restore_refused

SECRET = "a value that only the key reveals"


def commands_refused(cluster: BackedCluster, *words: str) -> None:
    for verb in ("list", "verify"):
        refused(cluster, cluster.command(verb), *words)
    restore_refused(cluster, [], *words)


def is_refused(cluster: BackedCluster, *words: str) -> None:
    """Starts the members, and checks that they report the words and change nothing in the backup."""
    before = cluster.store.contents()
    cluster.start_all()
    for node in cluster.listed:
        complains(cluster, node, *words)
    cluster.pause(WATCH_SECONDS)
    cluster.kill_all()
    after = cluster.store.contents()
    if changed := [name for name in before | after if before.get(name) != after.get(name)]:
        raise Failure(f"a cluster that reports {words} has changed {changed}")


def stop_when_safe(cluster: BackedCluster) -> None:
    cluster.settle()
    cluster.put("safe", SECRET)
    cluster.wait_until_safe()
    cluster.wait_for_no_finding()
    cluster.kill_all()


def no_access(trial: Trial) -> None:
    """The folder or the bucket is missing, or the credentials are wrong. The backup resumes once that is mended."""
    cluster = trial.cluster()
    cluster.begin("a")
    stop_when_safe(cluster)
    cluster.url = trial.missing_url()
    advice = "create the bucket" if trial.service else "create the directory"
    commands_refused(cluster, "does not exist", advice)
    is_refused(cluster, "does not exist", advice)
    cluster.url = cluster.store.url
    if trial.service:
        name, secret = trial.service.credentials
        cluster.environment = {secret: secrets.token_hex(20)}
        commands_refused(cluster, "was denied", f"check {name}")
        is_refused(cluster, "was denied", f"check {name}")
        cluster.environment = {}
    cluster.start_all()
    stop_when_safe(cluster)


def wrong_key(trial: Trial) -> None:
    """The key is wrong or missing. Then it is changed as the manual says."""
    cluster = trial.cluster()
    old = cluster.key = make_key(trial.folder / "old key")
    (node,) = cluster.begin("a")
    stop_when_safe(cluster)
    if any(SECRET.encode() in content for content in cluster.store.contents().values()):
        raise Failure("an encrypted backup shows a value")
    new = make_key(trial.folder / "new key")
    for cluster.key, advice in ((new, "add that key"), (None, "key")):
        commands_refused(cluster, "is encrypted", advice)
        is_refused(cluster, "is encrypted", advice)
    cluster.key = trial.folder / "both keys"
    cluster.key.write_text(new.read_text() + old.read_text())
    cluster.start(node)
    revision = cluster.put("with the new key")
    cluster.wait_until_safe()
    Restorer(cluster).check(Way.DIRECTORY, revision, read_state(cluster, node, revision))


def other_cluster(trial: Trial) -> None:
    """Another cluster is given the same folder, and so is one with the same flags and wiped directories."""
    cluster = trial.cluster()
    cluster.begin(trial.members())
    stop_when_safe(cluster)
    other = trial.cluster(cluster.store)
    other.write_file([other.add("a")])
    is_refused(other, "its own backup location")
    for node in cluster.listed:
        node.destroy()
    is_refused(cluster, "its own backup location")


def copied_cluster(trial: Trial) -> None:
    """A cluster runs on copies of the directories, after the original has gone on."""
    cluster = trial.cluster()
    nodes = cluster.begin(trial.members())
    stop_when_safe(cluster)
    for node in nodes:
        shutil.copytree(node.data, node.folder / "other")
    cluster.start_all()
    stop_when_safe(cluster)

    def swap() -> None:
        for node in nodes:
            node.data.rename(node.folder / "swapped")
            (node.folder / "other").rename(node.data)
            (node.folder / "swapped").rename(node.folder / "other")

    swap()
    is_refused(cluster, "its own backup location")
    swap()
    cluster.start_all()
    stop_when_safe(cluster)


def damage(trial: Trial) -> None:
    """An object is damaged, cut short or missing. `verify` names the lost revisions, and all others are restored."""
    cluster = trial.cluster()
    (node,) = cluster.begin("a")
    for number in range(2):
        cluster.put(f"early {number}")
        early = cluster.wait_until_safe()
    node.kill()
    first_copy = [name for name in cluster.store.names() if "/bases/" in name]
    log = [name for name in cluster.store.names() if "/log/" in name]

    # The next leader writes a second full copy, because the first one is incomplete.
    content = cluster.store.get(first_copy[-1])
    cluster.store.delete(first_copy[-1])
    cluster.start(node)
    cluster.put("late")
    cluster.wait("a second full copy", lambda: any(span.first >= early for span in cluster.spans()), every=0.4)
    cluster.put("last")
    last = cluster.wait_until_safe()
    states = {revision: read_state(cluster, node, revision) for revision in range(1, last + 1)}
    node.kill()
    cluster.store.put(first_copy[-1], content)
    cluster.backup("verify")
    second_copy = [name for name in cluster.store.names() if "/bases/" in name and name not in first_copy]

    restorer = Restorer(cluster)
    # Each object, with the revisions that must outlast its damage.
    cases = [(log[-1], {1, early - 1, last}), (second_copy[-1], set(states))]
    if trial.is_long:
        cases += [(log[1], {1, last}), (first_copy[-1], {last}), (first_copy[0], {last}), (second_copy[0], set(states))]
    for name, kept in cases:
        content = cluster.store.get(name)
        place = trial.chance.randrange(len(content))
        flipped = content[:place] + bytes([content[place] ^ 1]) + content[place + 1 :]
        # A full copy without its end is an unfinished one, and no damage.
        harms = [flipped, content[:place], *([] if ".end-" in name else [None])]
        for harmed in harms if trial.is_long else [trial.chance.choice(harms)]:
            cluster.store.delete(name)
            if harmed is not None:
                cluster.store.put(name, harmed)
            check_damage(restorer, name, states, kept)
        cluster.store.put(name, content)


def check_damage(restorer: Restorer, name: str, states: dict[int, State], kept: set[int]) -> None:
    cluster = restorer.cluster
    refused(cluster, cluster.command("verify"), name)
    report = json.loads(run(cluster.command("verify", "--output", "json"), cluster.store.environment).stdout)
    lost: set[int] = set()
    for loss in report["losses"]:
        first = loss["after"]["revision"] + 1 if loss["after"] else 1
        lost.update(range(first, loss["before"]["revision"] if loss["before"] else len(states) + 1))
    if lost & kept:
        raise Failure(f"the damage of {name} must not cost the revisions {lost & kept}: {report}")
    for revision, state in states.items():
        if revision in lost:
            restore_refused(cluster, ["--revision", str(revision)])
        else:
            restorer.check(Way.DIRECTORY, revision, state)
