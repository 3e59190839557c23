"""Configures, starts and administers the members of any layout, as the manual describes."""

import re
import secrets
import shutil
import signal
import ssl
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from launcher import PEER_PORT, Cluster, Failure, Node, Unanswered, interrupted
from layouts import Layout
from machine_network import Network
from operator_tools import Output, create_authority, issue_certificate, run_command

ROOT_PASSWORD = "root-password-of-the-test"
EXISTING = "--initial-cluster-state=existing"
# A member saves space below 256 MiB, and still accepts writes with this much.
SMALL_DISK_MIB = 250


@dataclass(frozen=True)
class Programs:
    """The binaries. `previous` and `application` are needed only by some layouts."""

    quorate: Path
    previous: Path | None
    application: Path
    etcd: Path


class Installation(Cluster):
    """The operator's home directory has the original of the cluster file or members file."""

    def __init__(self, layout: Layout, programs: Programs, network: Network, folder: Path) -> None:
        super().__init__(programs.quorate if layout.is_server else programs.application, folder)
        self.layout = layout
        self.programs = programs
        self.machines = network
        self.home = folder / "operator"
        self.admin = self.home / "admin"
        self.backup = folder / "backup"
        self.file_name = "cluster.conf" if layout.has_cluster_file else "members"
        self.file = self.home / self.file_name
        self.key_file = self.file if layout.has_cluster_file else self.home / "backup.key"
        # Every version of the file that the members have had.
        self.versions: list[str] = []
        # What the operator has done, for the report of a failure.
        self.transcript: list[str] = []
        self.home.mkdir()
        if layout.has("own-ca"):
            self.create_authority()
        if layout.has("backup"):
            self.backup.mkdir()
            write_private(self.home / "backup.key", f"{secrets.token_hex(32)}\n")

    def create_authority(self) -> None:
        self.admin.mkdir()
        create_authority(self.admin / "ca")
        # Without a common name, the certificate leaves the choice of the user to the password.
        issue_certificate(self.admin / "client", self.admin / "ca", subject="/O=client")
        (self.admin / "client.key").rename(self.admin / "client-key.pem")

    def add(self, name: str) -> Node:
        node = Node(name, "", self.folder / f"{len(self.nodes) + 1}-{name}")
        node.folder.mkdir()
        (node.folder / "log").touch()
        self.nodes.append(node)
        if self.layout.has("own-ca"):
            for prefix in ("--", "--peer-"):
                node.flags += [f"{prefix}cert-file", str(node.folder / "member.pem")]
                node.flags += [f"{prefix}key-file", str(node.folder / "member.key")]
                node.flags += [f"{prefix}trusted-ca-file", str(self.admin / "ca.pem"), f"{prefix}client-cert-auth"]
        if self.layout.is_server and not self.layout.issues_certificates:
            node.flags.append("--bcrypt-cost=4")
            node.root_password = ROOT_PASSWORD
        self.move(node)
        return node

    def move(self, node: Node) -> None:
        """Gives the member a new address, which takes effect at its next start."""
        self.machines.connect(node)
        if self.layout.has("own-ca"):
            self.renew_certificate(node)

    def renew_certificate(self, node: Node) -> None:
        issue_certificate(node.folder / "member", self.admin / "ca", [node.host], subject="/O=member")

    def init(self) -> None:
        """Creates the original file."""
        if not self.layout.has_cluster_file:
            self.file.write_text("")
            return
        flags: list[str | Path] = ["--backup-url", self.backup] if self.layout.has("backup") else []
        if self.layout.is_server and not self.layout.issues_certificates:
            mode = "mutual" if self.layout.has("own-ca") else "off"
            flags += ["--client-tls", mode, "--peer-tls", mode]
        self.run("init", *map(member_line, self.listed), *flags)

    def distribute(self, *others: Node) -> None:
        """Updates the original file, and copies it to all members and to the other nodes."""
        self.update_file()
        for node in [*self.listed, *others]:
            self.copy_file(node)

    def copy_file(self, node: Node) -> None:
        write_private(node.folder / self.file_name, self.file.read_text())

    def update_file(self) -> None:
        """Writes the member list to the original file."""
        members = "".join(f"{member_line(node)}\n" for node in self.listed)
        rest = re.sub(r"^\w+=[\d.]+:\d+.*\n", "", self.file.read_text(), flags=re.MULTILINE)
        text = rest.replace("[members]\n", f"[members]\n{members}") if self.layout.has_cluster_file else members
        write_private(self.file, text)
        if text not in self.versions:
            self.versions.append(text)
        self.load_client_certificate()

    def load_client_certificate(self) -> None:
        if self.admin.exists():
            context = ssl.create_default_context(cafile=self.admin / "ca.pem")
            context.load_cert_chain(self.admin / "client.pem", self.admin / "client-key.pem")
            for node in self.listed:
                node.tls = context

    def start(self, node: Node) -> None:
        command = [str(node.binary or self.binary), "start", *self.selection(node), *self.settings(node), *node.flags]
        node.spawn([*node.wrapper, *command], self.variables(), cwd=node.folder)

    def restart(self, node: Node) -> None:
        node.stop()
        self.start(node)

    @contextmanager
    def small_disk(self, node: Node) -> Iterator[None]:
        """Restarts the member on a private volume with little free space, and afterward stops it."""
        node.stop()
        original = node.data.rename(node.folder / "original")
        node.data.mkdir()
        script = f'mount -t tmpfs -o size={SMALL_DISK_MIB}m quorate "$1" && cp -a "$0/." "$1" && echo && exec cat'
        command = ["unshare", "--mount", "sh", "-c", script, str(original), str(node.data)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout
            assert holder.stdout.readline(), "the volume was not mounted"
            wrapper = node.wrapper
            node.wrapper = [*wrapper, "nsenter", f"--target={holder.pid}", "--mount"]
            self.start(node)
            yield
            node.stop()
            node.wrapper = wrapper
            shutil.rmtree(original)
            shutil.copytree(f"/proc/{holder.pid}/root{node.data}", node.data, dirs_exist_ok=True)

    def start_stopped(self) -> None:
        for node in self.listed:
            if is_running(node):
                continue
            # A member that the test has killed has no process any more.
            if node.process and node.process.returncode < 0:
                raise Failure(f"a member crashed: {node.name} ended with signal {-node.process.returncode}")
            self.start(node)

    def selection(self, node: Node) -> list[str]:
        return ["--name", node.name, "--data-dir", str(node.data)]

    def settings(self, node: Node) -> list[str]:
        layout = self.layout
        if not layout.is_server:
            return []
        flags = [] if layout.issues_certificates else node.listen_flags()
        if layout.has_cluster_file:
            return [*flags, "--cluster-file", str(node.folder / self.file_name)]
        if layout.has("backup"):
            flags += ["--backup-url", str(self.backup), "--backup-key-file", str(self.key_file)]
        self.is_managed = layout.is_managed
        return [*flags, *self.member_flags(node)]

    def url(self, node: Node) -> str:
        return f"{'https' if self.admin.exists() else 'http'}://{node.host}:{node.client_port}"

    def connection_flags(self, nodes: Iterable[Node], certificates: Path | None = None) -> list[str]:
        """The flags with which `quorate ctl` and etcdctl connect, by default with the administrator's certificate."""
        flags = ["--endpoints", ",".join(self.url(node) for node in nodes)]
        directory = certificates or self.admin
        if directory.exists():
            files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client-key.pem"}
            flags += [f"--{flag}={directory / name}" for flag, name in files.items()]
        return flags

    def admin_flags(self, *nodes: Node) -> list[str]:
        login = [] if self.layout.issues_certificates else [f"--user=root:{ROOT_PASSWORD}"]
        return [*self.connection_flags(nodes or self.serving()), *login]

    def serving(self) -> list[Node]:
        """The running members that store data."""
        return [node for node in self.listed if is_running(node) and not node.is_witness]

    def run(self, *arguments: str | Path, code: int | None = 0) -> Output:
        """Runs a command on the operator's machine."""
        command = ["env", f"--chdir={self.home}", str(self.binary), *map(str, arguments)]
        return run_command(command, self.variables(), code=code)

    def administer(self, *arguments: str | Path, done: str | None = None) -> Output:
        """Repeats a command until it succeeds, or its error matches `done`, which shows that an earlier attempt has."""
        command = re.sub(r" --endpoints .*", "", " ".join(map(str, arguments)))
        self.transcript.append(f"quorate {command}")

        def attempt() -> Output:
            output = self.run(*arguments, code=None)
            assert "Usage:" not in output.stderr, output.stderr
            if output.code != 0 and not (done and re.search(done, output.text)):
                raise Unanswered(output.text)
            return output

        return self.wait(f"`{command}` to succeed", attempt, every=1)

    def local_command(self, node: Node, *arguments: str | Path) -> list[str]:
        """A command that acts on the member from its own machine."""
        selection = ["--data-dir", str(node.data)] if self.layout.is_server else self.selection(node)
        return [*node.wrapper, "env", f"--chdir={node.folder}", str(self.binary), *map(str, arguments), *selection]

    def run_on(self, node: Node, *arguments: str | Path) -> Output:
        return run_command(self.local_command(node, *arguments), self.variables(), code=None)

    def check(self) -> None:
        """A member may exit, for example to refuse its data directory."""
        if interrupted.is_set():
            raise Failure("the run was interrupted")
        if self.violations:
            raise Failure(self.violations[0])


def is_running(node: Node) -> bool:
    return node.process is not None and node.process.poll() is None


def member_line(node: Node) -> str:
    return f"{node.name}={node.host}:{PEER_PORT}{' witness' * node.is_witness}{' standby' * node.is_standby}"


def write_private(path: Path, text: str) -> None:
    draft = path.with_suffix(".new")
    draft.touch(mode=0o600)
    draft.write_text(text)
    draft.replace(path)


def copy_data(node: Node) -> None:
    """Takes a snapshot of the member's volume."""
    node.freeze()
    shutil.rmtree(node.folder / "copy", ignore_errors=True)
    shutil.copytree(node.data, node.folder / "copy")
    node.send(signal.SIGCONT)


def roll_back_data(node: Node) -> None:
    node.kill()
    shutil.rmtree(node.data)
    (node.folder / "copy").rename(node.data)
