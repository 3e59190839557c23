"""The commands on a member's machine: as root, on a full disk, with self-signed certificates, and on a terminal."""

import json
import os
import pty
import select
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from deployment import ROOT_PASSWORD, Deployment
from launcher import PEER_PORT, TIMEOUT_SECONDS, Node
from operator_tools import Output

SERVICE_USER = 4321


@pytest.fixture
def service(deployment: Deployment, workdir: Path) -> Node:
    """A single member with a continuous backup, which runs as another user than the commands."""
    if os.geteuid() != 0 or not shutil.which("setpriv"):
        pytest.skip("needs root and setpriv")
    deployment.configure_backup()
    [node] = deployment.enlist("a")
    for path in (workdir, *workdir.rglob("*")):
        os.chown(path, SERVICE_USER, SERVICE_USER)
    node.wrapper = ["setpriv", f"--reuid={SERVICE_USER}", f"--regid={SERVICE_USER}", "--clear-groups"]
    deployment.start(node)
    deployment.settle()
    deployment.enable_authentication(node)
    deployment.wait_for_backup(deployment.write(node))
    return node


@pytest.fixture
def private(service: Node) -> Path:
    """A directory that only root's user and group can access."""
    directory = service.folder / "private"
    directory.mkdir(mode=0o750)
    return directory


@pytest.mark.parametrize("flag", ["peer-key-file", "backup-key-file", "backup-url"])
def test_settings_cannot_name_files_of_root(deployment: Deployment, service: Node, private: Path, flag: str) -> None:
    service.stop()
    file = service.data / "SETTINGS"
    settings = json.loads(file.read_text())
    settings[flag] = str(Path(settings[flag]).rename(private / "moved"))
    file.write_text(json.dumps(settings))
    assert "permission" in deployment.recover(service, "--keep", "backup", "--yes", code=1).text.lower()
    assert not (service.data / "set-aside").exists()


@pytest.mark.parametrize("source", ["file", "stdin", "directory", "backup", "key"])
def test_command_line_can_name_files_of_root(deployment: Deployment, service: Node, private: Path, source: str) -> None:
    bundle = private / "bundle.json"
    deployment.wait_for_output("Saved", "status", "--data-dir", service.data, "--bundle", bundle)
    assert bundle.stat().st_uid == 0

    file = private / "snapshot.db"
    deployment.run("snapshot", "save", file, *deployment.client_flags(service))
    service.stop()
    with_key = ["--keep", "backup", "--key-file", shutil.copy(deployment.backup_key, private)]
    flags = {
        "file": ["--keep", file],
        "stdin": ["--keep", "-"],
        "directory": ["--keep", shutil.copytree(service.data, private / "copy")],
        "backup": [*with_key, "--source", shutil.copytree(deployment.backup_directory, private / "backup")],
        "key": with_key,
    }
    deployment.expect_new_cluster()
    result = deployment.recover(service, *flags[source], "--yes", "-w", "json", stdin=file.read_bytes()).json
    assert {found["revision"] for found in result["sources"]} == {6}
    assert {path.stat().st_uid for path in service.data.rglob("*")} == {SERVICE_USER}
    deployment.start(service)
    deployment.verify()


def test_missing_capability_is_explained(deployment: Deployment, service: Node, private: Path) -> None:
    key = shutil.copy(deployment.backup_key, private)
    wrapper = ["setpriv", "--bounding-set=-dac_read_search", "--inh-caps=-all"]
    refusal = deployment.run("recover", "--data-dir", service.data, "--key-file", key, code=1, wrapper=wrapper)
    assert "DAC_READ_SEARCH" in refusal.text


def test_volume_may_report_another_owner(deployment: Deployment, service: Node) -> None:
    file = service.data / "SETTINGS"
    os.chown(file, SERVICE_USER + 1, SERVICE_USER)
    file.chmod(0o660)
    deployment.wait_for_output("Nothing was changed", "recover", "--data-dir", service.data, wrapper=service.wrapper)


def test_survey_creates_no_self_signed_certificate(deployment: Deployment) -> None:
    a, _, c = deployment.enlist("abc")
    for node in deployment.listed:
        node.flags = ["--peer-auto-tls", "--listen-peer-urls", f"https://{node.host}:{PEER_PORT}"]
        node.tls = None
    deployment.start_all()
    deployment.settle()
    c.stop()
    deployment.write(a)
    [certificate] = c.data.rglob("peer-cert.pem")
    shutil.rmtree(certificate.parent)

    before = set(c.data.rglob("*"))
    deployment.wait_for_output("the cluster accepts writes", "status", "--data-dir", c.data)
    deployment.recover(c, "--replace", "c", code=4)
    assert set(c.data.rglob("*")) == before

    deployment.recover(c, "--replace", "c", "--yes")
    deployment.start(c)
    deployment.verify()


@pytest.fixture
def inside(mount_namespace: list[str]) -> Iterator[list[str]]:
    """A command prefix with which several processes share private mounts."""
    holder = [*mount_namespace, "sh", "-c", "echo && exec cat"]
    with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield ["nsenter", f"--target={process.pid}", "--user", "--mount", "--preserve-credentials"]
        process.kill()


def test_full_disk_is_diagnosed_and_stops_no_member(deployment: Deployment, inside: list[str]) -> None:
    a, b, c = deployment.enlist("abc")
    subprocess.run([*inside, "mount", "-t", "tmpfs", "-o", "size=256m,mode=700", "quorate", a.data], check=True)
    a.wrapper = inside
    deployment.start_all()
    deployment.settle()
    deployment.enable_authentication(a)
    deployment.write(a)
    filler = a.data / "filler"
    subprocess.run([*inside, "dd", "if=/dev/zero", f"of={filler}", "bs=1M", "count=256"], capture_output=True, check=False)

    def recover(*flags: str, code: int) -> Output:
        return deployment.run("recover", "--data-dir", a.data, *flags, "--yes", code=code, wrapper=inside)

    print(deployment.wait_for_output("Delete unrelated files", "status", "--data-dir", a.data, wrapper=inside).stdout)
    assert "No space left" in recover("--replace", "b", code=1).text

    b.destroy()
    c.destroy()
    print(deployment.wait_for_output("of free disk space", "status", "--data-dir", a.data, wrapper=inside).stdout)
    assert "of free disk space" in recover(code=1).text
    assert not any("has started a recovery" in node.log() for node in deployment.listed)

    subprocess.run([*inside, "rm", filler], check=True)
    deployment.expect_new_cluster()
    recover(code=0)
    deployment.start(b)
    deployment.start(c)
    deployment.verify()


def test_prompts_on_a_terminal(deployment: Deployment) -> None:
    [a] = deployment.bootstrap("a")
    login = on_terminal(deployment, ["status", *deployment.client_flags(a)[:-1], "root"], {"Password: ": f"{ROOT_PASSWORD}\n"})
    assert ROOT_PASSWORD not in login.text
    assert "authentication failed" not in login.text

    file = deployment.folder / "snapshot.db"
    deployment.run("snapshot", "save", file, *deployment.client_flags(a))
    keep = ["recover", "--data-dir", str(a.data), "--keep"]
    # The last two are Ctrl-C and Ctrl-D.
    for answer in ("no\n", "\x03", "\x04"):
        assert on_terminal(deployment, [*keep, str(file)], {"[y/N]": answer}).code == 4
    assert "is a terminal" in on_terminal(deployment, [*keep, "-"], {}).text
    assert not (a.data / "set-aside").exists()

    for repetition, code in (("mistyped secret\n", 1), ("new secret\n", 0)):
        answers = {"Password of root: ": "new secret\n", "confirmation: ": repetition}
        output = on_terminal(deployment, ["reset-root-password", "--data-dir", str(a.data)], answers)
        assert output.code == code, output.text
        assert "secret" not in output.text
    deployment.call(a, "auth/authenticate", {"name": "root", "password": "new secret"})


def on_terminal(deployment: Deployment, arguments: list[str], answers: dict[str, str]) -> Output:
    """Runs the binary on a new terminal, and types each answer as soon as its prompt appears."""
    controller, terminal = pty.openpty()
    command = ["setsid", "--ctty", "env", "--default-signal=INT", deployment.binary, *arguments]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    pending = list(answers.items())
    screen = ""
    with open(controller, "r+b", buffering=0) as device, subprocess.Popen(command, env=deployment.variables(), **streams) as process:
        os.close(terminal)
        try:
            while select.select([device], [], [], TIMEOUT_SECONDS)[0]:
                screen += device.read(4096).decode()
                if pending and pending[0][0] in screen:
                    device.write(pending.pop(0)[1].encode())
        except OSError:
            # Reading fails once the process has closed the terminal.
            process.wait(TIMEOUT_SECONDS)
        finally:
            process.kill()
    assert not pending, screen
    return Output(process.returncode, screen, "")
