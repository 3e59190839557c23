"""A cluster is healthy only if all of its members have joined and could restart."""

import os
import secrets
import shutil
import subprocess

import pytest
from operator_tools import create_certificate, issue_certificate
from secure_cluster import SecureCluster, file_of, member_line
from secure_procedures import configure_own_authority
from status_checks import (
    DEGRADED,
    HEALTHY,
    UNAVAILABLE,
    wait_for_problem,
    wait_for_status,
    wait_until_healthy,
)


@pytest.mark.quick
def test_cluster_with_a_witness_is_healthy(secure: SecureCluster) -> None:
    a, b, c = secure.enlist("abc")
    secure.run("init", member_line(a), member_line(b), member_line(c), "witness")
    secure.distribute()
    secure.start_all()
    for flags in (["--data-dir", str(a.data)], ["--data-dir", str(c.data)], ["--credentials", "admin"]):

        def shows_witness(flags: list[str] = flags) -> bool:
            witness = wait_for_status(secure, HEALTHY, *flags)["members"][-1]
            return (witness["role"], witness["state"]) == ("witness", "healthy")

        secure.wait("the witness", shows_witness)


def test_members_that_have_not_rejoined_after_a_recovery_are_problems(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    b.destroy()
    c.destroy()
    secure.wait("quorum loss", lambda: "no_majority" in a.probe("/metrics")[1])
    secure.retry("recover", "--data-dir", a.data, "--yes")
    status = wait_for_status(secure, DEGRADED, "--data-dir", a.data)
    assert [member["name"] for member in status["members"] if member["state"] == "unreachable"] == ["b", "c"]
    wait_for_problem(secure, a, "list_differs")

    secure.start(b)
    secure.start(c)
    assert len(wait_until_healthy(secure, a)["members"]) == 3


def test_stale_cluster_file_is_attributed_to_the_leader(secure: SecureCluster) -> None:
    # The priority undoes a spontaneous election.
    nodes = secure.prepare()
    nodes[0].flags += ["--leader-priority", "1"]
    secure.start_all()
    secure.settle()
    a, b, c = nodes
    secure.wait("the preferred leader", lambda: secure.leader() is a)
    secure.retry("secret", "rotate")
    added = f"{member_line(c)}\n{member_line(secure.add('d'))}"
    secure.file.write_text(secure.file.read_text().replace(member_line(c), added))
    secure.distribute(b, c)

    secure.wait("the leader's name", lambda: wait_for_problem(secure, b, "list_differs")["member"] == "a")

    def outdated() -> list[list[str]]:
        warnings = wait_for_status(secure, DEGRADED, "--data-dir", b.data)["warnings"]
        return [warning["members"] for warning in warnings if warning["cause"] == "secret_outdated"]

    assert secure.wait("the warning", outdated) == [["a"]]


def test_files_that_would_fail_at_a_restart_are_problems(secure: SecureCluster) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    for flag, name in (("--key-file", "client.key"), ("--peer-key-file", "peer.key")):
        (a.folder / name).write_text((a.folder / "member.key").read_text())
        a.flags[a.flags.index(flag) + 1] = str(a.folder / name)
    for name in ("backup.key", "jwt.key"):
        (a.folder / name).write_text(secrets.token_hex(32))
    secure.backup_directory.mkdir()
    a.flags += [f"--backup-url={secure.backup_directory}", f"--backup-key-file={a.folder}/backup.key"]
    a.flags += [f"--auth-token=jwt,sign-method=HS256,priv-key={a.folder}/jwt.key"]
    secure.start(a)
    wait_until_healthy(secure, a)
    remote = ["--endpoints", a.client_url, "--cacert=ca.pem", "--cert=admin/client.pem", "--key=admin/client-key.pem"]

    for name in ("client.key", "peer.key", "backup.key", "jwt.key"):
        file = a.folder / name
        valid = file.read_text()
        file.write_text("")
        secure.wait("the metric", lambda: 'cause="cannot_restart"} 1' in a.probe("/metrics")[1])
        assert any(name in problem["text"] for problem in wait_for_status(secure, DEGRADED, *remote)["problems"])
        file.write_text(valid)
        wait_until_healthy(secure, a)


def test_unwritable_data_directory_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a")
    if os.geteuid() == 0:
        a.wrapper = ["setpriv", "--bounding-set=-dac_override"]
    secure.start(a)
    wait_until_healthy(secure, a)
    (a.data / "snapshots").chmod(0o500)
    assert "snapshots" in wait_for_problem(secure, a, "cannot_restart")["text"]
    (a.data / "snapshots").chmod(0o700)
    wait_until_healthy(secure, a)


def test_deleted_log_directory_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    logs = a.folder / "logs"
    logs.mkdir()
    a.flags.append(f"--log-outputs=stderr,{logs}/member.log")
    secure.start(a)
    wait_until_healthy(secure, a)
    shutil.rmtree(logs)
    assert "--log-outputs" in wait_for_problem(secure, a, "cannot_restart")["text"]
    logs.mkdir()
    wait_until_healthy(secure, a)


def test_mistake_in_the_environment_file_of_the_service_is_a_problem(secure: SecureCluster, mount_namespace: list[str]) -> None:
    (a,) = secure.bootstrap("a")
    defaults = secure.home / "defaults"
    defaults.mkdir()
    wrapper = [*mount_namespace, "sh", "-c", 'mount --bind "$0" /etc/default && exec "$@"', str(defaults)]
    settings = f"QUORATE_NAME=a\nQUORATE_DATA_DIR={a.data}\nQUORATE_CLUSTER_FILE={file_of(a)}\n"
    (defaults / "quorate").write_text(settings)
    wait_for_status(secure, HEALTHY, "--data-dir", a.data, wrapper=wrapper)

    (defaults / "quorate").write_text(settings + "ETCD_SNAPSHOT_COUNT=ten\n")
    (problem,) = wait_for_status(secure, DEGRADED, "--data-dir", a.data, wrapper=wrapper)["problems"]
    assert problem["cause"] == "cannot_restart"
    assert "/etc/default/quorate" in problem["text"]


def test_inode_exhaustion_is_a_problem(secure: SecureCluster, mount_namespace: list[str]) -> None:
    (a,) = secure.prepare("a")
    mount = 'mount -t tmpfs -o size=1g,nr_inodes=200,mode=700 quorate "$0" && exec "$@"'
    a.wrapper = [*mount_namespace, "sh", "-c", mount, str(a.data)]
    secure.start(a)
    secure.settle()
    assert a.process
    a.wrapper = ["nsenter", f"--target={a.process.pid}", "--user", "--mount", "--preserve-credentials"]
    wait_until_healthy(secure, a)

    fillers = [a.data / f"filler-{number}" for number in range(200)]
    subprocess.run([*a.wrapper, "touch", *fillers], capture_output=True, check=False)
    assert "of 200 free" in wait_for_problem(secure, a, "inodes_low")["text"]
    subprocess.run([*a.wrapper, "rm", "-f", *fillers], check=True)
    wait_until_healthy(secure, a)


def test_new_cluster_without_its_backup_directory_needs_no_recovery(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a", backup=True)
    secure.backup_directory.rmdir()
    secure.start(a)

    def advice() -> str:
        return wait_for_status(secure, UNAVAILABLE, "--data-dir", a.data)["problems"][0]["advice"]

    secure.wait("the advice", lambda: advice().startswith("Make sure that the backup location exists"))
    secure.backup_directory.mkdir()
    wait_until_healthy(secure, a)


def test_corrupt_identity_file_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    (a.data / "IDENTITY").write_text("")
    assert "IDENTITY" in wait_for_problem(secure, a, "cannot_restart")["text"]


def test_renewed_server_certificate_that_clients_reject_is_a_problem(secure: SecureCluster) -> None:
    (a,) = secure.enlist("a")
    configure_own_authority(secure)
    stem = a.folder / "server"
    a.flags[a.flags.index("--cert-file") + 1] = f"{stem}.pem"
    a.flags[a.flags.index("--key-file") + 1] = f"{stem}.key"
    issue_certificate(stem, secure.home / "ca", [a.host])
    secure.start(a)
    wait_until_healthy(secure, a)

    issue_certificate(stem, secure.home / "ca", ["other.test"])
    assert f"no longer valid for {a.host}" in wait_for_problem(secure, a, "certificate_invalid")["text"]
    issue_certificate(stem, secure.home / "ca", [a.host])
    wait_until_healthy(secure, a)
    create_certificate(stem, "-subj", "/CN=a", "-addext", "extendedKeyUsage=clientAuth")
    assert "server authentication" in wait_for_problem(secure, a, "certificate_invalid")["text"]


def test_member_that_waits_for_a_stopped_one_needs_no_recovery(secure: SecureCluster) -> None:
    a, b, _ = secure.prepare("abc", "witness", backup=True)
    secure.start_all()
    wait_until_healthy(secure, a)
    a.kill()
    secure.wait_for_backup(secure.write(b))
    b.kill()
    secure.start(a)
    secure.wait("the member to wait", lambda: "continuous backup has writes" in a.log())

    problems = wait_for_status(secure, UNAVAILABLE, "--data-dir", b.data)["problems"]
    assert "needs no recovery" in problems[0]["text"]
    assert not problems[0]["commands"]
    assert any(problem["member"] == "b" for problem in problems)
    secure.start(b)
    wait_until_healthy(secure, a)


def test_rolled_back_cluster_is_recovered_on_a_member_that_stores_data(secure: SecureCluster) -> None:
    a, _, witness = nodes = secure.prepare("abc", "witness", backup=True)
    secure.start_all()
    secure.wait_for_backup(secure.write(a))
    secure.kill_all()
    for node in nodes:
        shutil.copytree(node.data, node.folder / "copy")
    secure.start_all()
    secure.wait_for_backup(secure.write(a))
    secure.kill_all()
    for node in nodes:
        shutil.rmtree(node.data)
        (node.folder / "copy").rename(node.data)
    secure.start_all()

    def refers_to_another_member() -> bool:
        status = wait_for_status(secure, UNAVAILABLE, "--data-dir", witness.data)
        return "use the machine of another member" in status["next_step"]

    secure.wait("the advice on the witness", refers_to_another_member)
    plan = secure.retry("recover", "--data-dir", a.data, "--dry-run").text
    assert "Any writes after the end of the continuous backup" in plan
