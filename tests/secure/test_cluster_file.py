"""What `quorate init` writes, and how mistakes with the cluster file are reported.

The `secure` fixture also checks that none of the errors contains a secret.
"""

import shutil
from pathlib import Path

import pytest
from secure_cluster import SecureCluster, endpoint, file_of, member_line

BEGIN = "-----BEGIN QUORATE CLUSTER SECRET-----\n"
FOREIGN = "another cluster"


@pytest.mark.quick
def test_init_creates_private_files_and_never_overwrites_them(secure: SecureCluster) -> None:
    # A loopback address would omit the steps for other machines. `init` does not contact the member.
    member = "a=192.0.2.1"
    steps = secure.run("init", member, wrapper=["sh", "-c", 'umask 0; exec "$@"', "-"]).text
    for words in ("quorate start", "quorate install", "QUORATE_CREDENTIALS", "offline"):
        assert words in steps
    assert "\nauto-compaction-retention = 24h\n" in secure.file.read_text()
    private = [secure.file, secure.admin / "client-key.pem", secure.admin / "credentials.conf"]
    assert [path.stat().st_mode & 0o777 for path in private] == [0o600] * 3

    before = [path.read_bytes() for path in private]
    assert "cluster.conf" in secure.refusal("init", member)
    assert [path.read_bytes() for path in private] == before

    secure.file.unlink()
    assert "admin" in secure.refusal("init", member)
    assert not secure.file.exists()
    assert [path.read_bytes() for path in private[1:]] == before[1:]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("members", "culprit"),
    [
        ("a=127.0.0.7 b=127.0.0.7", "127.0.0.7"),
        ("a=127.0.0.7 b=127.0.0.7:2380", "127.0.0.7"),
        ("a=127.0.0.7:2380 b=127.0.0.7:2381 c=127.0.0.8", "2380"),
        ("twin=127.0.0.7 twin=127.0.0.8", "twin"),
        ("a=127.0.0.7:99999", "99999"),
    ],
    ids=["duplicate_address", "default_port", "client_port_is_peer_port", "duplicate_name", "invalid_port"],
)
def test_init_names_invalid_member_and_writes_nothing(secure: SecureCluster, members: str, culprit: str) -> None:
    assert culprit in secure.refusal("init", *members.split())
    assert list(secure.home.iterdir()) == []


@pytest.mark.quick
def test_start_names_unknown_member_and_duplicate_address(secure: SecureCluster) -> None:
    a, b, c = secure.prepare()
    c.name = "misspelled"
    assert "misspelled" in secure.refusal(*secure.start_arguments(c))
    file_of(a).write_text(secure.file.read_text().replace(member_line(b), f"b={a.host}:{secure.listed_port}"))
    assert a.host in secure.refusal(*secure.start_arguments(a))


@pytest.mark.quick
def test_truncated_or_corrupt_file_is_named(secure: SecureCluster) -> None:
    a, b, _ = secure.prepare()
    text = secure.file.read_text()
    secret_line = text.partition(BEGIN)[2].splitlines()[2]
    cases = [
        ("", "truncated"),
        (text.partition(member_line(b))[0], "truncated"),
        (text.partition(secret_line)[0], "truncated"),
        (text.replace(BEGIN, ""), "truncated"),
        (text.replace(f"{secret_line}\n", ""), "corrupt"),
    ]
    for content, words in cases:
        file_of(a).write_text(content)
        error = secure.refusal(*secure.start_arguments(a))
        assert str(file_of(a)) in error
        assert words in error
    assert list(a.data.iterdir()) == []


def test_foreign_file_is_ignored_while_running_and_refused_at_start(secure: SecureCluster, foreign: Path) -> None:
    a, _, _ = secure.bootstrap()
    secure.start_load()
    shutil.copy(foreign / "cluster.conf", file_of(a))
    secure.wait_for_warning(a, "secret_ignored")
    secure.write(a)

    a.stop()
    error = secure.refusal(*secure.start_arguments(a))
    assert str(file_of(a)) in error
    assert FOREIGN in error
    secure.distribute(a)
    secure.start(a)
    secure.verify()


def test_new_machine_with_foreign_file_reports_it(secure: SecureCluster, foreign: Path) -> None:
    _, _, c = secure.bootstrap()
    secure.replace_machine(c)
    shutil.copy(foreign / "cluster.conf", file_of(c))
    secure.start(c)
    secure.wait("a handshake error", lambda: FOREIGN in c.log())
    assert c.probe("/readyz")[0] != 200


def test_truncated_file_does_not_remove_running_members(secure: SecureCluster) -> None:
    nodes = secure.bootstrap()
    ids = secure.settle()
    for node in nodes:
        file_of(node).write_text(secure.file.read_text().partition(member_line(nodes[-1]))[0])
    for node in nodes:
        secure.wait_for_warning(node, "secret_ignored")
        secure.write(node)

    secure.distribute()
    for node in nodes:
        secure.wait_for_no_warning(node, "secret_ignored")
    assert secure.settle() == ids
    secure.verify()


def test_status_names_invalid_member_line_and_uses_last_valid_list(secure: SecureCluster) -> None:
    a, b, _ = secure.bootstrap()
    text = secure.file.read_text()
    line = text.splitlines().index(member_line(b)) + 1
    problem = f"invalid cluster file {file_of(a)}: line {line}:"
    file_of(a).write_text(text.replace(member_line(b), f"b {b.host}"))
    (secure.home / "a.quorate").symlink_to(a.data)
    # A fallback to the client port must stay within this cluster. It fails there, because it has no credentials.
    wrapper = ["env", f"ETCDCTL_ENDPOINTS={endpoint(a)}"]

    def shows_all_members() -> bool:
        output = secure.run("status", "--output", "json", code=None, wrapper=wrapper)
        if output.code not in (0, 3):
            return False
        assert any(problem in note for note in output.json["notes"])
        return sorted(member["name"] for member in output.json["members"]) == ["a", "b", "c"]

    secure.wait("the status of all members", shows_all_members)
    assert problem in secure.refusal("recover", "--data-dir", a.data, "--dry-run")

    a.stop()
    assert problem in secure.run("status", "--data-dir", a.data, code=1).text


def test_backup_commands_suggest_cluster_file_as_key_file(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a", backup=True)
    secure.wait_for_backup(secure.write(a))
    a.stop()
    commands = (["list"], ["verify"], ["restore", "--file", "restored.db"], ["restore", "--data-dir", "restored"])

    elsewhere = secure.file.rename(secure.file.with_name("elsewhere.conf"))
    for command in commands:
        assert "--key-file cluster.conf" in secure.refusal("backup", *command, secure.backup_directory)

    # A cluster file in the current directory supplies the key.
    elsewhere.rename(secure.file)
    for command in commands:
        secure.run("backup", *command, secure.backup_directory)


@pytest.mark.parametrize("encoding", [pytest.param("utf-8-sig", marks=pytest.mark.quick), "utf-16"])
def test_crlf_and_byte_order_mark_are_accepted(secure: SecureCluster, encoding: str) -> None:
    (a,) = secure.prepare("a")
    files = [file_of(a), secure.admin / "credentials.conf"]
    for path in files:
        path.write_text(path.read_text(), encoding=encoding, newline="\r\n")
    secure.start(a)
    secure.verify()
    for path in files:
        secure.retry("ctl", "put", "key", "value", "--credentials", path)


@pytest.mark.quick
@pytest.mark.parametrize("flag", ["--members-file", "--config-file"])
def test_cluster_file_passed_to_wrong_flag_is_not_echoed(secure: SecureCluster, flag: str) -> None:
    (a,) = secure.prepare("a")
    error = secure.refusal("start", "--name", "a", "--data-dir", a.data, *a.listen_flags(), flag, secure.file)
    assert str(secure.file) in error
    secure.assert_clean_output()


@pytest.mark.quick
def test_flags_that_weaken_the_cluster_are_refused(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a")
    for flags in (["--listen-client-urls", a.client_url], ["--listen-peer-urls", a.peer_url]):
        assert flags[0] in secure.refusal(*secure.start_arguments(a), *flags)


@pytest.mark.quick
def test_cluster_file_inside_data_directory_is_refused(secure: SecureCluster) -> None:
    (a,) = secure.prepare("a")
    inside = shutil.copy(secure.file, a.data)
    assert "data directory" in secure.refusal("start", "--cluster-file", inside, "--data-dir", a.data)
