"""Drills and staging clusters restore production's backup, and real recoveries continue it."""

import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from launcher import Cluster, Node, Unanswered, encode
from operator_tools import Output, run_command
from secure_cluster import SecureCluster, client_of, endpoint, member_line, put_request

# With this retention, an idle cluster writes a heartbeat every 10 seconds, and its lease is 20 seconds.
SHORT_LEASE = ["--backup-retention", "100s"]
BEYOND_LEASE_SECONDS = 30
NEEDS_CHOICE = 4


@pytest.fixture
def copy(binary: Path, workdir: Path, reported_clusters: list[Cluster]) -> Iterator[SecureCluster]:
    """A second cluster, in its own network."""
    with closing(SecureCluster(binary, workdir / "copy")) as cluster:
        reported_clusters.append(cluster)
        yield cluster
    cluster.assert_clean_output()


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_witness_cluster_serves_during_drill_and_recovers_from_total_loss(secure: SecureCluster, copy: SecureCluster) -> None:
    a, b, _ = start_production(secure, "abc", "witness")
    revoked = secure.issue("former", "--prefix", "app/")

    with etcdctl_load(secure, [a, b]) as keys:
        start_drill(secure, copy)
        recover(copy)
        put(copy, "app/drill")
        secure.wait_for_backup(put(secure, "between drills"))
        recover(copy, "--keep", "backup")
        assert not has_key(copy, "app/drill")
        put(copy, "app/drill")
        current = secure.issue("app", "--prefix", "app/")
        secure.retry("credentials", "revoke", "former")
    secure.wait_for_backup(put(secure, "last"))

    lose_disks(secure)
    copy.pause(BEYOND_LEASE_SECONDS)
    assert lineages(secure) == 1
    start_waiting(secure)
    recover(secure)

    assert etcdctl(secure, b, current, "get", "app/", "--prefix", "--keys-only").stdout.split() == keys
    etcdctl(secure, a, current, "put", "app/after", "value")
    assert etcdctl(secure, a, revoked, "put", "app/revoked", "value", code=None).code != 0
    secure.wait_for_backup(put(secure, "recovered"))
    wait_until_refused(copy)


@pytest.mark.parametrize("source", ["backup", "snapshot"])
def test_idle_production_restarts_after_drill(secure: SecureCluster, copy: SecureCluster, source: str) -> None:
    """Only heartbeats show that production has outlived the drill. The copy must remember them when it restarts."""
    start_production(secure, "a")
    snapshot = secure.home / "snapshot.db"
    secure.retry("snapshot", "save", snapshot, "--credentials", secure.admin / "credentials.conf")
    start_drill(secure, copy)
    recover(copy, "--keep", snapshot if source == "snapshot" else "backup")
    wait_until_refused(copy)

    secure.kill_all()
    copy.restart(copy.listed[0])
    copy.pause(BEYOND_LEASE_SECONDS)
    assert lineages(secure) == 1
    secure.start_all()
    secure.wait_for_backup(put(secure, "later"))


@pytest.mark.parametrize("disks", ["intact", "lost"])
def test_drill_during_outage_does_not_replace_production_data(secure: SecureCluster, copy: SecureCluster, disks: str) -> None:
    """Such a drill looks like a real recovery on new machines, so it takes over the backup."""
    (a,) = start_production(secure, "a")
    secure.kill_all()
    start_drill(secure, copy)
    assert "For a drill" in recover(copy).text
    copy.issue("tester", "--prefix", "app/")
    secure.wait_for_backup(put(copy, "drill"))
    copy.kill_all()

    if disks == "lost":
        lose_disks(secure)
    start_waiting(secure)
    refusal = secure.run("recover", "--data-dir", a.data, "--yes", code=NEEDS_CHOICE).text
    assert "(lineage 1)" in refusal
    assert "ALL writes that the continuous backup (lineage 2)" in recover(secure, "--keep", "backup", "--lineage", "1").text
    assert has_key(secure, "production")
    assert not has_key(secure, "drill")
    assert "tester" not in secure.retry("credentials", "list").text
    secure.wait_for_backup(put(secure, "later"))


def test_rollback_after_a_takeover_by_a_drill_keeps_production_credentials(secure: SecureCluster, copy: SecureCluster) -> None:
    (a,) = start_production(secure, "a")
    revision = put(secure, "kept")
    secure.wait_for_backup(put(secure, "mistake"))
    lose_disks(secure)
    start_drill(secure, copy)
    recover(copy)
    copy.issue("tester", "--prefix", "app/")
    secure.wait_for_backup(put(copy, "drill"))
    copy.kill_all()

    start_waiting(secure)
    target = ["--revision", str(revision)]
    assert "--lineage 1" in secure.run("recover", "--data-dir", a.data, *target, "--yes", code=NEEDS_CHOICE).text
    assert "ALL writes that the continuous backup (lineage 2)" in recover(secure, *target, "--lineage", "1").text
    assert has_key(secure, "kept")
    assert not has_key(secure, "mistake")
    assert "tester" not in secure.retry("credentials", "list").text


def test_repeated_drill_with_its_own_users_learns_of_a_revocation(secure: SecureCluster, copy: SecureCluster) -> None:
    start_production(secure, "a")
    leaked = secure.issue("app", "--prefix", "app/")
    secure.wait_for_backup(put(secure, "first"))
    start_drill(secure, copy)
    recover(copy)
    for user in ("tester", "another"):
        copy.issue(user, "--prefix", "app/")

    secure.retry("credentials", "revoke", "app")
    current = secure.issue("app", directory="current")
    secure.wait_for_backup(put(secure, "second"))
    assert '"another", "app", "tester" will differ' in recover(copy, "--keep", "backup").text
    copy.wait_for_rejection(client_of(copy.listed[0], leaked), "revoked")
    copy.call(client_of(copy.listed[0], current), "kv/put", put_request("app/key"))


@pytest.mark.parametrize("disks", ["intact", "lost"])
def test_staging_is_refreshed_repeatedly(secure: SecureCluster, copy: SecureCluster, disks: str) -> None:
    start_production(secure, "a")
    copy.bootstrap("a", backup=True)
    copy.wait_for_backup(put(copy, "staging"))

    for key in ("first", "second"):
        secure.wait_for_backup(put(secure, key))
        if disks == "lost":
            lose_disks(copy)
            start_waiting(copy)
        plan = recover(copy, "--source", secure.backup_directory, "--key-file", secure.file, "--keep", "backup")
        assert has_key(copy, key)
        assert not has_key(copy, "staging")
        copy.wait_for_backup(put(copy, "staging"))
        assert "ALL writes that the members' own continuous backup" in plan.text
    assert lineages(secure) == 1


def test_automatic_restore_in_place_does_not_wait(secure: SecureCluster) -> None:
    nodes = start_production(secure, "abc", "witness")
    lose_disks(secure)
    for node in nodes:
        node.flags.append("--backup-auto-restore")
    secure.start_all()

    secure.wait_for_backup(put(secure, "later"))
    assert has_key(secure, "production")
    assert not any("after watching it" in node.log() for node in nodes)


def test_members_in_place_of_the_writer_take_over_without_its_silence(secure: SecureCluster) -> None:
    """The original writes after the restore, so no wait would allow a takeover. Only the proof that it is fenced does."""
    a, _, _ = start_production(secure, "abc", "witness")
    peer_url = f"https://{a.host}:{secure.listed_port}"
    member = ["--name", "a", "--initial-advertise-peer-urls", peer_url, "--data-dir", "restored"]
    secure.run("backup", "restore", secure.backup_directory, "--key-file", secure.file, "--bump-revision", "1000", "--mark-compacted", *member)
    secure.wait_for_backup(put(secure, "dropped"))

    lose_disks(secure)
    (secure.home / "restored").rename(a.data)
    secure.start_all()
    secure.wait_for_backup(put(secure, "later"))

    lose_disks(secure)
    start_waiting(secure)
    assert "ALL writes that the continuous backup (lineage 1)" in recover(secure).text
    assert has_key(secure, "later")


def start_production(cluster: SecureCluster, names: str, *words: str) -> list[Node]:
    nodes = cluster.prepare(names, *words, backup=True)
    for node in nodes:
        node.flags += SHORT_LEASE
    cluster.start_all()
    wait_for_voters(cluster)
    cluster.wait_for_backup(put(cluster, "production"))
    return nodes


def start_drill(production: SecureCluster, drill: SecureCluster) -> None:
    """Starts empty members with production's cluster file, in which only the addresses differ."""
    text = production.file.read_text()
    for original, node in zip(production.listed, drill.enlist(node.name for node in production.listed), strict=True):
        text = text.replace(member_line(original), member_line(node))
        node.flags += SHORT_LEASE
    drill.file.touch(mode=0o600)
    drill.file.write_text(text)
    drill.distribute()
    drill.connect_as(production.admin)
    start_waiting(drill)


def lose_disks(cluster: SecureCluster) -> None:
    cluster.kill_all()
    for node in cluster.listed:
        node.destroy()


def start_waiting(cluster: SecureCluster) -> None:
    cluster.start_all()
    for node in cluster.listed:
        cluster.wait(f"{node.name} to wait for a recovery", lambda node=node: "quorate recover" in node.probe("/readyz")[1])


def recover(cluster: SecureCluster, *flags: str | Path) -> Output:
    command = ["recover", "--data-dir", cluster.listed[0].data, "--yes", "--backup-timeout", "60s", *flags]

    def attempt() -> Output:
        output = cluster.run(*command, code=None)
        # On a busy machine, a member can miss the deadline of a request. Any other failure is final.
        if output.code != 0 and "does not respond" in output.text:
            raise Unanswered(output.text)
        assert output.code == 0, output.text
        return output

    output = cluster.wait("the recovery", attempt)
    wait_for_voters(cluster)
    return output


def wait_for_voters(cluster: SecureCluster) -> None:
    """Unlike `settle`, this sends no client request to a witness, which cannot authenticate it."""

    def have_joined() -> bool:
        members = cluster.listed[0].call("cluster/member/list", {"linearizable": True})["members"]
        voters = [member for member in members if not member.get("isLearner")]
        return len(voters) == len(cluster.listed) and all(node.is_ready() for node in cluster.listed)

    cluster.wait("all members to vote", have_joined, every=0.4)


def put(cluster: SecureCluster, key: str) -> int:
    answer = cluster.call(cluster.listed[0], "kv/put", {"key": encode(key), "value": encode("value")})
    return int(answer["header"]["revision"])


def has_key(cluster: SecureCluster, key: str) -> bool:
    return "kvs" in cluster.call(cluster.listed[0], "kv/range", {"key": encode(key)})


def lineages(cluster: SecureCluster) -> int:
    return len(list(cluster.backup_directory.glob("lineage-*")))


def wait_until_refused(cluster: SecureCluster) -> None:
    node = cluster.listed[0]
    cluster.wait("the copy to be refused", lambda: "refusing to modify the backup" in node.probe("/health?verbose")[1], every=1)


def etcdctl(cluster: SecureCluster, node: Node, credentials: Path, *arguments: str, code: int | None = 0) -> Output:
    files = [f"--cacert={credentials}/ca.pem", f"--cert={credentials}/client.pem", f"--key={credentials}/client-key.pem"]
    connection = [f"--endpoints={endpoint(node)}", "--dial-timeout=30s", "--command-timeout=30s"]
    return run_command(["etcdctl", *connection, *files, *arguments], cluster.variables(), code=code)


@contextmanager
def etcdctl_load(cluster: SecureCluster, nodes: list[Node]) -> Iterator[list[str]]:
    """Writes keys through the nodes in turn, and fails if any write does. Yields the list of acknowledged keys."""
    keys: list[str] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.5):
            key = f"app/{len(keys):06}"
            etcdctl(cluster, nodes[len(keys) % len(nodes)], cluster.admin, "put", key, "value")
            keys.append(key)

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            yield keys
        finally:
            stop.set()
        writing.result()
    assert keys
