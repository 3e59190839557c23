"""An application's ready-made commands resolve the same incidents as the server's."""

import os
import shutil
import signal

import pytest


def test_quorum_loss_is_diagnosed_and_recovered(service):
    a, b, c = service.create(backup=False)
    assert service.add(a, 500) == 500
    assert "Nothing was changed" in service.operate(a, "recover", code=3)

    b.destroy()
    c.destroy()
    # The member first reports only that it cannot confirm its leader.
    status = service.wait_for_status(a, "a plan", lambda status: any(it["commands"] for it in status["problems"]))
    assert (status["state"], status["problems"][0]["cause"]) == ("unavailable", "no_majority")
    assert "`tally recover --name NAME`" in status["next_step"]
    assert status["problems"][0]["commands"][0]["command"] == "tally recover --name a --data-dir data"

    assert "split brain" in service.operate(a, "recover", code=4)
    assert 'Recovered from member "a"' in service.operate(a, "recover", "--yes")
    service.start(b, c)
    service.wait_for_state(a, "healthy")
    assert service.add(c, 1) == 501


@pytest.mark.parametrize("witness", [False, True])
def test_total_loss_is_recovered_from_the_backup(service, witness):
    a, b, c = nodes = service.create(witness=witness)
    service.add(a, 500)
    service.wait_for_backup(a)

    for node in nodes:
        node.destroy()
    service.start(a, b, c)
    service.wait_until_waiting(a, b, c)
    assert "Recovered from the continuous backup" in service.operate(a, "recover", "--yes")
    service.wait_for_state(a, "healthy")
    assert service.add(b, 1) == 501


@pytest.mark.parametrize("witness", [False, True])
def test_recovering_several_stopped_members_causes_no_split_brain(service, witness):
    a, b, c = nodes = service.create(witness=witness, backup=False)
    service.add(a, 500)
    assert service.add(b, 0) == 500
    for node in nodes:
        node.kill()
    for node in (a, b):
        service.operate(node, "recover", "--yes")

    service.start(a)
    assert service.add(a, 1) == 501
    service.start(b, c)
    service.cluster.wait("b to find the other cluster", lambda: "elects no leader" in b.log())
    service.wait_for_state(b, "split_brain")
    assert "--keep" in service.operate(b, "recover", "--yes", code=4)

    service.operate(b, "recover", "--keep", "a", "--yes")
    service.wait_for_state(a, "healthy")
    assert service.add(b, 0) == 501


def test_recovery_keeps_the_writes_that_only_the_backup_has(service):
    a, b, c = service.create()
    service.add(a, 3)
    a.stop()
    service.add(b, 20)
    service.wait_for_backup(b)

    b.destroy()
    c.destroy()
    assert "Recovered from the continuous backup" in service.operate(a, "recover", "--yes")
    service.start(a)
    assert service.add(a, 0) == 23


def test_members_without_a_backup_never_start_empty_again(service):
    a, b, c = nodes = service.create(backup=False)
    service.add(a, 500)
    assert "Saved snapshot" in service.operate(a, "snapshot", "save", "saved")
    for node in nodes:
        service.cluster.wait("the marker", (node.folder / f"cluster.conf.{node.name}.state").exists)

    for node in nodes:
        node.destroy()
    service.start(a, b, c)
    service.wait_until_waiting(a, b, c)
    assert all("will not bootstrap an empty cluster" in node.log() for node in nodes)
    assert "recover" in service.status(a)["next_step"]
    assert "--source PATH" in service.operate(a, "recover", "--yes", code=1)

    assert "Recovered from saved" in service.operate(a, "recover", "--source", "saved", "--yes")
    assert service.add(b, 0) == 500


def test_faulty_write_is_undone_by_a_point_in_time_recovery(service):
    a, _, c = service.create()
    # A revision that precedes the first full backup cannot be restored.
    service.wait_for_backup(a)
    service.add(a, 500)
    revision = service.wait_for_backup(a)
    service.add(a, 66)
    service.wait_for_backup(a)

    assert "ALL writes after" in service.operate(a, "recover", "--revision", str(revision), "--yes")
    assert service.add(c, 0) == 500
    service.wait_for_backup(a)
    assert "Verification succeeded" in service.run(a, "backup", "verify").stdout


def test_snapshot_of_a_stopped_member_is_restored(service):
    a, b, _ = service.create(backup=False)
    service.add(a, 500)
    a.send(signal.SIGTERM)
    assert a.wait_for_exit() == 0
    assert "pass --allow-stale" in service.operate(a, "snapshot", "save", "saved", code=1)
    save = ["snapshot", "save", "saved", "--allow-stale"]
    assert "may lack the cluster's latest writes" in service.operate(a, *save)
    assert "may have older data" in service.operate(a, *save, code=1)
    assert "must be running" in service.operate(a, "rewind-time", code=1)

    service.start(a)
    service.wait_for_state(a, "healthy")
    assert "nothing was changed" in service.operate(a, "rewind-time")
    service.add(b, 66)
    service.operate(a, "recover", "--keep", "saved", "--yes")
    # A stopped member has recorded its commit index.
    assert service.add(b, 0) == 500


def test_status_names_a_failed_member(service):
    a, _, c = service.create(backup=False)
    c.kill()

    # If "c" was the leader, the others have problems too until they have elected a new one.
    def blames_only_c(status):
        return status["state"] == "degraded" and {problem["member"] for problem in status["problems"]} == {"c"}

    status = service.wait_for_status(a, "one failed member", blames_only_c)
    assert status["failures_tolerated"] == 0
    assert 'member "c"' in status["problems"][0]["text"]


def test_mistakes_are_refused_and_change_nothing(service):
    a, _, _ = service.create(backup=False)
    service.add(a, 500)
    cluster_file = a.folder / "cluster.conf"
    contents = cluster_file.read_bytes()

    assert "never overwritten" in service.run(a, "init", "a=127.0.0.1", code=1).stderr
    assert "not an intact snapshot file" in service.operate(a, "snapshot", "save", "cluster.conf", code=1)
    assert "is a directory" in service.operate(a, "snapshot", "save", "missing/", code=1)
    (a.folder / "link").symlink_to(a.data)
    for path in ["data/saved", "link/saved", f"../{a.folder.name}/data/saved"]:
        assert "inside the data directory" in service.operate(a, "snapshot", "save", path, code=1)
    assert "Nothing was changed" in service.operate(a, "recover", "--keep", "cluster.conf", "--yes", code=1)
    assert "pass the same --data-dir" in service.run(a, "recover", "--name", "a", "--yes", code=1).stderr
    assert 'one of ["a", "b", "c"]' in service.run(a, "start", "--name", "x", code=1).stderr
    assert "no continuous backup" in service.run(a, "backup", "list", code=1).stderr
    cluster_file.chmod(0o644)
    assert "chmod o=" in service.run(a, "start", "--name", "a", code=1).stderr

    assert cluster_file.read_bytes() == contents
    assert service.add(a, 0) == 500


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root and setpriv")
def test_root_recovers_on_behalf_of_the_members_user(service):
    a, b, c = service.create(backup=False)
    service.add(a, 500)
    a.stop()
    b.destroy()
    c.destroy()

    nobody = 65534
    service.cluster.folder.chmod(0o755)
    service.cluster.binary = shutil.copy(service.cluster.binary, service.cluster.folder)
    for path in [a.folder, *a.folder.rglob("*")]:
        os.chown(path, nobody, nobody)
    # A mounted volume often belongs to root, and is writable through its group.
    os.chown(a.data, 0, nobody)
    a.data.chmod(0o2775)
    service.operate(a, "recover", "--yes")
    assert {path.stat().st_uid for path in a.data.rglob("*")} == {nobody}

    a.wrapper = [shutil.which("setpriv"), f"--reuid={nobody}", f"--regid={nobody}", "--clear-groups"]
    service.start(a)
    assert service.add(a, 0) == 500


def test_replacement_machines_are_not_told_to_wait_for_a_bootstrap(service):
    nodes = service.create(backup=False)
    for node in nodes:
        node.destroy()
        (node.folder / f"cluster.conf.{node.name}.state").unlink(missing_ok=True)
        node.flags = ["--initial-cluster-state", "existing"]
    service.start(*nodes)
    service.cluster.wait("the marker", (nodes[0].folder / "cluster.conf.a.state").exists)
    assert "recover" in service.wait_until_waiting(*nodes)["next_step"]
