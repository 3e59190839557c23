"""Restoring data does not restore old access."""

import pty
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from launcher import Cluster, Node, encode
from secure_cluster import SecureCluster, client_of, put_request
from secure_procedures import retire, rotate


class Leak:
    """A cluster whose application has had its certificate replaced since the restore point."""

    def __init__(self, secure: SecureCluster, names: str = "a", *, backup: bool = True) -> None:
        self.secure = secure
        self.nodes = secure.bootstrap(names, backup=backup)
        self.leaked = secure.issue("app", "--prefix", "app/")
        self.revision = secure.write(self.nodes[0])
        if backup:
            secure.wait_for_backup(self.revision)
        secure.retry("snapshot", "save", "old.db", "--credentials", "admin")
        self.current = secure.home / "current"

    def replace_certificate(self) -> None:
        self.secure.call(self.nodes[0], "kv/put", put_request("mistake"))
        self.secure.retry("credentials", "revoke", "app")
        self.secure.issue("app", directory="current")
        if self.secure.backup_directory.exists():
            self.secure.wait_for_backup(self.secure.write(self.nodes[0]))

    def assert_old_data_with_current_access(self) -> None:
        for node in self.nodes:
            assert "kvs" not in self.secure.call(node, "kv/range", {"key": encode("mistake")})
            self.secure.call(client_of(node, self.current), "kv/put", put_request("app/key"))
            self.secure.wait_for_rejection(client_of(node, self.leaked), "revoked")


@pytest.mark.parametrize("state", [pytest.param("running", marks=pytest.mark.quick), "stopped", "lost"])
@pytest.mark.parametrize("source", ["revision", "file", "directory"])
def test_recover_keeps_the_current_certificates(secure: SecureCluster, source: str, state: str) -> None:
    leak = Leak(secure, backup=source == "revision" or state == "lost")
    (a,) = leak.nodes
    if source == "directory":
        a.stop()
        shutil.copytree(a.data, secure.home / "copy")
        secure.start(a)
    leak.replace_certificate()
    if state == "stopped":
        a.stop()
    elif state == "lost":
        lose_disk(secure, a)

    flags = {"revision": ["--revision", str(leak.revision)], "file": ["--keep", "old.db"], "directory": ["--keep", "copy"]}
    assert "stay in force" in recover(secure, a, *flags[source])
    if state == "stopped":
        secure.start(a)
    leak.assert_old_data_with_current_access()


def test_only_another_member_knows_the_current_certificates(secure: SecureCluster) -> None:
    leak = Leak(secure, "abc", backup=False)
    c = leak.nodes[2]
    c.stop()
    leak.replace_certificate()
    recover(secure, c, "--keep", "old.db")
    secure.start(c)
    leak.assert_old_data_with_current_access()


def test_returning_to_set_aside_data_keeps_the_current_certificates(secure: SecureCluster) -> None:
    leak = Leak(secure, backup=False)
    (a,) = leak.nodes
    secure.write(a)
    recover(secure, a, "--keep", "old.db")
    leak.replace_certificate()
    recover(secure, a, "--keep", "a:set-aside/1")
    leak.assert_old_data_with_current_access()


@pytest.mark.parametrize("through_file", [False, True])
def test_manual_restore_keeps_the_certificates_at_the_end_of_the_backup(secure: SecureCluster, through_file: bool) -> None:
    leak = Leak(secure)
    (a,) = leak.nodes
    leak.replace_certificate()
    a.destroy()
    restore = ["backup", "restore", secure.backup_directory, "--key-file", secure.file, "--revision", str(leak.revision)]
    if through_file:
        secure.run(*restore, "--file", "restored.db")
        secure.run("snapshot", "restore", "restored.db", "--restore-credentials", *a.restore_flags())
    else:
        secure.run(*restore, *a.restore_flags())
    secure.start(a)
    leak.assert_old_data_with_current_access()


@pytest.mark.quick
def test_snapshot_restore_keeps_the_revocations_in_the_backup(secure: SecureCluster) -> None:
    leak = Leak(secure, "abc")
    leak.replace_certificate()
    members = ",".join(f"{node.name}={node.peer_url}" for node in leak.nodes)
    for node in leak.nodes:
        node.destroy()
    for node in leak.nodes:
        secure.run("snapshot", "restore", "old.db", *node.restore_flags(), "--initial-cluster", members)
    for node in leak.nodes:
        secure.start(node)
    leak.assert_old_data_with_current_access()


@pytest.mark.quick
def test_snapshot_restore_without_a_backup_revives_no_certificate(secure: SecureCluster) -> None:
    leak = Leak(secure, backup=False)
    (a,) = leak.nodes
    leak.replace_certificate()
    a.destroy()
    restore = ["snapshot", "restore", "old.db", *a.restore_flags()]
    assert "may have been revoked" in secure.refusal(*restore)
    secure.run(*restore, "--restore-credentials")
    secure.start(a)
    secure.call(client_of(a, leak.leaked), "kv/put", put_request("app/key"))


def test_administrator_keeps_access_across_a_rotation(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a", backup=True)
    secure.call(a, "auth/user/add", {"name": "former", "password": "the-former-password"})
    revision = secure.write(a)
    secure.wait_for_backup(revision)
    secure.write(a)
    secure.call(a, "auth/user/delete", {"name": "former"})
    rotate(secure)
    retire(secure)
    recover(secure, a, "--revision", str(revision))
    assert secure.call(a, "auth/user/list", {})["users"] == ["root"]


def test_plan_names_the_users_whose_old_access_returns(secure: SecureCluster) -> None:
    leak = Leak(secure, backup=False)
    (a,) = leak.nodes
    leak.replace_certificate()
    plan = recover(secure, a, "--keep", "old.db", "--restore-credentials")
    assert 'The access of user "app" will differ' in plan
    assert 'Certificates of user "app" will work' in plan
    secure.call(client_of(a, leak.leaked), "kv/put", put_request("app/key"))

    lose_disk(secure, a)
    assert 'Later changes to users "app", "root" are unknown' in recover(secure, a, "--source", "old.db", "--dry-run")


def test_plan_names_an_unreachable_backup_that_may_know_a_revocation(secure: SecureCluster) -> None:
    (a,) = Leak(secure).nodes
    a.stop()
    secure.backup_directory.rename(secure.folder / "unmounted")
    plan = recover(secure, a, "--keep", "old.db", "--dry-run")
    assert "continuous backup were NOT read" in plan


def test_revocation_while_the_plan_awaits_confirmation_stays_in_force(secure: SecureCluster) -> None:
    leak = Leak(secure)
    command = secure.command("recover", "--data-dir", leak.nodes[0].data, "--revision", str(leak.revision))
    controller, terminal = pty.openpty()
    with (
        open(terminal) as stdin,
        subprocess.Popen(command, env=secure.variables(), stdin=stdin, stderr=subprocess.PIPE, text=True) as recovery,
        open(controller, "w") as keyboard,
    ):
        assert any("Execute this plan?" in line for line in recovery.stderr)
        leak.replace_certificate()
        print("yes", file=keyboard, flush=True)
        _, errors = recovery.communicate(timeout=300)
        assert recovery.returncode == 0, errors
    leak.assert_old_data_with_current_access()


def test_refreshed_staging_cluster_has_only_its_own_certificates(secure: SecureCluster, reported_clusters: list[Cluster]) -> None:
    (production,) = secure.bootstrap("a", backup=True)
    with closing(SecureCluster(secure.binary, secure.folder / "staging")) as staging:
        reported_clusters.append(staging)
        (a,) = staging.bootstrap("a")
        tester = staging.issue("tester", "--prefix", "app/")
        secure.issue("tester", "--role", "root")
        before = serials(staging)
        for user in ("first", "second"):
            secure.issue(user, "--prefix", "app/")
            secure.call(production, "kv/put", put_request(f"app/{user}"))
            secure.wait_for_backup(secure.write(production))
            recover(staging, a, "--source", secure.backup_directory, "--key-file", secure.file, "--keep", "backup", "--start-over")
            assert serials(staging) == before
            assert staging.call(a, "auth/user/get", {"name": "tester"})["roles"] == ["readwrite:app/"]
            assert staging.call(client_of(a, tester), "kv/range", {"key": encode(f"app/{user}")})["count"] == "1"


def serials(cluster: SecureCluster) -> set[str]:
    return {entry["serial"] for entry in cluster.retry("credentials", "list", "-w", "json").json["certificates"]}


def lose_disk(secure: SecureCluster, node: Node) -> None:
    node.destroy()
    secure.start(node)
    secure.assert_no_bootstrap(node)


def recover(secure: SecureCluster, node: Node, *flags: str | Path) -> str:
    output = secure.run("recover", "--data-dir", node.data, *flags, "--yes")
    print(output.stdout, output.stderr)
    return output.text
