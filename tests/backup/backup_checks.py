"""Steps and assertions shared by the backup scenarios."""

import json
import re
import shutil
from functools import partial

import pytest
from backed import BackedCluster, run, succeed
from launcher import Node, Unanswered
from operator_tools import recover_from

# How long to watch for something that must not happen. A slow machine weakens that check, but cannot fail it.
WATCH_SECONDS = 1.5
SECRET_VARIABLES = "AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"
PROGRESS_LINE = re.compile(r"quorate: read .+ of about .+ from the backup")


def require_program(*names: str) -> str:
    """Returns the path of the first of these programs that is installed, or skips the test."""
    for name in names:
        if path := shutil.which(name):
            return path
    pytest.skip(f"needs {' or '.join(names)} on the PATH")


def assert_output(cluster: BackedCluster, text: str, *words: str) -> None:
    """Fails unless the text has the words, and no secret."""
    variables = (cluster.store.environment, cluster.environment)
    secrets = [each[name] for each in variables for name in SECRET_VARIABLES if name in each]
    secrets += re.findall(r"\S{32,}", cluster.key.read_text("latin-1").replace("\0", "")) if cluster.key else []
    assert not any(secret in text for secret in secrets), f"a secret is shown: {text}"
    for word in words:
        assert word in text, f"{word!r} is missing from: {text}"


def assert_command_fails(cluster: BackedCluster, command: list[str], *words: str) -> None:
    """Fails unless the command, with the members' variables, fails with one line that has the words."""
    result = run(command, cluster.variables())
    # A slow machine adds lines about the progress.
    errors = [line for line in result.stderr.splitlines() if not PROGRESS_LINE.fullmatch(line)]
    assert result.returncode == 1, f"{' '.join(command)} must fail with one line, but: {result}"
    assert len(errors) == 1, f"{' '.join(command)} must fail with one line, but: {result}"
    assert_output(cluster, result.stdout + result.stderr, *words)


def assert_restore_fails(cluster: BackedCluster, flags: list[str], *words: str) -> None:
    """Checks that a restore is refused, and that it leaves an existing file as it was and nothing else."""
    folder = cluster.folder / "refused"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "old.db").write_text("an earlier file")
    assert_command_fails(cluster, cluster.command("restore", *flags, "--file", str(folder / "old.db")))
    for target in (["--file", str(folder / "new.db")], ["--data-dir", str(folder / "data")]):
        assert_command_fails(cluster, cluster.command("restore", *flags, *target), *words)
    left = {path.name: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    assert left == {"old.db": b"an earlier file"}, f"a refused restore has left or changed files: {list(left)}"


def assert_reports(cluster: BackedCluster, node: Node, *words: str) -> None:
    """Waits until the member's finding has the words, and checks that it takes writes and logs no secret."""

    def has_words() -> bool:
        return any(all(word in text for word in words) for text in cluster.findings(node))

    cluster.put("despite the backup")
    cluster.wait(f"a finding of {node.name} with {words}", has_words, every=0.3)
    cluster.put("despite the finding")
    assert_output(cluster, f"{cluster.finding(node)}\n{node.log()}")


def assert_backup_rejected(cluster: BackedCluster, *words: str) -> None:
    """Starts the members, and checks that they report the words and change nothing in the backup."""
    before = cluster.store.contents()
    cluster.start_all()
    for node in cluster.listed:
        assert_reports(cluster, node, *words)
    cluster.pause(WATCH_SECONDS)
    cluster.kill_all()
    after = cluster.store.contents()
    changed = [name for name in before | after if before.get(name) != after.get(name)]
    assert not changed, f"a cluster that reports {words} has changed {changed}"


def assert_start_refused(cluster: BackedCluster, reason: str) -> None:
    """Checks that each member exits with the reason."""
    for node in cluster.listed:
        cluster.start(node)
        assert node.wait_for_exit() == 1
        assert_output(cluster, node.log(), reason)


def assert_new_cluster_rejected(cluster: BackedCluster) -> None:
    """Checks that empty members neither bootstrap next to an existing backup, nor write to it if it is added later."""
    assert_start_refused(cluster, "the continuous backup contains a cluster")
    url, cluster.url = cluster.url, None
    cluster.start_and_back_up()
    cluster.kill_all()
    cluster.url = url
    assert_backup_rejected(cluster, "its own backup location")


def assert_members_wait(cluster: BackedCluster, reason: str) -> None:
    """Starts the members, checks that one gives the reason and that none serves clients, and kills them."""

    def says_why(node: Node) -> bool:
        status, text = node.probe("/readyz")
        assert_output(cluster, text + node.log())
        return status == 503 and reason in text and reason in node.log()

    cluster.start_all()
    cluster.wait(f"the reason {reason!r}", partial(says_why, cluster.listed[0]))
    cluster.pause(WATCH_SECONDS)
    for node in cluster.listed:
        try:
            answer = node.status()
        except Unanswered:
            continue
        pytest.fail(f"{node.name} must wait, but it serves clients: {answer}")
    cluster.kill_all()


def restored_revision(cluster: BackedCluster, *flags: str) -> int:
    (cluster.folder / "state.db").unlink(missing_ok=True)
    file = ["--file", str(cluster.folder / "state.db"), "--output", "json"]
    return int(json.loads(cluster.backup("restore", *flags, *file))["revision"])


def restore_and_start(cluster: BackedCluster, *flags: str) -> None:
    """Restores the backup by hand, and gives its location to the copy."""
    (node,) = cluster.listed
    succeed(cluster.command("restore", *flags, *node.restore_flags()), cluster.store.environment)
    cluster.start(node)
    cluster.settle()
    recover_from(cluster, node, cluster.store.environment)


def restart(cluster: BackedCluster, node: Node) -> None:
    node.stop()
    cluster.start(node)
    cluster.settle()


def write_objects(cluster: BackedCluster, count: int) -> None:
    """Adds at least that many log chunks with entries."""
    for number in range(count):
        cluster.put(f"key {number}")
        cluster.wait_for_backup(lineage=None)


def names_with(cluster: BackedCluster, text: str) -> list[str]:
    return [name for name in cluster.store.names() if text in name and "#" not in name]
