"""Drills and staging clusters are copies of production, and only real recoveries continue its backup."""

import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from launcher import Cluster, Node, Unanswered, encode
from operator_tools import Output, run_command
from secure_cluster import SecureCluster, client_of, endpoint, member_line, put_request

NEEDS_CHOICE = 4


@pytest.fixture
def copy(binary: Path, workdir: Path, reported_clusters: list[Cluster]) -> Iterator[SecureCluster]:
    """A second cluster, in its own network."""
    with closing(SecureCluster(binary, workdir / "copy")) as cluster:
        reported_clusters.append(cluster)
        yield cluster
    cluster.assert_clean_output()


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_witness_cluster_serves_during_drill_and_recovers_from_total_loss(secure: SecureCluster) -> None:
    a, b, _ = start_production(secure, "abc", "witness")
    revoked = secure.issue("former", "--prefix", "app/")

    with etcdctl_load(secure, [a, b]) as keys:
        drill(secure, "--", secure.binary, "ctl", "put", "app/drill", "value")
        assert drill(secure, "--", secure.binary, "ctl", "get", "app/drill").stdout == ""
        current = secure.issue("app", "--prefix", "app/")
        secure.retry("credentials", "revoke", "former")
    secure.wait_for_backup(put(secure, "last"))

    lose_disks(secure)
    assert lineages(secure) == 1
    start_waiting(secure)
    recover(secure)

    assert etcdctl(secure, b, current, "get", "app/", "--prefix", "--keys-only").stdout.split() == keys
    etcdctl(secure, a, current, "put", "app/after", "value")
    assert etcdctl(secure, a, revoked, "put", "app/revoked", "value", code=None).code != 0
    secure.wait_for_backup(put(secure, "recovered"))


@pytest.mark.quick
def test_drill_beside_stopped_production_leaves_its_backup_unchanged(secure: SecureCluster) -> None:
    start_production(secure, "a")
    earlier = put(secure, "kept")
    secure.wait_for_backup(put(secure, "mistake"))
    secure.kill_all()
    before = contents(secure.backup_directory)

    list_keys = ["--", secure.binary, "ctl", "get", "--prefix", "--keys-only", ""]
    assert drill(secure, *list_keys).stdout.split() == ["kept", "mistake", "production"]
    assert drill(secure, "--revision", str(earlier), *list_keys).stdout.split() == ["kept", "production"]
    drill(secure, "--", secure.binary, "ctl", "put", "drill", "value")
    drill(secure, "--", "sh", "-c", "exit 7", code=7)
    assert "revision" in drill(secure, "--revision", "1000", *list_keys, code=1).stderr

    assert contents(secure.backup_directory) == before
    secure.start_all()
    secure.wait_for_backup(put(secure, "later"))
    assert not has_key(secure, "drill")


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL], ids=lambda how: how.name)
def test_interactive_drill_serves_on_loopback_and_leaves_no_copy(secure: SecureCluster, how: signal.Signals) -> None:
    start_production(secure, "a")
    variables = secure.variables() | {"TMPDIR": str(temporary_directory(secure))}
    command = secure.command("drill")
    with subprocess.Popen(command, cwd=secure.home, env=variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "serving at https://127.0.0.1:" in next(process.stdout)
            (credentials,) = temporary_directory(secure).glob("*/drill.conf")
            assert secure.retry("ctl", "--credentials", credentials, "get", "production").stdout.split() == ["production", "value"]
        finally:
            process.send_signal(how)
    if how == signal.SIGKILL:
        drill(secure, "--", "true")
    assert not list(temporary_directory(secure).iterdir())


def test_recovery_on_other_machines_is_refused_while_idle_production_runs(secure: SecureCluster, copy: SecureCluster) -> None:
    start_production(secure, "a")
    start_copy(secure, copy, keeps_backup_url=True)
    refusal = copy.run("recover", "--data-dir", copy.listed[0].data, "--yes", code=NEEDS_CHOICE)
    assert secure.listed[0].host in refusal.text
    secure.wait_for_backup(put(secure, "later"))
    assert lineages(secure) == 1


@pytest.mark.parametrize("disks", ["intact", "lost"])
def test_mistaken_recovery_during_an_outage_can_be_undone(secure: SecureCluster, copy: SecureCluster, disks: str) -> None:
    (a,) = start_production(secure, "a")
    secure.kill_all()
    start_copy(secure, copy, keeps_backup_url=True)
    assert "Take over the members' backup location" in recover(copy).text
    secure.wait_for_backup(put(copy, "mistake"))
    copy.kill_all()

    if disks == "lost":
        lose_disks(secure)
    start_waiting(secure)
    choice = ["--keep", "backup", "--lineage", "1"] if disks == "lost" else ["--keep", a.name]
    assert "ALL writes that the continuous backup (lineage 2)" in recover(secure, *choice).text
    assert has_key(secure, "production")
    assert not has_key(secure, "mistake")
    secure.wait_for_backup(put(secure, "later"))
    start_waiting(copy)


def test_drill_reads_the_backup_of_another_cluster_only_with_its_key(secure: SecureCluster, copy: SecureCluster) -> None:
    start_production(secure, "a")
    copy.prepare("a")
    source = ["--source", secure.backup_directory]
    read = ["--", secure.binary, "ctl", "get", "--keys-only", "production"]

    assert "encrypted with a different key" in drill(copy, *source, *read, code=1).stderr
    assert drill(copy, *source, "--key-file", secure.file, *read).stdout.split() == ["production"]


def test_refreshed_copy_with_its_own_users_learns_of_a_revocation(secure: SecureCluster, copy: SecureCluster) -> None:
    start_production(secure, "a")
    leaked = secure.issue("app", "--prefix", "app/")
    secure.wait_for_backup(put(secure, "first"))
    start_copy(secure, copy)
    refresh = ["--source", secure.backup_directory, "--key-file", secure.file, "--keep", "backup"]
    recover(copy, *refresh)
    for user in ("tester", "another"):
        copy.issue(user, "--prefix", "app/")

    secure.retry("credentials", "revoke", "app")
    current = secure.issue("app", directory="current")
    secure.wait_for_backup(put(secure, "second"))
    assert '"another", "app", "tester" will differ' in recover(copy, *refresh).text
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


def test_automatic_restore_continues_the_backup(secure: SecureCluster) -> None:
    nodes = start_production(secure, "abc", "witness")
    lose_disks(secure)
    for node in nodes:
        node.flags.append("--backup-auto-restore")
    secure.start_all()

    secure.wait_for_backup(put(secure, "later"))
    assert has_key(secure, "production")


def start_production(cluster: SecureCluster, names: str, *words: str) -> list[Node]:
    nodes = cluster.prepare(names, *words, backup=True)
    cluster.start_all()
    wait_for_voters(cluster)
    cluster.wait_for_backup(put(cluster, "production"))
    return nodes


def drill(cluster: SecureCluster, *arguments: str | Path, code: int = 0) -> Output:
    """Runs a drill on the operator's machine, and checks that it leaves no file behind."""
    directory = temporary_directory(cluster)
    output = cluster.run("drill", *arguments, code=code, wrapper=["env", f"TMPDIR={directory}"])
    assert not list(directory.iterdir())
    return output


def temporary_directory(cluster: SecureCluster) -> Path:
    directory = cluster.home / "tmp"
    directory.mkdir(exist_ok=True)
    return directory


def contents(directory: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in directory.rglob("*")}


def start_copy(production: SecureCluster, copy: SecureCluster, *, keeps_backup_url: bool = False) -> None:
    """Starts empty members with production's cluster file, at other addresses."""
    text = production.file.read_text()
    for original, node in zip(production.listed, copy.enlist(node.name for node in production.listed), strict=True):
        text = text.replace(member_line(original), member_line(node))
    if not keeps_backup_url:
        text = text.replace("backup-url =", "# backup-url =")
    copy.file.touch(mode=0o600)
    copy.file.write_text(text)
    copy.distribute()
    copy.connect_as(production.admin)
    start_waiting(copy)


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
