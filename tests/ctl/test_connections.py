"""How `quorate ctl` connects, stays connected and reports outages."""

import json
import signal

import pytest
from live_migration import Security
from migration_data import has_key, put
from operator_tools import run_command

PATIENT = ["--dial-timeout=60s", "--command-timeout=60s"]


def spawn_ctl(cluster, *arguments):
    command = cluster.add("ctl")
    command.spawn([str(cluster.binary), "ctl", *PATIENT, *arguments], cluster.variables())
    return command


@pytest.mark.quick
def test_mirror_resumes_after_a_restart_but_exits_after_a_compaction(cluster):
    (node,) = cluster.enlist("a")
    cluster.start_all()
    cluster.settle()
    put(node, "from/first")
    url = node.client_url
    mirror = spawn_ctl(cluster, "--endpoints", url, "make-mirror", url, "--prefix=from/", "--dest-prefix=to/")
    cluster.wait("the initial copy", lambda: has_key(node, "to/first"))

    def write_while_disconnected(key):
        mirror.freeze()
        node.kill()
        cluster.start(node)
        cluster.wait("a write", lambda: put(node, key))

    write_while_disconnected("from/second")
    mirror.send(signal.SIGCONT)
    cluster.wait("the mirror to resume", lambda: has_key(node, "to/second"))

    write_while_disconnected("from/third")
    node.call("kv/compaction", {"revision": put(node, "other")})
    mirror.send(signal.SIGCONT)
    cluster.wait("an error", lambda: "required revision has been compacted" in mirror.log())
    assert mirror.wait_for_exit() == 1


@pytest.mark.quick
def test_login_leaves_no_anonymous_request_in_the_audit_log(cluster, workdir):
    (node,) = cluster.enlist("a")
    node.flags += ["--bcrypt-cost", "4"]
    cluster.start_all()
    cluster.settle()
    node.call("auth/user/add", {"name": "root", "password": "secret"})
    node.call("auth/user/grant", {"user": "root", "role": "root"})
    node.call("auth/enable", {})

    def succeeds(command):
        flags = ["--endpoints", node.client_url, "--user=root:secret"]
        return run_command([str(cluster.binary), *command.split(), *flags], cluster.variables(), code=None).code == 0

    for command in ["ctl get key", "ctl auth status", "member list", f"snapshot save {workdir}/db", "bench put --total 1", "status"]:
        cluster.wait(command, lambda command=command: succeeds(command))
    node.stop()
    audit = [line for line in node.log().splitlines() if "audit" in line]
    assert any("Authenticate" in line for line in audit)
    assert [line for line in audit if "Maintenance/Status" in line] == []


def test_migration_leaves_no_anonymous_request_in_the_audit_log(new_migration):
    migration = new_migration(security=Security.PASSWORDS)
    migration.start_etcd()
    migration.evaluate()
    (node,) = migration.quorate.listed
    migration.wait("authentication", lambda: node.call("auth/status", {}).get("enabled"))
    start = len(node.log())
    migration.prepare()
    assert 'user="?"' not in node.log()[start:]


def test_cluster_health_reports_each_member_during_quorum_loss(cluster):
    a, b, c = cluster.enlist("abc")
    cluster.start_all()
    cluster.settle()
    cluster.wait("all client URLs", lambda: all("clientURLs" in it for it in a.call("cluster/member/list", {})["members"]))
    b.kill()
    c.kill()

    def explained():
        command = [str(cluster.binary), "ctl", "--endpoints", a.client_url, "endpoint", "health", "--cluster", "-w", "json"]
        output = run_command(command, cluster.variables(), code=1)
        errors = {it["endpoint"]: it.get("error", "") for it in json.loads(output.stdout or "[]")}
        return errors if "quorum" in errors.get(a.client_url, "") else None

    assert set(cluster.wait("the cause", explained)) == {node.client_url for node in (a, b, c)}
    defrag = run_command([str(cluster.binary), "ctl", "--endpoints", a.client_url, "defrag", "--cluster"], cluster.variables(), code=1)
    assert "failed to fetch endpoints" in defrag.text


def test_keep_alive_leaves_a_frozen_member_without_waiting_for_a_ping(cluster):
    a, b, _ = cluster.enlist("abc")
    cluster.start_all()
    cluster.settle()
    cluster.transfer_leadership(b)
    lease = int(cluster.call(b, "lease/grant", {"TTL": 30})["ID"])
    flags = ["--endpoints", f"{a.client_url},{b.client_url}", "--keepalive-time=1h"]
    renewing = spawn_ctl(cluster, *flags, "lease", "keep-alive", f"{lease:x}")
    cluster.wait("the first renewal", lambda: "keepalived" in renewing.log())

    a.freeze()
    renewals = renewing.log().count("keepalived")
    cluster.wait("another renewal", lambda: renewing.log().count("keepalived") > renewals)


def test_etcd_keeps_the_connections_of_idle_watches(new_migration):
    migration = new_migration()
    migration.start_etcd()
    (etcd,) = migration.etcd.listed
    put(etcd, "watched")
    for flags in ([], ["--keepalive-time=1s"]):
        watch = spawn_ctl(migration.quorate, "--endpoints", etcd.client_url, *flags, "watch", "watched", "--rev=1")
        migration.wait_for_log(watch, "watched")

    # etcd closes a connection at the third ping that follows its predecessor within 5 seconds.
    migration.etcd.pause(22)
    metrics = etcd.request(etcd.client_port, "/metrics", None, 60)[1].decode()
    prefix = 'grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch"'
    assert [line.split()[-1] for line in metrics.splitlines() if line.startswith(prefix)] == ["2"]
