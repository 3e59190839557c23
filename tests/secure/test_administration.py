"""The cluster file and credentials survive ordinary administration."""

import base64
import errno
import gzip
import os
import re
import shutil
import socket
import struct

import pytest
from launcher import CLIENT_PORT
from secure_cluster import file_of, marker_of, tls_context


def edit(path, old, new):
    assert old in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(old, new))


@pytest.mark.quick
def test_hand_edited_file_starts_and_rotates(secure):
    (a,) = secure.prepare("a")
    edit(secure.file, b"= 24h", b"= 7d # Z\xfcrich")
    edit(secure.file, b"client-hosts =", b'client-hosts = "lb.test",\n  "*.db.test"')
    edit(secure.file, b"[members]", b"[members]\n;d=127.0.0.5")
    secure.distribute()
    secure.start(a)
    secure.settle()
    with socket.create_connection((a.host, CLIENT_PORT)) as connection:
        tls_context(secure.admin).wrap_socket(connection, server_hostname="x.db.test").close()
    secure.retry("secret", "rotate")
    assert b"= 7d # Z\xfcrich\n" in secure.file.read_bytes()


def reports_cannot_restart(node):
    lines = node.probe("/metrics")[1].splitlines()
    return any('cause="cannot_restart"' in line and line.endswith(" 1") for line in lines)


MISTAKES = {
    "unknown setting": lambda node: edit(file_of(node), b"client-hosts =", b"client-host = lb.test"),
    "mode 0644": lambda node: file_of(node).chmod(0o644),
    "No such file": lambda node: file_of(node).unlink(),
    "a duration": lambda node: edit(file_of(node), b"= 24h", b"= soon"),
    "inside the data directory": lambda node: edit(file_of(node), b"backup-url =", f"backup-url = {node.data}/b".encode()),
}


@pytest.mark.parametrize("names", ["a", "abc"])
def test_status_and_metrics_report_a_file_that_would_fail_at_restart(secure, names):
    node = secure.bootstrap(names)[-1]
    status = ["status", "--credentials", "admin"]
    for words, mistake in MISTAKES.items():
        mistake(node)
        assert words in secure.refusal(*secure.start_arguments(node))
        secure.wait("the finding", lambda: reports_cannot_restart(node))

        def is_named(words=words):
            output = secure.run(*status, code=None)
            return output.code != 0 and words in output.text

        secure.wait(f"status to report {words}", is_named)
        secure.write(node)
        secure.distribute(node)
        secure.wait("the finding to clear", lambda: not reports_cannot_restart(node))
    secure.retry(*status)


@pytest.mark.parametrize(
    ("file", "mistake"),
    [
        ("members", lambda text: text + "[typo\n"),
        ("config.yml", lambda text: text + "[typo\n"),
        ("config.yml", lambda text: re.sub(r"(listen-client-urls: http://)[0-9.]+", r"\g<1>192.0.2.1", text)),
        ("config.yml", lambda text: text.replace("client-urls: http:", "client-urls: https:") + "cert-file: no.pem\nkey-file: no.key\n"),
    ],
    ids=["members", "syntax", "address", "tls-path"],
)
def test_member_without_cluster_file_reports_that_it_could_not_restart(secure, file, mistake):
    (a,) = secure.enlist("a")
    flags = ["--name", "a", "--data-dir", a.data, "--members-file", a.folder / "members", *a.listen_flags()]
    config = a.folder / "config.yml"
    config.write_text("".join(f"{flag[2:]}: {value}\n" for flag, value in zip(flags[::2], flags[1::2], strict=True)))
    a.spawn(secure.command("start", "--config-file", config), secure.variables())
    secure.settle()
    text = (a.folder / file).read_text()
    (a.folder / file).write_text(mistake(text))
    secure.wait("the finding", lambda: reports_cannot_restart(a))
    (a.folder / file).write_text(text)
    secure.wait("the finding to clear", lambda: not reports_cannot_restart(a))


@pytest.mark.parametrize("writable", ["parent", "data"])
def test_read_only_mount_bootstraps_once(secure, mount_namespace, writable):
    (a,) = secure.prepare("a")
    a.data.rmdir()
    volume = a.folder / "volume"
    volume.mkdir()
    data = volume / "data" if writable == "parent" else volume
    a.flags += ["--data-dir", str(data)]
    script = 'mount --bind "$1" "$1" && mount --rbind "$0" "$0" && mount -o remount,bind,ro "$0" && shift && exec "$@"'
    a.wrapper = [*mount_namespace, "sh", "-c", script, str(a.folder), str(volume)]
    secure.start(a)
    secure.write(a)
    secure.wait("the marker", lambda: list(volume.glob("*.state")))
    assert not marker_of(a).exists()
    secure.restart(a)
    secure.verify()
    assert ("set --initial-cluster-state existing" in a.log()) == (writable == "data")

    if writable == "parent":
        a.stop()
        shutil.rmtree(data)
        secure.start(a)
        secure.assert_no_bootstrap(a)


def test_member_named_backup_does_not_capture_keep_backup(secure):
    (node,) = secure.bootstrap(["backup"], backup=True)
    secure.wait_for_backup(secure.write(node))
    node.stop()
    for name, kind in [("backup", "backup"), ("member:backup", "member")]:
        output = secure.run("recover", "--data-dir", node.data, "--keep", name, "--dry-run", "-w", "json", code=None)
        assert (output.json["plan"]["source"] or {"kind": "member"})["kind"] == kind, output.text


@pytest.mark.quick
@pytest.mark.parametrize("location", ["a.quorate/backup", "link/backup", "admin/../a.quorate/backup"])
def test_backup_inside_default_data_directory_is_refused(secure, location):
    (a,) = secure.prepare("a", "--backup-url", location)
    (secure.home / "a.quorate").mkdir()
    (secure.home / "link").symlink_to("a.quorate")
    for flags in (["--cluster-file", secure.file], ["--backup-url", location, *a.listen_flags()]):
        assert "is inside the data directory a.quorate" in secure.refusal("start", "--name", "a", *flags)


def test_member_that_waits_without_data_is_able_to_restart(secure):
    a, _, _ = secure.prepare("abc")
    a.flags = ["--initial-cluster-state", "existing"]
    secure.start(a)
    secure.wait("the member to start", lambda: "waiting to join" in a.log())
    file_of(a).chmod(0o644)
    secure.wait("the problem", lambda: "will not be able to restart" in a.log())
    file_of(a).chmod(0o600)
    secure.wait("the problem to end", lambda: "is able to restart again" in a.log())


def test_member_with_an_existing_backup_inside_its_data_directory_still_starts(secure):
    (a,) = secure.bootstrap("a", backup=True)
    secure.wait_for_backup(secure.write(a))
    a.stop()
    secure.backup_directory.rename(a.data / "backup")
    secure.backup_directory.symlink_to(a.data / "backup")
    secure.start(a)
    secure.verify()
    assert "is inside the data directory" in a.log()


@pytest.mark.quick
def test_renewal_keeps_file_modes(secure):
    secure.bootstrap("a")
    modes = {"ca.pem": 0o644, "client.pem": 0o644, "client-key.pem": 0o640, "credentials.conf": 0o600}
    for name, mode in modes.items():
        (secure.admin / name).chmod(mode)
    secure.issue("root", directory="admin")
    assert {name: (secure.admin / name).stat().st_mode & 0o777 for name in modes} == modes


def test_renewal_keeps_access_control_lists(secure):
    secure.bootstrap("a")
    key = secure.admin / "client-key.pem"
    # The kernel's encoding of `setfacl --modify user:1234:r` on a file with mode 0600.
    entries = [(0x01, 6, -1), (0x02, 4, 1234), (0x04, 0, -1), (0x10, 4, -1), (0x20, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    try:
        os.setxattr(key, "system.posix_acl_access", acl)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        pytest.skip("the file system has no access control lists")
    secure.issue("root", directory="admin")
    assert os.getxattr(key, "system.posix_acl_access") == acl


ENCODINGS = {
    "plain": bytes,
    "base64": base64.b64encode,
    "wrapped": base64.encodebytes,
    "compressed": lambda data: base64.b64encode(gzip.compress(data)),
}


@pytest.mark.parametrize("encoding", [pytest.param("base64", marks=pytest.mark.quick), "plain", "wrapped", "compressed"])
@pytest.mark.parametrize("file", ["cluster.conf", "admin/credentials.conf"])
def test_contents_in_place_of_a_path_are_never_printed(secure, file, encoding):
    secure.prepare("a")
    contents = ENCODINGS[encoding]((secure.home / file).read_bytes()).decode()
    words = [word for word in contents.split() if len(word) >= 60]
    secure.secrets.update(word[start : start + 24] for word in words for start in range(0, len(word) - 24, 24))

    names = ["QUORATE_CREDENTIALS", "QUORATE_CLUSTER_FILE", "QUORATE_BACKUP_KEY_FILE", "ETCDCTL_KEY", "ETCD_KEY_FILE"]
    environment = ["env", *(f"{name}={contents}" for name in names)]
    for command in ("status", "start", "ctl get key", "member list", "credentials list", "secret rotate", "backup list ."):
        secure.run(*command.split(), "--help", wrapper=environment)
        secure.run("help", *command.split()[:1], wrapper=environment)
        assert "instead of its contents" in secure.run(*command.split(), code=2, wrapper=environment).text
    for command in ("", "install", "init", "snapshot status", "start --config-file", "recover -w json --key-file"):
        assert secure.run(*command.split(), contents, code=None).code != 0
    secure.assert_clean_output()


@pytest.mark.quick
def test_backup_key_in_place_of_a_path_is_never_printed(secure):
    key = os.urandom(32).hex()
    for command in ("backup list . --key-file", "recover --data-dir . --key-file"):
        assert key not in secure.refusal(*command.split(), key)
    assert key not in secure.run("start", "--help", wrapper=["env", f"QUORATE_BACKUP_KEY_FILE={key}"]).text


@pytest.mark.quick
def test_certificate_can_be_stored_as_a_value(secure):
    secure.bootstrap("a")
    value = "-----BEGIN CERTIFICATE-----\nY2VydA==\n-----END CERTIFICATE-----"
    secure.retry("ctl", "--credentials", "admin", "put", "ca", "--", value)
    assert value in secure.retry("ctl", "--credentials", "admin", "get", "ca").stdout


def test_renamed_member_does_not_bootstrap_in_its_new_directory(secure):
    (a,) = secure.bootstrap("a")
    secure.write(a)
    a.stop()
    edit(file_of(a), b"\na=", b"\nrenamed=")
    a.name = "renamed"
    previous = a.data.rename(a.folder / "previous")
    secure.start(a)
    secure.assert_no_bootstrap(a)
    assert "cluster.conf.a.state exists; if it was renamed" in a.log()

    a.destroy()
    previous.rename(a.data)
    secure.start(a)
    secure.writer.verify(a)


def test_renewal_keeps_the_endpoint_of_a_load_balancer(secure):
    (a,) = secure.bootstrap("a", "--client-host", "lb.test")
    file = secure.issue("app") / "credentials.conf"
    for host, expected in [("former.test", a.host), ("lb.test", "lb.test")]:
        edit(file, a.host.encode(), host.encode())
        secure.issue("app")
        assert f"endpoints = https://{expected}:" in file.read_text()
