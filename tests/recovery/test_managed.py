"""`quorate recover` on a managed cluster: one command on one machine, and no change after bad input."""

import os
import pty
import random
import secrets
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from deployment import Deployment
from launcher import TIMEOUT_SECONDS, Cluster, Node, Unanswered, encode
from operator_tools import Output

FAILED = 1
NOT_NEEDED = 3
NEEDS_DECISION = 4
UNFINISHED = 5


@pytest.mark.quick
def test_quorum_loss_continues_with_newest_survivor(deployment: Deployment) -> None:
    a, b, *lost = deployment.bootstrap("abcde")
    a.stop()
    revision = deployment.write(b)
    lose_disks(deployment, *lost)
    # A leader that has not stepped down yet would replicate its writes to the older survivor.
    deployment.wait("the loss of the leader", lambda: "no leader, intact" in deployment.recover(b, "--dry-run", code=None).text)
    start_waiting(deployment, a)

    with unchanged(deployment):
        plan = deployment.recover(a, "--dry-run").text
        refusal = deployment.recover(a, "-w", "json", code=NEEDS_DECISION)
    assert f'from member "b" at revision {revision}' in plan
    assert "<- newest" in plan

    deployment.expect_new_cluster()
    result = follow_advice(deployment, refusal, "--yes").json
    assert sorted(result["old_data"]) == ["a", "b"]
    deployment.verify()
    assert_revision_bumped(deployment, revision)
    kept = deployment.run("snapshot", "status", "--data-dir", b.data / result["old_data"]["b"], "-w", "json")
    assert kept.json["revision"] == revision


@pytest.mark.quick
def test_backup_is_preferred_to_older_survivor(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    c.stop()
    deployment.wait_for_backup(deployment.write(a))
    lose_disks(deployment, a, b)
    start_waiting(deployment, c)

    deployment.expect_new_cluster()
    assert "Recovered from the continuous backup" in deployment.recover(c, "--yes").text
    deployment.verify()


def test_total_loss_is_recovered_from_newest_file(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    older = save_snapshot(deployment, a, "older.db")
    revision = deployment.write(b)
    newer = save_snapshot(deployment, b, "newer.db")
    lose_disks(deployment, a, b, c)
    assert "--source PATH" in deployment.recover(c, "--yes", code=FAILED).text

    deployment.expect_new_cluster()
    deployment.recover(c, "--source", older, "--source", "-", "--yes", stdin=newer.read_bytes())
    deployment.verify()
    assert_revision_bumped(deployment, revision)


def test_copied_directory_is_preferred_to_older_survivor(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    c.stop()
    deployment.write(a)
    copy = copy_directory(a)
    lose_disks(deployment, a, b)
    start_waiting(deployment, c)

    deployment.expect_new_cluster()
    deployment.recover(c, "--source", copy, "--yes")
    deployment.verify()


def test_running_cluster_returns_to_revision_and_backup_continues(deployment: Deployment) -> None:
    # With this retention, the new cluster waits 20 seconds for the backup location, instead of 50.
    deployment.flags += ["--backup-retention", "100s"]
    a, b, _ = deployment.bootstrap(backup=True)
    target = deployment.write(a)
    latest = delete_everything(deployment, a)
    deployment.wait_for_backup(latest)

    deployment.writer.follow(a)
    deployment.expect_new_cluster(kept_until=target)
    output = deployment.recover(b, "--revision", str(target), "--yes")
    assert f"ALL writes after revision {target} are discarded" in output.text
    deployment.verify()
    assert_revision_bumped(deployment, latest)

    deployment.wait_for_backup(deployment.write(a))
    lose_disks(deployment, *deployment.listed)
    deployment.expect_new_cluster()
    assert deployment.recover(a, "--yes", "-w", "json").json["plan"]["source"]["lineage"] == 2
    deployment.verify()


def test_single_member_returns_to_time(deployment: Deployment) -> None:
    [a] = deployment.bootstrap("a", backup=True)
    target = deployment.write(a)
    deployment.wait_for_backup(target)
    timestamp = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    deployment.wait_for_backup(delete_everything(deployment, a))

    with unchanged(deployment):
        assert deployment.recover(a, "--time", timestamp, "--dry-run", "-w", "json").json["target"]["revision"] == target
    deployment.expect_new_cluster()
    deployment.recover(a, "--time", timestamp, "--yes")
    deployment.verify()


def test_members_restored_from_file_level_copies(deployment: Deployment) -> None:
    nodes = deployment.bootstrap()
    copies = {}
    for node in nodes:
        revision = deployment.write(node)
        copies[node] = copy_directory(node)
        deployment.start(node)
        deployment.settle()
    deployment.write(nodes[0])
    deployment.kill_all()
    for node, copy in copies.items():
        shutil.rmtree(node.data)
        copy.rename(node.data)
    # The newest copy knows that the other two members have run since theirs were taken.
    for node in reversed(nodes):
        start_waiting(deployment, node)

    deployment.wait("the warning", lambda: "will reuse their revisions" in nodes[0].log())

    deployment.expect_new_cluster(kept_until=revision)
    assert "all writes after the newest copy" in deployment.recover(nodes[0], "--yes").text
    deployment.verify()


def test_stopped_survivor_is_recovered_and_others_follow(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    deployment.kill_all()
    c.destroy()

    deployment.expect_new_cluster()
    output = deployment.recover(a, "--yes").text
    assert 'cannot stop members "b", "c"' in output
    assert 'member "a": start it' in output
    assert 'member "b": start it' in output
    deployment.start(a)
    deployment.write(a)
    deployment.recover(b, "--yes")
    deployment.start(b)
    deployment.start(c)
    deployment.verify()


@pytest.mark.parametrize("managed", [pytest.param(True, marks=pytest.mark.quick), False], ids=["managed", "unmanaged"])
@pytest.mark.parametrize("order", ["in-turn", "together"])
def test_recovering_several_stopped_members_causes_no_split_brain(
    deployment: Deployment, order: str, *, managed: bool
) -> None:
    # A managed cluster cannot have two members. Its third member rejoins automatically.
    a, b, *others = deployment.bootstrap("abc" if managed else "ab", managed=managed)
    # The writes went through "a", and either side may be kept.
    deployment.writer.verify(b, "small/")
    deployment.kill_all()
    deployment.expect_new_cluster()
    for node in (a, b):
        deployment.recover(node, "--yes")

    deployment.start(a)
    if order == "in-turn":
        deployment.write(a)
    deployment.start(b)

    def find_waiting_member() -> Node | None:
        return next((node for node in (b, a) if "elects no leader" in node.log()), None)

    waiting = deployment.wait("a member to find the other cluster", find_waiting_member)
    kept = a if waiting is b else b
    assert waiting.probe("/readyz")[0] != 200
    deployment.wait_for_output(f"--keep {kept.name}", "status", "--data-dir", waiting.data)
    assert "--keep" in deployment.recover(waiting, "--yes", code=NEEDS_DECISION).text

    deployment.recover(waiting, "--keep", kept.name, "--yes")
    for node in others:
        node.destroy()
        deployment.start(node)
    deployment.verify()


@pytest.mark.parametrize("stage", ["Restoring", "Stopping", "Creating", "Waiting for"])
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL], ids=lambda how: how.name)
def test_interrupted_recovery_is_completed_by_rerun(deployment: Deployment, stage: str, how: signal.Signals) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    c.stop()
    deployment.wait_for_backup(deployment.write(a))
    lose_disks(deployment, a, b)
    start_waiting(deployment, c)

    deployment.expect_new_cluster()
    with recovery_until(deployment, c, stage, "--yes") as process:
        process.send_signal(how)
        assert process.wait(TIMEOUT_SECONDS) in (0, FAILED, UNFINISHED, 128 + how, -signal.SIGKILL)
    # The signal may have arrived after the last instruction.
    assert deployment.recover(c, "--yes", code=None).code in (0, NOT_NEEDED)
    deployment.verify()
    assert not list(c.data.glob("set-aside/build-*"))


def test_repeated_command_keeps_the_writes_of_the_recovered_cluster(deployment: Deployment) -> None:
    a, b, _ = deployment.bootstrap(backup=True)
    target = deployment.write(a)
    deployment.wait_for_backup(delete_everything(deployment, a))
    flags = ("--revision", str(target), "--yes", "-w", "json")

    deployment.expect_new_cluster()
    with recovery_until(deployment, a, "Waiting for", *flags) as process:
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_SECONDS) in (0, UNFINISHED)
    assert "--revision" not in (a.folder / "recover.log").read_text()
    deployment.write(a)
    assert deployment.recover(a, *flags, code=None).code in (0, NOT_NEEDED)
    deployment.verify()

    with unchanged(deployment):
        refusal = deployment.recover(b, *flags, code=NOT_NEEDED)
    deployment.expect_new_cluster(kept_until=0)
    assert follow_advice(deployment, refusal, "--start-over").json["plan"]["action"] == "rebuild"
    deployment.verify()


@pytest.mark.parametrize("stage", ["Creating", "Waiting for"])
def test_repeated_duration_selects_no_second_target(deployment: Deployment, stage: str) -> None:
    a, b, _ = deployment.bootstrap(backup=True)
    deployment.expect_new_cluster(kept_until=deployment.write(a))
    written = time.monotonic()
    # The backup must extend beyond the target, which moves with the clock.
    deployment.writer.follow(a)
    deployment.wait("the target to be after those writes", lambda: time.monotonic() - written > 10)
    deployment.wait_for_backup(deployment.write(a))
    flags = ("--time", "10s", "--yes", "-w", "json")

    with recovery_until(deployment, a, stage, *flags) as process:
        process.kill()
    preview = deployment.recover(a, *flags, "--dry-run", code=None)
    assert preview.code == NEEDS_DECISION or "--time" not in preview.json["next_commands"][0]
    rerun = deployment.recover(a, *flags, code=None)
    assert rerun.code in (0, NEEDS_DECISION)
    assert rerun.json.get("plan", {}).get("action") != "rebuild"
    if "To complete that recovery" in rerun.text:
        # The command was killed before it had built the cluster.
        timestamp = (a.folder / "recover.log").read_text().split("the state at ")[1].split()[0]
        assert timestamp in rerun.json["next_commands"][0]
        flags = ("--time", timestamp, "--yes", "-w", "json")
        deployment.recover(a, *flags)
    deployment.verify()

    with unchanged(deployment):
        assert "--start-over" in deployment.recover(b, *flags, code=None).text

    if "10s" in flags:
        # A repair must not pass for the rollback of a later incident.
        for node in deployment.listed[1:]:
            node.destroy()
        deployment.wait("the loss of the leader", lambda: deployment.status(a).code == 4)
        assert "--start-over" in deployment.recover(a, *flags, code=NEEDS_DECISION).text


def test_paused_majority_is_stopped_through_the_backup(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    deployment.wait_for_backup(deployment.write(a))
    c.stop()
    for node in (a, b):
        node.freeze()
    deployment.expect_new_cluster(kept_until=0)
    deployment.recover(c, "--abandon", "a", "--abandon", "b", "--yes")

    # The recovered member stays stopped, so only the backup shows what has happened.
    for node in (a, b):
        node.send(signal.SIGCONT)
    for node in (a, b):
        deployment.wait(f"{node.name} to stop", lambda node=node: "has replaced this" in node.probe("/readyz")[1])


def test_minority_is_not_recovered_while_the_majority_runs_at_unlisted_addresses(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    c.stop()
    members = deployment.text
    for node in (a, b):
        members = members.replace(f"{node.host}:", f"{deployment.add(f'unused-{node.name}').host}:")
    c.write_file(members)

    with unchanged(deployment):
        refusal = deployment.recover(c, "--yes", code=NEEDS_DECISION)
    assert f"running at {a.host}" in refusal.text
    assert not (c.data / "set-aside").exists()


def test_member_that_cannot_be_fenced_stops_no_other(deployment: Deployment) -> None:
    a, _, c = deployment.bootstrap()
    file = save_snapshot(deployment, a, "state.db")
    (c.data / "FENCE.tmp").mkdir()
    with unchanged(deployment):
        assert 'cannot instruct member "c"' in deployment.recover(a, "--keep", file, "--yes", code=FAILED).text
    assert not any("has started a recovery" in node.log() for node in deployment.listed)


def test_copy_is_not_mistaken_for_the_running_member(deployment: Deployment) -> None:
    [a] = deployment.bootstrap("a")
    copy = copy_directory(a)
    deployment.start(a)
    deployment.write(a)
    assert f"--source {copy}" in deployment.run("recover", "--data-dir", copy, "--yes", code=FAILED).text


def test_confirmation_applies_only_to_the_plan_that_was_shown(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()

    def answer(text: bytes, meanwhile: Callable[[], object] = lambda: None) -> int:
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb", buffering=0) as keys, recovery_until(deployment, a, "[y/N]", stdin=terminal) as process:
            os.close(terminal)
            meanwhile()
            keys.write(text)
            return process.wait(TIMEOUT_SECONDS)

    def restore_quorum() -> None:
        deployment.start(b)
        deployment.write(a)

    b.kill()
    c.destroy()
    with unchanged(deployment):
        assert answer(b"\n") == NEEDS_DECISION
        assert answer(b"y\n", restore_quorum) == FAILED

    lose_disks(deployment, b, c)
    deployment.expect_new_cluster()
    assert answer(b"y\n") == 0
    deployment.verify()


def test_bad_input_does_not_disturb_healthy_cluster(deployment: Deployment) -> None:
    a, b, _ = deployment.bootstrap(backup=True)
    truncated = save_snapshot(deployment, a, "truncated.db")
    os.truncate(truncated, 10_000)
    wrong_key = deployment.folder / "wrong.key"
    wrong_key.write_text(secrets.token_hex(32))
    cases = [
        ([], NOT_NEEDED, "the cluster has a quorum"),
        (["--revision", "1000000"], FAILED, "does not contain revision 1000000"),
        (["--time", "2001-01-01T00:00:00Z"], FAILED, "does not contain the state at 2001"),
        (["--lineage", "7"], FAILED, "lineage 7"),
        (["--keep", "backup", "--key-file", wrong_key], FAILED, "--key-file"),
        (["--keep", "backup", "--key-file", deployment.folder / "missing.key"], FAILED, "missing.key"),
        (["--keep", "z"], FAILED, "neither a member"),
        (["--keep", truncated], FAILED, "truncated, or is not a snapshot"),
        (["--replace", "z"], FAILED, 'member "z"'),
        (["--source", b.data], FAILED, "a running member is using it"),
        (["--source", b.folder], FAILED, "neither a member's data"),
    ]
    for flags, code, message in cases:
        with unchanged(deployment):
            assert message in deployment.recover(a, *flags, "--yes", code=code).text
    deployment.verify()


def test_sources_of_different_clusters_need_a_choice(deployment: Deployment, new_deployment: Callable[[], Deployment]) -> None:
    other = new_deployment()
    [foreign] = other.bootstrap("x", backup=True)
    file = save_snapshot(other, foreign, "foreign.db")
    a, b, c = deployment.bootstrap()
    lose_disks(deployment, b, c)

    with unchanged(deployment):
        location = ["--source", other.backup_directory]
        assert "is encrypted" in deployment.recover(a, *location, "--yes", code=FAILED).text
        deployment.recover(a, *location, "--key-file", other.backup_key, "--revision", "6", "--yes", code=NEEDS_DECISION)
        refusal = deployment.recover(a, "--source", file, "--yes", "-w", "json", code=NEEDS_DECISION)
    assert "different clusters" in refusal.json["message"]

    deployment.expect_new_cluster()
    follow_advice(deployment, refusal, "--keep a")
    deployment.verify()


def test_unreachable_backup_is_not_passed_over_silently(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    lose_disks(deployment, b, c)
    deployment.backup_directory.rename(deployment.folder / "unmounted")

    with unchanged(deployment):
        assert "backup was NOT examined" in deployment.recover(a, "--yes", code=NEEDS_DECISION).text
        deployment.backup_directory.mkdir()
        refusal = deployment.recover(a, "--yes", "-w", "json", code=NEEDS_DECISION)
    assert [source["kind"] for source in refusal.json["unreachable"]] == ["backup"]

    deployment.expect_new_cluster()
    follow_advice(deployment, refusal, "--ignore-backup")
    deployment.verify()


def test_lack_of_space_is_refused(deployment: Deployment, mount_namespace: list[str], rng: random.Random) -> None:
    [a] = deployment.bootstrap("a")
    deployment.writer.fill(2, rng)
    file = save_snapshot(deployment, a, "large.db")
    a.stop()

    small = deployment.folder / "small"
    small.mkdir()
    script = 'mount -t tmpfs -o size=1m quorate "$1" && cp "$2" "$1" && ! "$3" recover --data-dir "$1" --source "$4" -y && ls "$1"'
    command = [*mount_namespace, "sh", "-c", script, "-", small, a.data / "SETTINGS", deployment.binary, file]
    result = subprocess.run(command, env=deployment.variables(), capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=True)
    assert "of free disk space" in result.stderr
    assert not {"FENCE", "IDENTITY", "set-aside"} & set(result.stdout.splitlines())


def test_snapshot_loses_its_position_in_etcd(deployment: Deployment) -> None:
    etcd = shutil.which("etcd")
    if not etcd or not shutil.which("etcdctl"):
        pytest.skip("needs etcd and etcdctl")
    a, b, c = deployment.bootstrap()
    deployment.call(a, "auth/disable", {})
    original = save_snapshot(deployment, a, "original.db")
    returned = deployment.folder / "returned.db"
    with closing(Cluster(Path(etcd), deployment.folder / "etcd")) as cluster:
        cluster.is_managed = False
        [node] = cluster.enlist("e")
        node.data.rmdir()
        restore = ["etcdctl", "snapshot", "restore", original, *node.restore_flags(), "--initial-cluster", f"e={node.peer_url}"]
        subprocess.run(restore, env=cluster.variables(), check=True, timeout=TIMEOUT_SECONDS)
        cluster.start(node)
        cluster.call(node, "kv/put", {"key": encode("written in etcd")})
        deployment.run("snapshot", "save", returned, "--endpoints", node.client_url)
    lose_disks(deployment, b, c)

    result = deployment.recover(a, "--source", original, "--source", returned, "--yes", "-w", "json", code=NEEDS_DECISION)
    clusters = {source["path"]: source["cluster_id"] for source in result.json["sources"]}
    assert clusters[str(original)] == clusters[""]
    assert clusters[str(returned)] is None


def lose_disks(deployment: Deployment, *nodes: Node) -> None:
    """Restarts the members with empty directories. As under Helm, they must not bootstrap an empty cluster."""
    for node in nodes:
        node.destroy()
        node.flags += ["--initial-cluster-state", "existing"]
    for node in nodes:
        start_waiting(deployment, node)


def start_waiting(deployment: Deployment, node: Node) -> None:
    deployment.start(node)
    deployment.wait(f"{node.name} to run", lambda: node.probe("/livez") and (node.data / "SETTINGS").exists())


def copy_directory(node: Node) -> Path:
    node.stop()
    return shutil.copytree(node.data, node.folder / "copy")


def save_snapshot(deployment: Deployment, node: Node, name: str) -> Path:
    deployment.run("snapshot", "save", deployment.folder / name, *deployment.client_flags(node))
    return deployment.folder / name


def delete_everything(deployment: Deployment, node: Node) -> int:
    answer = deployment.call(node, "kv/deleterange", {"key": encode("\0"), "range_end": encode("\0")})
    return int(answer["header"]["revision"])


def follow_advice(deployment: Deployment, refusal: Output, flags: str) -> Output:
    """Runs the suggested command that has these flags."""
    [command] = [command for command in refusal.json["next_commands"] if flags in command]
    return deployment.run(*shlex.split(command)[1:], "--yes", "-w", "json")


def assert_revision_bumped(deployment: Deployment, old_revision: int) -> None:
    node = deployment.listed[0]
    assert deployment.write(node, 1) > old_revision + 10**8
    with pytest.raises(Unanswered, match="compacted"):
        node.call("kv/range", {"key": encode("any"), "revision": old_revision})


@contextmanager
def unchanged(deployment: Deployment) -> Iterator[None]:
    """Checks that no member is fenced, gets another identity, or has new files in `set-aside`."""

    def state() -> dict[Path, bytes | bool]:
        patterns = ("IDENTITY", "FENCE", "set-aside/*")
        paths = (path for node in deployment.nodes for pattern in patterns for path in node.data.glob(pattern))
        return {path: path.is_file() and path.read_bytes() for path in paths}

    before = state()
    yield
    assert state() == before


@contextmanager
def recovery_until(
    deployment: Deployment, member: Node, words: str, *flags: str, stdin: int = subprocess.DEVNULL
) -> Iterator[subprocess.Popen[bytes]]:
    """Starts `quorate recover`, and yields its process as soon as it has printed the words."""
    log = member.folder / "recover.log"
    command = [deployment.binary, "recover", "--data-dir", member.data, *flags]
    with log.open("wb") as file, subprocess.Popen(command, env=deployment.variables(), stdin=stdin, stdout=file, stderr=file) as process:
        try:
            deployment.wait(f"the output {words!r}", lambda: process.poll() is not None or words in log.read_text(), every=0.01)
            assert words in log.read_text()
            yield process
        finally:
            process.kill()
            print(log.read_text())
