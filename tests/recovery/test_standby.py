"""A standby site: normal operation, failover, the return of the old site, and switchover."""

import json
import shutil
import time
from contextlib import closing

import pytest
from deployment import Deployment
from launcher import CLIENT_PORT, TIMEOUT_SECONDS, Node, Unanswered, encode


def bootstrap(deployment: Deployment, primary: str, standby: str, witnesses: str = "") -> list[Node]:
    nodes = [deployment.add(name) for name in primary + standby]
    for node in nodes:
        node.is_standby = node.name in standby
        node.is_witness = node.name in witnesses
    deployment.write_file(nodes)
    deployment.start_all()
    deployment.settle()
    deployment.enable_authentication(nodes[0])
    deployment.write(nodes[0])
    return nodes


def wait_for_health(deployment: Deployment, node: Node, state: str, findings: list[tuple[str, str]]) -> None:
    def matches() -> bool:
        verdict = json.loads(node.probe("/health?verbose")[1])["verdict"]
        if verdict["state"] != state or [(it["cause"], it["effect"]) for it in verdict["findings"]] != findings:
            raise Unanswered(str(verdict))
        return True

    deployment.wait(f"{node.name} to be {state}", matches)


def switch_over(deployment: Deployment, node: Node) -> None:
    ids = deployment.settle()
    deployment.recover(node, "--switchover", node.name, "--yes")
    deployment.is_standby_site_active = node.is_standby
    assert deployment.settle() == ids
    assert deployment.leader().is_standby == node.is_standby


def standbys_in_dashboard(deployment: Deployment, node: Node) -> list[str]:
    # This logs in.
    deployment.write(node, 1)
    with closing(node.connect(CLIENT_PORT, TIMEOUT_SECONDS)) as connection:
        headers = {"Authorization": str(node.token), "Content-Type": "application/json"}
        connection.request("POST", "/dashboard/api/status", "{}", headers)
        members = json.load(connection.getresponse())["members"]
    assert all(member["voter"] != member["standby"] for member in members)
    return [member["name"] for member in members if member["standby"]]


def test_standby_serves_clients_without_voting(deployment: Deployment) -> None:
    a, d = bootstrap(deployment, "a", "d")
    for node in (a, d):
        wait_for_health(deployment, node, "well", [])
    deployment.verify()

    with closing(d.connect(CLIENT_PORT, TIMEOUT_SECONDS)) as connection:
        request = json.dumps({"create_request": {"key": encode("watched")}})
        connection.request("POST", "/v3/watch", request, {"Authorization": str(d.token)})
        events = connection.getresponse()
        assert json.loads(events.readline())["result"]["created"]
        deployment.call(a, "kv/put", {"key": encode("watched"), "value": encode("new")})
        assert json.loads(events.readline())["result"]["events"][0]["kv"]["value"] == encode("new")

    assert standbys_in_dashboard(deployment, a) == standbys_in_dashboard(deployment, d) == ["d"]
    assert "no (standby)" in deployment.run("member", "list", *deployment.client_flags(a)).text
    with pytest.raises(Unanswered, match="is a standby"):
        a.call("cluster/member/promote", {"ID": d.status()["header"]["member_id"]})
    # The only learner slot is still free.
    deployment.call(a, "cluster/member/add", {"peerURLs": [deployment.add("x").peer_url], "isLearner": True})

    a.kill()
    deployment.wait("the standby to lose its leader", lambda: d.probe("/readyz")[0] == 503)
    assert d.call("kv/range", {"key": encode("watched"), "serializable": True})["count"] == "1"


def test_standby_is_replaced_and_removed_automatically(deployment: Deployment) -> None:
    a, b, c, d = bootstrap(deployment, "abc", "d")
    ids = deployment.settle()
    d.stop()
    wait_for_health(deployment, a, "degraded", [("down", "warning")])

    c.destroy()
    deployment.start(c)
    deployment.wait("a voter to be replaced while the standby is down", c.is_ready)

    shutil.rmtree(d.data / "wal")
    deployment.start(d)
    deployment.settle(gone=[ids["c"], ids["d"]])
    deployment.wait("the old data to be deleted", lambda: not list(d.data.glob("set-aside/[0-9]*")))
    deployment.verify()

    deployment.write_file([a, b, c])
    deployment.wait("the standby to leave", d.has_exited)
    deployment.verify()


@pytest.mark.quick
def test_failover_and_failback(deployment: Deployment) -> None:
    a, b, c, d = bootstrap(deployment, "abc", "d")
    deployment.writer.verify(d)
    a.kill()
    b.kill()
    c.destroy()
    deployment.wait("the standby to lose its leader", lambda: d.probe("/readyz")[0] == 503)

    deployment.expect_new_cluster()
    deployment.recover(d, "--yes")
    deployment.is_standby_site_active = True
    deployment.write(d)

    # Only a is prepared as the command advises. The others must find the new cluster without help.
    deployment.recover(a, "--yes")
    for node in (a, b, c):
        deployment.start(node)
    deployment.verify()
    wait_for_health(deployment, d, "well", [])

    switch_over(deployment, a)
    deployment.verify()


@pytest.mark.parametrize("witnesses", ["", "cf"], ids=["full", "witnesses"])
def test_switchover_and_back_loses_no_write(deployment: Deployment, witnesses: str) -> None:
    a, _, _, d, _, _ = bootstrap(deployment, "abc", "def", witnesses)
    deployment.writer.follow(a)
    deployment.writer.follow(d)
    for node in (d, a):
        deployment.writer.progress()
        switch_over(deployment, node)
    deployment.writer.progress()
    deployment.verify()


def test_sole_voter_stays_ready_while_all_standbys_hang(deployment: Deployment) -> None:
    a, *standbys = bootstrap(deployment, "a", "def")
    for node in standbys:
        node.freeze()
    wait_for_health(deployment, a, "degraded", [("silent", "warning")] * 3)
    deployment.wait("the voter to be ready", a.is_ready)
    deployment.write(a)


def test_failover_does_not_wait_for_a_frozen_site(deployment: Deployment) -> None:
    *primary, d = bootstrap(deployment, "abc", "d")
    deployment.writer.verify(d)
    for node in primary:
        node.freeze()
    deployment.wait_for_output("would fail over", "status", "--data-dir", d.data)

    def plans_quickly() -> bool:
        """A busy machine may delay one run, but waiting for the frozen members delays all of them."""
        started = time.monotonic()
        assert 'cannot stop members "a", "b", "c"' in deployment.recover(d, "--dry-run").text
        return time.monotonic() - started < 5

    deployment.wait("a plan within 5 seconds", plans_quickly)
    deployment.expect_new_cluster()
    deployment.recover(d, "--yes")
    deployment.write(d)
    deployment.writer.verify(d)
