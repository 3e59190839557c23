"""Manual and automatic restores and returning members neither lose writes nor hide split brain."""

import shutil
import signal
import subprocess

import pytest
from deployment import Deployment
from launcher import Node, encode

BOTH_KINDS = pytest.mark.parametrize(
    "managed", [True, False], ids=["managed", "unmanaged"]
)
REPLACED = "has replaced this member's cluster"


def cluster_id(node: Node) -> str:
    """The cluster that the data directory belongs to."""
    return (node.data / "IDENTITY").read_text().split("cluster ")[1].split()[0]


def wait_for_refusal(deployment: Deployment, node: Node, reason: str) -> None:
    """Waits until the node logs the reason and the remedy. Fails if it becomes ready instead."""

    def has_refused() -> bool:
        if any(
            reason in line and "quorate recover" in line
            for line in node.log().splitlines()
        ):
            return True
        assert node.probe("/readyz")[0] != 200, f"{node.name} is serving"
        return False

    deployment.wait(f"{node.name} to log {reason!r}", has_refused)


def wait_for_failed_start(node: Node, reason: str) -> None:
    assert node.wait_for_exit() == 1
    assert reason in node.log()
    assert "quorate recover" in node.log()


def has_finding(node: Node, cause: str) -> bool:
    return f'cause="{cause}"' in node.probe("/metrics")[1]


def unmount(node: Node) -> None:
    """A rename has the same effect on the data path as an unmount."""
    node.data.rename(node.folder / "volume")
    node.data.mkdir()


def mount(node: Node) -> None:
    node.data.rename(node.folder / "hidden")
    (node.folder / "volume").rename(node.data)


def wait_for_mount_conflict(deployment: Deployment, node: Node) -> None:
    deployment.wait(
        "the member to wait", lambda: "was mounted while" in node.probe("/readyz")[1]
    )
    assert "run `quorate recover`." in node.probe("/readyz")[1]


@pytest.mark.parametrize(
    "managed",
    [pytest.param(True, marks=pytest.mark.quick), False],
    ids=["managed", "unmanaged"],
)
def test_restored_member_does_not_serve_next_to_the_original(
    deployment: Deployment, managed: bool
) -> None:
    a, _, c = deployment.bootstrap(managed=managed, backup=True)
    c.destroy()
    deployment.run(
        "backup",
        "restore",
        deployment.backup_directory,
        "--key-file",
        deployment.backup_key,
        *c.restore_flags(),
    )
    deployment.write(a)
    deployment.start(c)
    if managed:
        wait_for_refusal(deployment, c, "would cause split brain")
        assert c.probe("/readyz")[0] == 503
    else:
        wait_for_failed_start(c, "would cause split brain")

    deployment.recover(c, "--yes")
    if not managed:
        deployment.start(c)
    deployment.verify()


def restore_only_first_member(deployment: Deployment) -> list[Node]:
    """Deletes all data of an unmanaged cluster, restores one member, and moves on to a new backup location."""
    nodes = deployment.bootstrap(managed=False, backup=True)
    for node in nodes:
        node.destroy()
    old_backup = deployment.backup_directory.rename(deployment.folder / "old-backup")
    deployment.backup_directory.mkdir()
    deployment.run("backup", "restore", old_backup, "--key-file", deployment.backup_key, *nodes[0].restore_flags())
    return nodes


def test_empty_members_do_not_bootstrap_next_to_a_restored_one(deployment: Deployment) -> None:
    a, *others = restore_only_first_member(deployment)
    deployment.start(a)
    deployment.wait("the restored member", lambda: "opened data directory" in a.log())
    for node in others:
        deployment.start(node)
        wait_for_failed_start(node, "runs a cluster that was restored from a backup")


def test_restored_data_is_not_discarded_for_an_empty_cluster(deployment: Deployment) -> None:
    a, b, c = restore_only_first_member(deployment)
    for node in (b, c):
        deployment.start(node)
    deployment.wait("the empty cluster", lambda: "became follower of leader" in b.log() + c.log())
    deployment.start(a)
    wait_for_failed_start(a, "would cause split brain")

    assert "--keep a" in deployment.recover(a, "--yes", code=4).text


def restore_without_volumes(deployment: Deployment) -> int:
    """Restarts all members before their volumes are mounted. Returns a revision of the restored cluster."""
    deployment.kill_all()
    deployment.expect_new_cluster()
    for node in deployment.listed:
        unmount(node)
        node.flags.append("--backup-auto-restore")
    deployment.start_all()
    deployment.settle()
    return deployment.write(deployment.listed[0])


@pytest.mark.quick
def test_late_mount_keeps_the_writes_of_the_restored_cluster(
    deployment: Deployment,
) -> None:
    nodes = deployment.bootstrap(backup=True)
    revision = restore_without_volumes(deployment)
    for node in nodes:
        mount(node)
    deployment.wait(
        "restarts",
        lambda: all(node.log().count("opened data directory") > 1 for node in nodes),
    )

    deployment.verify()
    assert deployment.write(nodes[0]) > revision
    for node in nodes:
        assert (node.data / "set-aside/1/IDENTITY").exists()
        assert not (node.folder / "hidden/IDENTITY").exists(), (
            "an outdated copy could start after the next reboot"
        )


def test_late_bind_mount_keeps_the_writes_of_the_restored_cluster(deployment: Deployment) -> None:
    unshare = ["unshare", "--map-root-user", "--mount"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("needs mount namespaces")
    nodes = deployment.bootstrap(backup=True)
    for node in nodes:
        node.wrapper = unshare
    restore_without_volumes(deployment)
    for node in nodes:
        assert node.process
        enter = ["nsenter", f"--target={node.process.pid}", "--user", "--mount", "--preserve-credentials"]
        subprocess.run([*enter, "mount", "--no-mtab", "--bind", node.folder / "volume", node.data], check=True)
    deployment.wait("restarts", lambda: all(node.log().count("opened data directory") > 1 for node in nodes))
    deployment.verify()

    # The mounts end with the processes. All writes must be on the volumes.
    deployment.kill_all()
    for node in nodes:
        assert not (node.data / "IDENTITY").exists()
        mount(node)
    deployment.start_all()
    deployment.verify()


def test_late_mount_waits_if_the_volume_has_writes_that_the_backup_lacked(
    deployment: Deployment,
) -> None:
    (node,) = deployment.bootstrap("a", backup=True)
    original = cluster_id(node)
    away = deployment.backup_directory.rename(deployment.folder / "away")
    deployment.call(node, "kv/put", {"key": "b25seQ=="})
    node.kill()
    away.rename(deployment.backup_directory)
    restore_without_volumes(deployment)
    mount(node)
    wait_for_mount_conflict(deployment, node)
    assert cluster_id(node) == original
    assert "set-aside/1" in deployment.recover(node, "--yes", code=4).text

    deployment.expect_new_cluster(kept_until=0)
    deployment.recover(node, "--keep", "a", "--yes")
    deployment.verify()
    assert deployment.call(node, "kv/range", {"key": "b25seQ=="})["count"] == "1"


def test_late_mount_over_an_unrelated_cluster_waits_for_a_decision(
    deployment: Deployment,
) -> None:
    (node,) = deployment.bootstrap("a")
    node.kill()
    unmount(node)
    deployment.start(node)
    deployment.wait("the empty cluster", node.is_ready)
    unrelated = cluster_id(node)
    mount(node)
    wait_for_mount_conflict(deployment, node)
    assert unrelated in (node.data / "set-aside/1/IDENTITY").read_text()
    node.kill()
    deployment.start(node)
    wait_for_refusal(deployment, node, "was mounted while")

    deployment.expect_new_cluster()
    deployment.recover(node, "--keep", "a", "--yes")
    deployment.verify()


def test_restart_on_old_volumes_waits_if_a_successor_has_the_backup(
    deployment: Deployment,
) -> None:
    nodes = deployment.bootstrap(backup=True)
    deployment.wait_for_backup(restore_without_volumes(deployment))
    deployment.kill_all()
    for node in nodes:
        mount(node)
    deployment.start_all()
    for node in nodes:
        wait_for_refusal(deployment, node, REPLACED)

    deployment.expect_new_cluster()
    deployment.recover(nodes[0], "--keep", "backup", "--yes")
    deployment.verify()


@pytest.mark.parametrize("kept", ["hidden", "volume"])
def test_restart_on_old_volumes_waits_if_the_successor_has_uploaded_nothing(deployment: Deployment, kept: str) -> None:
    (node,) = deployment.bootstrap("a", backup=True)
    revision = restore_without_volumes(deployment)
    node.kill()
    shutil.rmtree(deployment.backup_directory / "lineage-000002")
    mount(node)
    deployment.start(node)
    wait_for_refusal(deployment, node, REPLACED)
    # A member that is slow to read its data is reported as starting.
    deployment.wait("the diagnosis", lambda: deployment.status(node, code=None).code == 5)
    assert "quorate recover" in deployment.status(node, code=5).text
    deployment.recover(node, "--yes", code=4)

    deployment.expect_new_cluster(kept_until=revision if kept == "hidden" else 0)
    deployment.recover(node, "--keep", node.folder / "hidden" if kept == "hidden" else "a", "--yes")
    deployment.verify()
    latest = deployment.write(node)
    assert latest > revision
    deployment.wait_for_backup(latest)


@BOTH_KINDS
def test_restored_member_beside_its_original_reports_split_brain(
    deployment: Deployment, managed: bool
) -> None:
    a, b, c = deployment.bootstrap(managed=managed)
    deployment.kill_all()
    snapshot = deployment.folder / "snapshot.db"
    deployment.run("snapshot", "save", "--data-dir", c.data, snapshot)
    c.destroy()
    deployment.run("snapshot", "restore", snapshot, *c.restore_flags())
    deployment.start(c)
    deployment.wait("the takeover", c.is_ready)
    deployment.start(a)
    deployment.start(b)
    deployment.write(a)
    if managed:
        deployment.wait("c to stop", lambda: "another cluster has replaced this one" in c.log())
        deployment.wait("c to stop serving", lambda: c.probe("/readyz")[0] != 200)
        wait_for_refusal(deployment, c, REPLACED)
    else:
        # This member knows no address of the original, whose calls are not authenticated.
        deployment.wait("both sides to report it", lambda: all(has_finding(node, "split_brain") for node in (a, b, c)))
    for node in (a, c):
        status = deployment.status(node, code=5)
        assert "quorate recover" in status.text
        assert "empty data directory" not in status.text

    deployment.expect_new_cluster()
    deployment.recover(a, "--keep", "a", "--yes")
    deployment.verify()
    deployment.wait(
        "the finding to end",
        lambda: not any(has_finding(node, "split_brain") for node in (a, b, c)),
    )


def test_status_reports_no_split_brain_once_the_kept_side_has_all_members(deployment: Deployment) -> None:
    (primary,) = deployment.bootstrap("a")
    standby = deployment.add("b")
    standby.is_standby = True
    deployment.write_file([primary, standby])
    deployment.start(standby)
    deployment.settle()
    primary.kill()
    deployment.wait("the loss of the leader", lambda: deployment.status(standby).code == 4)
    deployment.expect_new_cluster()
    deployment.recover(standby, "--yes")
    deployment.is_standby_site_active = True
    standby.kill()
    deployment.start(primary)
    deployment.wait("the old cluster", primary.is_ready)
    deployment.start(standby)
    deployment.wait("the old cluster to stop", lambda: REPLACED in primary.log() and standby.is_ready())
    assert "log entr" in deployment.status(standby, code=5).text

    assert "Keep cluster" in deployment.recover(standby, "--keep", "b", "--yes").text
    assert "split brain" not in deployment.status(standby).text.lower()
    deployment.verify()


def test_returning_member_rejoins_only_if_the_recovery_accounts_for_its_log(
    deployment: Deployment,
) -> None:
    builder, emptied, behind, ahead, lost = deployment.bootstrap("abcde")
    behind.kill()
    deployment.expect_new_cluster(kept_until=deployment.write(builder))
    builder.kill()
    deployment.write(ahead)
    deployment.kill_all()
    for node in (emptied, lost):
        node.destroy()
    for node in (builder, emptied, lost):
        deployment.start(node)
    deployment.wait(
        "the builder to start", lambda: "opened data directory" in builder.log()
    )
    deployment.recover(builder, "--yes")
    for node in (emptied, lost):
        deployment.wait(f"{node.name} to join", node.is_ready)

    # The members that have joined must know of the recovery too.
    builder.kill()
    deployment.start(behind)
    deployment.start(ahead)
    deployment.wait("the automatic rejoin", behind.is_ready)
    wait_for_refusal(deployment, ahead, REPLACED)
    assert cluster_id(behind) == cluster_id(builder) != cluster_id(ahead)

    deployment.start(builder)
    deployment.wait("the builder to return", builder.is_ready)
    deployment.recover(builder, "--keep", builder.name, "--yes")
    deployment.verify()


def test_returning_unmanaged_member_stops(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(managed=False)
    b.kill()
    c.kill()
    deployment.wait("quorum loss", lambda: has_finding(a, "no_majority"))
    deployment.recover(a, "--yes")
    deployment.start(b)
    deployment.start(c)
    for node in (b, c):
        wait_for_failed_start(node, "has replaced this")


def roll_back_all_volumes(deployment: Deployment) -> None:
    """Stops the members, and gives them copies that lack writes which the backup has."""
    nodes = deployment.listed
    deployment.kill_all()
    for node in nodes:
        shutil.copytree(node.data, node.folder / "volume")
    deployment.start_all()
    deployment.wait_for_backup(deployment.write(nodes[0], 50))
    deployment.kill_all()
    for node in nodes:
        mount(node)


@BOTH_KINDS
def test_members_that_are_all_behind_the_backup_do_not_serve(deployment: Deployment, managed: bool) -> None:
    nodes = deployment.bootstrap(managed=managed, backup=True)
    roll_back_all_volumes(deployment)
    deployment.start_all()
    for node in nodes:
        wait_for_refusal(deployment, node, "the continuous backup has writes")
    assert "quorate recover" in deployment.status(nodes[0], code=4).text

    deployment.expect_new_cluster()
    deployment.recover(nodes[0], "--yes")
    deployment.verify()


def test_standby_does_not_release_a_voter_that_is_behind_the_backup(deployment: Deployment) -> None:
    (voter,) = deployment.bootstrap("a", backup=True)
    standby = deployment.add("b")
    standby.is_standby = True
    deployment.write_file([voter, standby])
    deployment.start(standby)
    deployment.settle()
    voter.kill()
    shutil.copytree(voter.data, voter.folder / "volume")
    deployment.start(voter)
    deployment.wait_for_backup(deployment.write(standby))
    deployment.kill_all()
    mount(voter)
    deployment.start(standby)
    deployment.wait("the standby", lambda: "opened data directory" in standby.log())
    deployment.start(voter)
    # The standby remembers a later start of the voter, and refuses it.
    wait_for_refusal(deployment, voter, "has corrupt or outdated data")
    assert "became leader" not in voter.log()

    deployment.expect_new_cluster()
    deployment.recover(voter, "--yes")
    deployment.verify()


def test_replaced_member_stays_stopped_with_a_new_backup_location(deployment: Deployment) -> None:
    (node,) = deployment.bootstrap("a", backup=True)
    deployment.wait_for_backup(restore_without_volumes(deployment))
    node.kill()
    mount(node)
    deployment.start(node)
    wait_for_refusal(deployment, node, REPLACED)

    node.kill()
    deployment.backup_directory = deployment.folder / "new-backup"
    deployment.backup_directory.mkdir()
    node.flags[node.flags.index("--backup-url") + 1] = str(deployment.backup_directory)
    deployment.start(node)
    wait_for_refusal(deployment, node, REPLACED)
    deployment.expect_new_cluster()
    output = deployment.recover(node, "--keep", "a", "--ignore-backup", "--yes")
    assert "An earlier recovery has replaced this cluster" in output.text
    deployment.wait_for_backup(int(node.status()["header"]["revision"]))


def test_member_behind_the_backup_starts_with_an_up_to_date_peer(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(backup=True)
    c.kill()
    deployment.wait_for_backup(deployment.write(a))
    deployment.kill_all()
    deployment.start(c)
    wait_for_refusal(deployment, c, "Start any stopped members")
    deployment.start(a)
    deployment.write(c)
    deployment.start(b)
    deployment.verify()


def test_newest_of_staggered_copies_wins_the_election(deployment: Deployment) -> None:
    nodes = deployment.bootstrap("abcde")
    leader = deployment.leader()
    # A follower does not record what its peers have acknowledged, so it cannot refuse their older copies.
    newest = next(node for node in nodes if node is not leader)
    older = [leader, *(node for node in nodes if node not in (leader, newest))]
    for node in older:
        node.freeze()
        shutil.copytree(node.data, node.folder / "volume")
        node.send(signal.SIGCONT)
    deployment.write(newest, 20)
    deployment.kill_all()

    deployment.start(newest)
    deployment.wait("the newest member", lambda: "opened data directory" in newest.log())
    for node in older:
        mount(node)
        deployment.start(node)
    deployment.verify()


@BOTH_KINDS
def test_rollback_that_is_proven_late_stays_reported(deployment: Deployment, managed: bool) -> None:
    deployment.flags += ["--snapshot-count", "20"]
    nodes = deployment.bootstrap(managed=managed, backup=True)
    roll_back_all_volumes(deployment)
    unmounted = deployment.backup_directory.rename(deployment.folder / "unmounted")
    objects = {path.relative_to(unmounted) for path in unmounted.rglob("*")}
    deployment.start_all()
    deployment.settle()
    unmounted.rename(deployment.backup_directory)

    def wait_for_report() -> None:
        deployment.wait("the finding", lambda: any(has_finding(node, "rolled_back") for node in nodes))
        deployment.wait_for_output("quorate recover --keep backup", "status", "--data-dir", nodes[0].data)

    wait_for_report()
    # The log grows past the end of the backup, so its length no longer shows the rollback.
    for _ in range(100):
        deployment.call(nodes[0], "kv/put", {"key": encode("after-the-rollback")})
    deployment.kill_all()
    deployment.start_all()
    deployment.settle()
    wait_for_report()
    backup = deployment.backup_directory
    assert {path.relative_to(backup) for path in backup.rglob("*")} == objects

    assert "--keep backup" in deployment.recover(nodes[0], "--yes", code=4).text
    deployment.expect_new_cluster()
    deployment.recover(nodes[0], "--keep", "backup", "--yes")
    deployment.verify()
