"""`quorate recover` in clusters without a members file. No member's flags ever change."""

import pytest
from deployment import Deployment


def restart_and_verify(deployment: Deployment) -> None:
    deployment.verify()
    ids = deployment.settle()
    deployment.kill_all()
    deployment.start_all()
    assert deployment.settle() == ids
    deployment.verify()


def test_member_with_a_lost_disk_is_replaced(deployment: Deployment) -> None:
    _, _, c = deployment.bootstrap(managed=False)
    old_id = deployment.settle()["c"]
    c.destroy()
    deployment.start(c)
    assert c.wait_for_exit() == 1

    deployment.recover(c, "--yes")
    deployment.start(c)
    deployment.settle(gone=[old_id])
    restart_and_verify(deployment)


@pytest.mark.quick
def test_lone_member_with_a_lost_disk_is_restored(deployment: Deployment) -> None:
    (a,) = deployment.bootstrap("a", managed=False)
    snapshot = deployment.folder / "snapshot.db"
    deployment.run("snapshot", "save", snapshot, *deployment.client_flags(a))
    a.destroy()
    # The guide recommends this flag for every member.
    a.flags += ["--initial-cluster-state", "existing"]
    deployment.start(a)
    assert a.wait_for_exit() == 1

    assert "quorate recover --source" in deployment.status(a).text
    assert "quorate recover" in a.log()
    deployment.expect_new_cluster()
    deployment.recover(a, "--source", snapshot, "--yes")
    deployment.start(a)
    restart_and_verify(deployment)


def test_running_leader_is_replaced_from_another_machine(
    deployment: Deployment,
) -> None:
    nodes = deployment.bootstrap(managed=False)
    leader = deployment.leader()
    old_id = deployment.settle()[leader.name]
    other = next(node for node in nodes if node is not leader)

    deployment.recover(other, "--replace", leader.name, "--yes")
    deployment.settle(gone=[old_id])
    assert (leader.data / "set-aside/1/IDENTITY").exists()
    deployment.verify()


@pytest.mark.parametrize(
    "survivor", [pytest.param("running", marks=pytest.mark.quick), "stopped"]
)
def test_quorum_loss(deployment: Deployment, survivor: str) -> None:
    a, b, c = deployment.bootstrap(managed=False)
    b.kill()
    c.kill()
    if survivor == "stopped":
        a.stop()
    else:
        deployment.wait("the loss of the leader", lambda: not a.status().get("leader"))

    deployment.expect_new_cluster()
    deployment.recover(a, "--yes")
    if survivor == "stopped":
        deployment.start(a)
    deployment.write(a)
    for node in (b, c):
        deployment.recover(node, "--yes")
    for node in (b, c):
        deployment.start(node)
    restart_and_verify(deployment)
    for node in (b, c):
        deployment.wait("the ancestry", (node.data / "ANCESTRY").exists)


def test_total_loss(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(managed=False, backup=True)
    for node in (a, b, c):
        node.destroy()
    for node in (a, b, c):
        deployment.start(node)
        assert node.wait_for_exit() == 1
        assert "the continuous backup contains a cluster" in node.log()
        assert "quorate recover" in node.log()
        assert not (node.data / "IDENTITY").exists()

    deployment.expect_new_cluster()
    assert 'member "a": start it' in deployment.recover(b, "--yes").text
    deployment.start(b)
    deployment.wait("the recovered cluster", b.is_ready)
    for node in (a, c):
        deployment.start(node)
    restart_and_verify(deployment)


def test_rejoining_member_that_lists_only_itself_never_bootstraps(
    deployment: Deployment,
) -> None:
    a, b, c = deployment.bootstrap(managed=False)
    old_id = deployment.settle()["c"]
    # kubeadm configures its first member like this.
    c.flags += ["--initial-cluster", f"c={c.peer_url}"]
    c.stop()
    deployment.start(c)
    deployment.settle()
    c.stop()
    deployment.write(a)
    deployment.write(b)
    deployment.recover(c, "--replace", "c", "--yes")

    a.kill()
    b.kill()
    deployment.start(c)
    deployment.wait("the wait", lambda: "waiting to rejoin" in c.probe("/readyz")[1])
    assert c.probe("/livez")[0] == 200
    assert not (c.data / "set-aside/1").exists()

    deployment.start(a)
    deployment.start(b)
    deployment.wait(
        "the old data to be set aside", (c.data / "set-aside/1").exists, every=0.002
    )
    c.kill()
    deployment.start(c)
    deployment.settle(gone=[old_id])
    restart_and_verify(deployment)


def test_empty_members_join_the_recovered_cluster(deployment: Deployment) -> None:
    a, b, c = deployment.bootstrap(managed=False)
    b.destroy()
    c.destroy()
    c.data.rmdir()
    deployment.wait("the loss of the leader", lambda: not a.status().get("leader"))

    deployment.expect_new_cluster()
    assert 'member "b": start it' in deployment.recover(a, "--yes").text
    deployment.start(b)
    deployment.start(c)
    restart_and_verify(deployment)

    # A second loss is not part of that recovery, and may be a missing volume.
    member_id = c.status()["header"]["member_id"]
    c.destroy()
    deployment.start(c)
    assert c.wait_for_exit() == 1

    # Removing the member does not renew its invitation.
    deployment.call(a, "cluster/member/remove", {"ID": member_id})
    deployment.write(b)
    deployment.start(c)
    assert c.wait_for_exit() == 1


@pytest.mark.parametrize("cluster_id", ["same", "different"])
@pytest.mark.parametrize("peers", ["running", "stopped"])
def test_wiped_member_that_lists_only_itself_stops(deployment: Deployment, cluster_id: str, peers: str) -> None:
    # kubeadm starts with one member, which derives the same IDs again after losing its data.
    a, *others = deployment.bootstrap("a" if cluster_id == "same" else "abc", managed=False)
    a.flags += ["--initial-cluster", f"a={a.peer_url}"]
    for name in "" if others else "bc":
        node = deployment.add(name)
        deployment.call(a, "cluster/member/add", {"peerURLs": [node.peer_url]})
        deployment.write_file([*deployment.listed, node])
        deployment.start(node)
        deployment.settle()
    deployment.write(a)

    a.destroy()
    if peers == "stopped":
        # No peer objects, so the member elects itself.
        deployment.kill_all()
        deployment.start(a)
        deployment.wait("a leader", lambda: "ready to serve client requests" in a.log())
        for node in deployment.listed[1:]:
            deployment.start(node)
        assert a.wait_for_exit() == 1
    for _ in range(2):
        deployment.start(a)
        assert a.wait_for_exit() == 1
        assert "has bootstrapped a separate cluster" in a.log()
        assert peers == "stopped" or "became leader" not in a.log()
        assert "quorate recover" in a.log()
    deployment.write(deployment.listed[1])

    if peers == "running":
        deployment.status(a, code=3)
        deployment.recover(a, "--yes")
    else:
        deployment.status(a, code=5)
        deployment.recover(a, "--yes", code=4)
        deployment.recover(a, "--keep", "b", "--yes")
    deployment.start(a)
    restart_and_verify(deployment)
    assert (a.data / "set-aside/1/IDENTITY").exists()
    deployment.wait("a healthy status", lambda: deployment.status(a).code == 0)
