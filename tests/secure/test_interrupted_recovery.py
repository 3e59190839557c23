"""The command that `status` prints after an interrupted rollback completes that rollback."""

import shlex
import subprocess

import pytest
from launcher import Node, encode
from secure_cluster import SecureCluster, put_request

NEEDS_DECISION = 4


@pytest.mark.parametrize(("target", "choice"), [("revision", "complete"), ("file", "complete"), ("revision", "cancel")])
def test_killed_rollback_is_completed_or_explicitly_canceled(secure: SecureCluster, target: str, choice: str) -> None:
    a, b, c = secure.bootstrap(backup=True)
    revision = secure.write(a)
    secure.wait_for_backup(revision)
    secure.retry("snapshot", "save", "two words.db", "--credentials", "admin")
    secure.call(a, "kv/put", put_request("mistake"))
    flags = ["--revision", str(revision)] if target == "revision" else ["--keep", "two words.db"]

    interrupt_recovery(secure, flags, fenced=[a, b], spared=c)

    refusal = secure.run("recover", "--data-dir", b.data, "--yes", "-w", "json", code=NEEDS_DECISION).json

    def advice() -> list[str]:
        output = secure.run("status", "--data-dir", b.data, "-w", "json", code=None)
        problems = output.json["problems"] if output.stdout else []
        return [suggestion["command"] for problem in problems for suggestion in problem["commands"]]

    complete, cancel = secure.wait("the advice", advice)
    assert [complete, cancel] == refusal["next_commands"]
    secure.run(*shlex.split(complete if choice == "complete" else cancel)[1:], "--yes")
    secure.settle()
    assert ("kvs" in secure.call(c, "kv/range", {"key": encode("mistake")})) == (choice == "cancel")


def test_witness_refers_to_a_member_that_can_complete_the_recovery(secure: SecureCluster) -> None:
    a, b, witness = secure.prepare("abc", "witness")
    secure.start_all()
    secure.write(a)
    secure.retry("snapshot", "save", "saved.db", "--credentials", "admin")
    interrupt_recovery(secure, ["--keep", "saved.db"], fenced=[a, witness], spared=b)

    def next_step() -> str | None:
        output = secure.run("status", "--data-dir", witness.data, "-w", "json", code=None)
        has_commands = output.stdout and any(problem["commands"] for problem in output.json["problems"])
        return output.json["next_step"] if has_commands else None

    assert "use the machine of another member" in secure.wait("the advice", next_step)


def interrupt_recovery(secure: SecureCluster, flags: list[str], fenced: list[Node], spared: Node) -> None:
    """Kills `recover` on the first of the fenced members, and restarts them."""
    # One member cannot store its fence, so the command does not get past that stage.
    (spared.data / "FENCE").mkdir()
    command = secure.command("recover", "--data-dir", fenced[0].data, *flags, "--yes")
    with subprocess.Popen(command, env=secure.variables(), cwd=secure.home) as process:
        try:
            secure.wait("the other fences", lambda: all((node.data / "FENCE").exists() for node in fenced))
        finally:
            process.kill()
    (spared.data / "FENCE").rmdir()
    for node in fenced:
        node.kill()
        secure.start(node)
        secure.wait("the fenced member", lambda node=node: "stopped for a recovery" in node.probe("/readyz")[1])
