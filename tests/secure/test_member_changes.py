"""Members are added, moved and lost. None of this needs certificate work or another flag."""

import shutil

import pytest
from secure_cluster import SecureCluster, client_of, member_line, put_request


@pytest.mark.parametrize("names", ["a", "abc"])
def test_moved_member_keeps_its_id(secure: SecureCluster, names: str) -> None:
    moved = secure.bootstrap(names)[-1]
    ids = secure.settle()
    secure.start_load()
    moved.stop()
    old_line = member_line(moved)
    moved.host = f"{secure.network}.99"
    edit(secure, old_line, member_line(moved))
    secure.start(moved)
    assert secure.settle() == ids
    secure.verify()


def test_leader_that_joined_from_a_recent_snapshot_continues_the_backup(secure: SecureCluster) -> None:
    a, b, _ = secure.bootstrap(backup=True)
    revision = secure.write(a)
    secure.wait_for_backup(revision)
    (cluster_id,) = secure.writer.revisions
    secure.writer.kept_until[cluster_id] = revision
    # After a recovery, the log has no beginning, so a new member gets the snapshot of the first full backup.
    secure.retry("recover", "--data-dir", a.data, "--revision", str(revision), "--yes")
    ids = secure.settle()
    secure.wait_for_backup(secure.write(a))
    b.destroy()
    secure.start(b)
    secure.settle(gone=[ids[b.name]])
    secure.wait_for_backup(secure.write(b))
    secure.wait("the report on the backup", lambda: "quorate_backup_lag_seconds 0.0\n" in b.probe("/metrics")[1])

    secure.transfer_leadership(b)
    secure.wait_for_backup(secure.write(b))
    assert len(list(secure.backup_directory.glob("lineage-*"))) == 2


@pytest.mark.parametrize("names", [pytest.param("a", marks=pytest.mark.quick), "abc"])
def test_empty_data_directories_do_not_bootstrap_an_empty_cluster(secure: SecureCluster, names: str) -> None:
    """The machines restart before their volumes are mounted."""
    nodes = secure.bootstrap(names)
    secure.start_load()
    secure.kill_all()
    for node in nodes:
        node.data.rename(node.folder / "volume")
        node.data.mkdir()
    secure.start_all()
    for node in nodes:
        secure.assert_no_bootstrap(node)

    secure.kill_all()
    for node in nodes:
        shutil.rmtree(node.data)
        (node.folder / "volume").rename(node.data)
    secure.start_all()
    secure.verify()


@pytest.mark.parametrize("names", ["a", "abc"])
def test_total_loss_is_recovered_from_cluster_file_and_backup(secure: SecureCluster, names: str) -> None:
    nodes = secure.bootstrap(names, backup=True)
    valid = secure.issue("app", "--prefix", "app/")
    revoked = secure.issue("former", "--prefix", "app/")
    secure.retry("credentials", "revoke", "former")
    revision = secure.write(nodes[0])
    secure.wait_for_backup(revision)

    secure.kill_all()
    shutil.rmtree(secure.admin)
    for node in nodes:
        secure.replace_machine(node)
    secure.distribute()
    secure.start_all()
    for node in nodes:
        secure.assert_no_bootstrap(node)

    (cluster_id,) = secure.writer.revisions
    secure.writer.kept_until[cluster_id] = revision
    assert 'users "app", "former", "root"' in secure.run("recover", "--data-dir", nodes[-1].data, "--yes").text
    secure.connect_as(secure.issue("root", directory="admin"))
    secure.verify()
    secure.call(client_of(nodes[0], valid), "kv/put", put_request("app/key"))
    secure.wait_for_rejection(client_of(nodes[0], revoked), "revoked")
    secure.wait_for_backup(secure.write(nodes[0]))


def test_incomplete_first_start_is_not_reported_as_data_loss(secure: SecureCluster) -> None:
    a, b, _ = secure.prepare()
    for node in (a, b):
        secure.start(node)

    secure.wait("the advice", lambda: "Start every member" in secure.refusal("status", "--data-dir", a.data))


def edit(secure: SecureCluster, old: str, new: str) -> None:
    text = secure.file.read_text()
    assert text.count(old) == 1
    secure.file.write_text(text.replace(old, new))
    secure.distribute()
