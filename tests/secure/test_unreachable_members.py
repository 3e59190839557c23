"""`status` and `recover` distinguish a lost member from one that they cannot talk to."""

import shutil
from pathlib import Path

import pytest
from launcher import Node
from secure_cluster import SecureCluster, file_of
from secure_procedures import retire, rotate

NEEDS_DECISION = 4


def test_member_with_an_outdated_secret_cannot_split_the_cluster(secure: SecureCluster) -> None:
    a, _, c = secure.bootstrap()
    c.stop()
    shutil.copytree(c.folder, secure.folder / "image")
    secure.start(c)
    secure.settle()
    rotate(secure)
    retire(secure)
    c.stop()
    for path in (secure.folder / "image").glob("cluster.conf*"):
        shutil.copy(path, c.folder)
    secure.start(c)

    assert_refused(secure, c, "outdated cluster secret")
    status = wait_for_status(secure, c, "running members that this machine cannot talk to")
    assert "outdated cluster secret" in status
    assert "quorate recover" not in status
    assert "lost quorum" not in status
    assert "outdated cluster secret" in wait_for_status(secure, a, 'member "c" is running')

    secure.distribute(c)
    secure.restart(c)
    secure.verify()


@pytest.mark.quick
def test_swapped_addresses_are_not_quorum_loss(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    c.stop()
    text = file_of(c).read_text()
    file_of(c).write_text(text.replace(f"{a.host}:", "SWAP:").replace(f"{b.host}:", f"{a.host}:").replace("SWAP:", f"{b.host}:"))
    assert_refused(secure, c, 'is member "b"')


def test_frozen_members_must_be_abandoned_by_name(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    c.stop()
    a.freeze()
    b.freeze()
    assert_refused(secure, c, "does not respond")
    secure.run("recover", "--data-dir", c.data, "--abandon", "a", "--abandon", "b", "--dry-run")


def test_local_member_that_rejects_the_command_is_not_taken_for_stopped(secure: SecureCluster, foreign: Path) -> None:
    a, _, _ = secure.bootstrap()
    shutil.copy(foreign / "cluster.conf", file_of(a))
    assert "another cluster" in secure.refusal("recover", "--data-dir", a.data, "--yes")
    assert "quorate recover" not in wait_for_status(secure, a, "another cluster")
    secure.distribute(a)
    secure.verify()


def test_local_member_is_reached_without_its_advertised_address(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a")
    a.flags += ["--listen-peer-urls", f"https://{secure.add('behind-nat').host}:{secure.listed_port}"]
    secure.start(a)
    secure.write(a)
    secure.retry("snapshot", "save", "saved.db", "--credentials", "admin")
    secure.run("recover", "--data-dir", a.data, "--keep", "saved.db", "--yes")


def assert_refused(secure: SecureCluster, node: Node, reason: str) -> None:
    refusal = secure.run("recover", "--data-dir", node.data, "--yes", "-w", "json", code=NEEDS_DECISION).json
    assert reason in refusal["message"]
    assert refusal["next_commands"][1].endswith("--abandon a --abandon b")


def wait_for_status(secure: SecureCluster, node: Node, words: str) -> str:
    def attempt() -> str | None:
        output = secure.run("status", "--data-dir", node.data, code=None)
        print(output.stdout, output.stderr)
        return output.text if words in output.text else None

    return secure.wait(f"the status {words!r}", attempt, every=0.5)
