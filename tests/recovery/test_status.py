"""`quorate status` and the other diagnostic tools, with TLS and authentication enabled."""

import base64
import fcntl
import json
import shlex
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
from deployment import ROOT_PASSWORD, Deployment
from launcher import CLIENT_PORT, Json, Node

HEALTHY, FAILED, USAGE, DEGRADED, UNAVAILABLE, SPLIT_BRAIN = range(6)


def wait_for_status(deployment: Deployment, node: Node, code: int, cause: str | None = None) -> Json:
    """Waits for an exit code, and for the cause of the most important problem."""

    def attempt() -> Json | None:
        output = deployment.status(node, "-w", "json")
        if output.code != code or (cause and output.json["problems"][0]["cause"] != cause):
            return None
        return output.json

    try:
        return deployment.wait(f"exit code {code} with cause {cause}", attempt, every=0.3)
    finally:
        output = deployment.status(node)
        print(output.stdout, output.stderr)


def column(status: Json, field: str) -> list[Any]:
    return [member[field] for member in status["members"]]


def anonymous_flags(deployment: Deployment, node: Node) -> list[str]:
    return deployment.client_flags(node)[:-2]


def assert_answers_in_time(deployment: Deployment, *flags: str) -> None:
    """A busy machine may delay one run, but a missing deadline delays all of them."""

    def is_fast() -> bool:
        started = time.monotonic()
        code = deployment.run("status", *flags, code=None).code
        assert code in (UNAVAILABLE, FAILED)
        return code == UNAVAILABLE and time.monotonic() - started < 3

    deployment.wait("an answer within 3 seconds", is_fast)


@pytest.mark.quick
def test_quorum_loss_is_diagnosed_by_every_tool(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    status = wait_for_status(deployment, a, HEALTHY)
    assert (status["accepts_writes"], status["failures_tolerated"]) == (True, 1)
    assert sorted(column(status, "role")) == ["follower", "follower", "leader"]
    assert None not in column(status, "version") + column(status, "free_bytes") + column(status, "lag_entries")
    assert {certificate["member"] for certificate in status["certificates"]} == {"a", "b", "c"}

    c.kill()
    status = wait_for_status(deployment, a, DEGRADED, "down")
    assert status["failures_tolerated"] == 0
    assert [column(status, field)[2] for field in ("role", "lag_entries", "free_bytes")] == ["voter", None, None]

    b.kill()
    advice = wait_for_status(deployment, a, UNAVAILABLE, "no_majority")["next_step"]
    assert "`quorate recover`" in advice
    deployment.wait("the same advice in the log", lambda: advice in a.log())

    for flags in (deployment.client_flags(a), anonymous_flags(deployment, a)):
        assert deployment.wait_for_output(f"Next step: {advice}", "status", *flags).code == UNAVAILABLE
    for command in (["endpoint", "health"], ["top"]):
        text = deployment.run("ctl", *deployment.client_flags(a), *command, code=FAILED).text
        assert advice in text
        assert "deadline exceeded" not in text
    for call in ("hello", "v3/auth/authenticate"):
        connection = a.connect(CLIENT_PORT, 30)
        login = json.dumps({"name": "root", "password": ROOT_PASSWORD})
        connection.request("POST", f"/dashboard/api/{call}", login, {"Content-Type": "application/json"})
        assert advice in connection.getresponse().read().decode()
        connection.close()


def test_details_need_a_login(deployment: Deployment) -> None:
    a, _, _ = deployment.bootstrap()
    wait_for_status(deployment, a, HEALTHY)

    def is_complete() -> bool:
        full = deployment.wait_for_output('"members"', "status", *deployment.client_flags(a), "-w", "json").json
        return None not in column(full, "role") + column(full, "version")

    deployment.wait("the details of all members", is_complete)

    for login in ([], ["--user", "root:wrong"]):
        flags = [*anonymous_flags(deployment, a), *login, "-w", "json"]
        public = deployment.wait_for_output('"accepts_writes": true', "status", *flags).json
        assert column(public, "role") == column(public, "lag_entries") == column(public, "data") == [None] * 3
        assert public["certificates"] == []
        assert "Only public information" in public["notes"][0]


def test_bundle_has_no_keys_values_or_secrets(deployment: Deployment) -> None:
    deployment.flags += ["--initial-cluster-token", "planted-token"]
    (a,) = deployment.bootstrap("a", managed=False, backup=True)
    deployment.writer.put(a, "small/planted-key", b"planted-value", timeout=30)
    deployment.call(a, "auth/user/add", {"name": "planted-user", "password": "planted-password"})
    assert wait_for_status(deployment, a, HEALTHY)["backup"]["lag_seconds"] is not None

    local, remote = deployment.folder / "local.json", deployment.folder / "remote.json"
    deployment.wait_for_output("Saved", "status", "--data-dir", a.data, "--bundle", local)
    deployment.wait_for_output("Saved", "status", *deployment.client_flags(a), "--bundle", remote)
    assert json.loads(local.read_text())["settings"]["name"] == "a"
    private_key = (a.folder / "peer.key").read_text().splitlines()[1]
    for file in (local, remote, a.data / "SETTINGS"):
        assert file.stat().st_mode & 0o077 == 0
        for secret in ("planted", "small/", ROOT_PASSWORD, deployment.backup_key.read_text().strip(), private_key):
            assert secret not in file.read_text()
            assert base64.b64encode(secret.encode()).decode()[:8] not in file.read_text()
    assert "File exists" in deployment.status(a, "--bundle", local, code=FAILED).text


def test_hung_members_do_not_delay_the_answer(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    b.freeze()
    c.freeze()
    assert_answers_in_time(deployment, "--data-dir", str(a.data))
    assert_answers_in_time(deployment, "--data-dir", str(b.data))
    assert_answers_in_time(deployment, *deployment.client_flags(a), "--endpoints", b.client_url)


def test_hung_backup_store_does_not_delay_the_answer(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as store:
        # None of the caller's cloud or proxy settings may redirect the requests.
        variables = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{store.getsockname()[1]}",
            "AWS_ACCESS_KEY_ID": "id",
            "AWS_SECRET_ACCESS_KEY": "planted",
        }
        monkeypatch.setattr(deployment, "variables", lambda: variables)
        deployment.flags += ["--backup-url", "s3://bucket/prefix"]
        (a,) = deployment.bootstrap("a", managed=False)
        a.kill()
        assert_answers_in_time(deployment, "--data-dir", str(a.data))
        bundle = deployment.folder / "bundle.json"
        assert "backup could not be examined" in deployment.status(a, "--bundle", bundle).text
        assert "planted" not in bundle.read_text()


def status_with_slow_log(deployment: Deployment, node: Node, meanwhile=lambda: None, hangs=False) -> tuple[int, Json]:
    """Blocks the stopped member's log until `quorate status` has exceeded its deadline and `meanwhile` has returned.

    With `hangs`, the log stays blocked until the command gives up.
    """
    command = [deployment.binary, "status", "--data-dir", node.data, "-w", "json"]
    with next(node.data.glob("wal/*.wal")).open("rb+") as file:
        # The lease blocks other processes that open the file. The kernel then sends a signal that is ignored by default.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        with subprocess.Popen(
            command, env=deployment.variables(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stderr.readline() == "Still examining the member's data.\n"
            # The command must not query the members again before `meanwhile` returns, even if its read times out.
            process.send_signal(signal.SIGSTOP)
            try:
                meanwhile()
            finally:
                process.send_signal(signal.SIGCONT)
            if not hangs:
                # Closing the file releases the lease.
                file.close()
            output, _ = process.communicate()
    return process.returncode, json.loads(output)


@pytest.mark.quick
def test_slow_local_files_are_awaited(deployment: Deployment) -> None:
    deployment.flags += ["--backup-url", (deployment.folder / "backup").as_uri()]
    (deployment.folder / "backup").mkdir()
    (a,) = deployment.bootstrap("a", managed=False)
    a.stop()

    def examines_the_backup() -> bool:
        code, status = status_with_slow_log(deployment, a)
        assert (code, column(status, "state")) == (UNAVAILABLE, ["stopped"])
        return "could not be examined" not in json.dumps(status)

    deployment.wait("a report that includes the backup", examines_the_backup)

    (a.data / "SETTINGS").unlink()
    code, status = status_with_slow_log(deployment, a)
    assert (code, column(status, "state")) == (FAILED, ["stopped"])


@pytest.mark.parametrize(("role", "names"), [("witness", "abc"), ("standby", "abcd")])
def test_slow_local_files_are_awaited_on_witnesses_and_standbys(deployment: Deployment, role: str, names: str) -> None:
    nodes = [deployment.add(name) for name in names]
    local = nodes[-1]
    local.is_witness = role == "witness"
    local.is_standby = role == "standby"
    deployment.write_file(nodes)
    deployment.start_all()
    deployment.settle()
    for node in nodes[1:]:
        node.kill()
    wait_for_status(deployment, nodes[0], UNAVAILABLE)

    code, status = status_with_slow_log(deployment, local)
    states = {member["name"]: member["state"] for member in status["members"]}
    assert (code, states[local.name]) == (UNAVAILABLE, "stopped")


@pytest.mark.parametrize(("hangs", "note"), [(False, "may be outdated"), (True, "timed out reading")])
def test_outage_that_ends_during_a_slow_read_is_not_reported(deployment: Deployment, hangs: bool, note: str) -> None:
    a, b, c = deployment.bootstrap()
    a.stop()

    def restore_quorum() -> None:
        deployment.start(b)
        wait_for_status(deployment, b, DEGRADED)

    def attempt() -> bool:
        """A busy machine may make the members miss the command's deadline, but a defect fails every attempt."""
        b.stop()
        wait_for_status(deployment, c, UNAVAILABLE)
        code, status = status_with_slow_log(deployment, a, restore_quorum, hangs=hangs)
        print(status)
        return code == DEGRADED and status["accepts_writes"] and note in json.dumps(status)

    deployment.wait("a report without the outage", attempt)


def test_stopped_directory_is_read_but_not_changed(deployment: Deployment) -> None:
    (a,) = deployment.bootstrap("a", managed=False)
    a.stop()

    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in a.data.rglob("*") if path.is_file()}

    before = files()
    status = wait_for_status(deployment, a, UNAVAILABLE, "no_leader")
    assert column(status, "state") == ["stopped"]
    assert "recover" not in status["next_step"]
    assert files() == before

    (a.data / "SETTINGS").unlink()
    assert column(deployment.status(a, "-w", "json", code=FAILED).json, "data") == column(status, "data")

    shutil.rmtree(a.data)
    assert "start the member once" in deployment.status(a, code=FAILED).text
    assert not a.data.exists()
    deployment.status(a, "--endpoints", a.client_url, code=USAGE)


def recover_without_one_member(deployment: Deployment) -> Node:
    """Returns the stopped member "b", which the recovered cluster does not include."""
    a, b = deployment.bootstrap("ab", managed=False)
    b.kill()
    a.stop()
    deployment.recover(a, "--yes")
    deployment.start(a)
    wait_for_status(deployment, a, HEALTHY)
    return b


@pytest.mark.quick
def test_slow_local_member_outside_the_cluster_is_reported(deployment: Deployment) -> None:
    b = recover_without_one_member(deployment)

    def attempt() -> bool:
        """On a busy machine, the other member can miss the command's deadline."""
        code, status = status_with_slow_log(deployment, b)
        return code == DEGRADED and 'missing member "b"' in status["problems"][0]["text"]

    deployment.wait("a report of the missing member", attempt)


@pytest.mark.quick
def test_unresponsive_local_member_outside_the_cluster_is_reported(deployment: Deployment) -> None:
    b = recover_without_one_member(deployment)

    def examine_from_b() -> Json | None:
        """On a busy machine, the other member can miss the command's deadline."""
        status = deployment.status(b, "-w", "json").json
        return status if status["accepts_writes"] and any(column(status, "data")) else None

    # This is the state of a member that has locked its directory, but does not listen on its peer port.
    with (b.data / "LOCK").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        status = deployment.wait("the status of the recovered cluster", examine_from_b)

    assert status["state"] == "degraded"
    assert column(status, "name") == ["a", "b"]
    [problem] = [problem for problem in status["problems"] if problem["member"] == "b"]
    assert "another process is using the data directory" in problem["text"]


def test_members_without_data_are_told_to_recover(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    for node in (b, c):
        node.destroy()
    for node in (b, c):
        deployment.start(node)
    status = wait_for_status(deployment, b, UNAVAILABLE, "needs_recovery")
    assert [data["condition"] for data in column(status, "data")] == ["intact", "empty", "empty"]
    assert 'member "a" has the newest' in status["problems"][0]["text"]
    assert "down" not in [problem["cause"] for problem in status["problems"]]

    a.destroy()
    deployment.start(a)
    status = wait_for_status(deployment, a, UNAVAILABLE, "needs_recovery")
    assert "the continuous backup" in status["problems"][0]["text"]


def test_split_brain_has_its_own_exit_code(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap()
    a.kill()
    deployment.write(b)
    b.kill()
    c.kill()
    wait_for_status(deployment, a, UNAVAILABLE, "no_majority")
    deployment.start(a)
    deployment.wait("the recovery", lambda: deployment.recover(a, "--yes", code=None).code == 0)
    status = wait_for_status(deployment, b, SPLIT_BRAIN, "split_brain")
    assert "quorate recover" in status["next_step"]
    commands = sorted(suggestion["command"] for suggestion in status["problems"][0]["commands"])
    assert commands == [f"quorate recover --data-dir {b.data} --keep {name}" for name in "ab"]


def test_stray_restore_is_named_and_repaired_from_another_machine(deployment: Deployment) -> None:
    a, _, c = deployment.bootstrap(backup=True)
    c.destroy()
    deployment.run("backup", "restore", deployment.backup_directory, "--key-file", deployment.backup_key, *c.restore_flags())
    deployment.start(c)
    problem = wait_for_status(deployment, a, DEGRADED, "needs_recovery")["problems"][0]
    assert 'member "c", which was restored from a backup' in problem["text"]
    assert "mount" not in problem["text"] + problem["advice"]

    [suggestion] = problem["commands"]
    deployment.run(*shlex.split(suggestion["command"])[1:], "--yes")
    deployment.verify()
