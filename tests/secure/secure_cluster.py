"""A cluster that `quorate init` creates, and the commands that its operator runs."""

import json
import re
import shutil
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path

from fake_clock import FakeClock
from launcher import (
    PEER_PORT,
    PROBE_PORT,
    TIMEOUT_SECONDS,
    Cluster,
    Json,
    Node,
    Unanswered,
    encode,
)
from operator_tools import Output, run_command
from writer import Writer

# OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the ssl module has no name.
IGNORE_DATES = 0x200000


class SecureCluster(Cluster):
    """The operator has the original cluster file, and each node has a copy. Nodes without one start from flags."""

    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__(binary, folder)
        # The working directory of the operator's commands.
        self.home = folder / "operator"
        self.home.mkdir(parents=True)
        self.file = self.home / "cluster.conf"
        self.admin = self.home / "admin"
        self.backup_directory = folder / "backup"
        self.writer = Writer(self)
        # If set, the members and the operator's commands use this clock.
        self.clock: FakeClock | None = None
        # Everything that the operator's commands have printed.
        self.transcript = ""
        self.secrets: set[str] = set()

    def close(self) -> None:
        # Killing the members first aborts any request that a writer thread is blocked on.
        super().close()
        self.writer.close()

    def variables(self) -> dict[str, str]:
        return {key: value for key, value in super().variables().items() if not key.lower().endswith("_proxy")}

    def command(self, *arguments: str | Path, binary: Path | None = None) -> list[str]:
        wrapper = self.clock.wrapper if self.clock else []
        return [*wrapper, str(binary or self.binary), *map(str, arguments)]

    def run(self, *arguments: str | Path, code: int | None = 0, wrapper: Sequence[str] = ()) -> Output:
        """Runs the binary on the operator's machine, and checks its exit code unless `code` is None."""
        command = [*wrapper, "env", f"--chdir={self.home}", *self.command(*arguments)]
        output = run_command(command, self.variables(), code=code)
        self.transcript += output.stdout + output.stderr
        self.collect_secrets()
        return output

    def retry(self, *arguments: str | Path, wrapper: Sequence[str] = ()) -> Output:
        """Repeats a command until it succeeds. On a busy machine, any one run can time out."""

        def attempt() -> Output:
            output = self.run(*arguments, code=None, wrapper=wrapper)
            assert "Usage:" not in output.stderr, output.stderr
            if output.code != 0:
                raise Unanswered(output.text)
            return output

        return self.wait(f"`quorate {' '.join(map(str, arguments))}` to succeed", attempt, every=0.3)

    def refusal(self, *arguments: str | Path) -> str:
        """The output of a command that must fail."""
        output = self.run(*arguments, code=None)
        assert output.code > 0, output.text
        assert "unexpected argument" not in output.text, output.text
        return output.text

    def init(self, *flags: str | Path) -> Output:
        """Creates the cluster file for the listed nodes."""
        return self.run("init", *map(member_line, self.listed), *flags)

    def prepare(self, names: str = "abc", *flags: str | Path, backup: bool = False) -> list[Node]:
        """Creates one machine per letter, and copies a new cluster file to each."""
        nodes = self.enlist(names)
        if backup:
            self.backup_directory.mkdir()
            flags += ("--backup-url", self.backup_directory)
        self.init(*flags)
        self.distribute()
        self.connect_as(self.admin)
        return list(nodes)

    def bootstrap(self, names: str = "abc", *flags: str | Path, backup: bool = False) -> list[Node]:
        nodes = self.prepare(names, *flags, backup=backup)
        self.start_all()
        self.settle()
        for node in nodes:
            self.wait(f"the marker of {node.name}", marker_of(node).exists)
        return nodes

    def distribute(self, *nodes: Node) -> None:
        """Copies the cluster file to these nodes, or to all. Like scp, it overwrites their files in place."""
        for node in nodes or self.listed:
            shutil.copy(self.file, file_of(node))

    def start_arguments(self, node: Node) -> list[str | Path]:
        member: list[str | Path] = ["--cluster-file", file_of(node), "--name", node.name, "--data-dir", node.data]
        return ["start", *member, "--listen-metrics-urls", f"http://{node.host}:{PROBE_PORT}", *node.flags]

    def start(self, node: Node) -> None:
        if file_of(node).exists():
            node.spawn([*node.wrapper, *self.command(*self.start_arguments(node), binary=node.binary)], self.variables())
        else:
            super().start(node)

    def restart(self, node: Node) -> None:
        node.stop()
        self.start(node)
        self.settle()

    def replace_machine(self, node: Node) -> None:
        """Kills the member and deletes all of its files except the log."""
        node.destroy()
        for path in node.folder.iterdir():
            if path.is_file() and path.name != "log":
                path.unlink()

    def issue(self, user: str, *flags: str, directory: str | None = None) -> Path:
        """Issues credentials, and returns their directory."""
        destination = ["--output-dir", directory] if directory else []
        self.retry("credentials", "issue", user, *flags, *destination)
        return self.home / (directory or user)

    def connect_as(self, credentials: Path) -> None:
        """Makes the writer and all other calls of the nodes use these credentials."""
        context = tls_context(credentials)
        if self.clock:
            # This process keeps the real time.
            context.verify_flags |= IGNORE_DATES
        for node in self.listed:
            node.tls = context

    def start_load(self) -> None:
        for node in self.listed:
            self.writer.follow(node)
        self.writer.progress()

    def verify(self) -> None:
        """Stops the load, and checks that all members vote, accept writes and have every acknowledged write."""
        self.settle()
        self.writer.close()
        for node in self.listed:
            self.write(node)
            self.writer.verify(node)

    def write(self, node: Node) -> int:
        """Writes a new key, which `verify` checks. Returns its revision."""
        key = f"small/key/{len(self.writer.acknowledged)}"
        self.wait(f"a write through {node.name}", lambda: self.writer.put(node, key, key.encode(), timeout=10))
        return self.writer.acknowledged[key].revision

    def wait_for_backup(self, revision: int) -> None:
        def is_restorable() -> bool:
            output = self.run("backup", "list", self.backup_directory, "--key-file", self.file, "--output", "json", code=None)
            spans = output.json["spans"] if output.stdout else []
            return any(span["last"]["revision"] >= revision for span in spans[-1:])

        self.wait(f"revision {revision} to be in the backup", is_restorable, every=0.4)

    def wait_for_warning(self, node: Node, cause: str) -> Json:
        return self.wait(f"{node.name} to report {cause}", lambda: warnings_of(node).get(cause))

    def wait_for_no_warning(self, node: Node, cause: str) -> None:
        self.wait(f"{node.name} to stop reporting {cause}", lambda: cause not in warnings_of(node))

    def wait_for_rejection(self, client: Node, reason: str) -> None:
        """Waits until a write fails with an error that matches the regular expression."""

        def attempt() -> bool:
            try:
                client.call("kv/put", put_request("app/rejected"))
            except Unanswered as error:
                if re.search(reason, str(error)):
                    return True
                raise
            return False

        self.wait(f"the error {reason!r}", attempt)

    def assert_no_bootstrap(self, node: Node) -> None:
        def refuses() -> bool:
            status, text = node.probe("/readyz")
            assert status != 200, f"{node.name} has bootstrapped an empty cluster"
            return "refusing to bootstrap an empty cluster" in text

        self.wait(f"{node.name} to refuse the bootstrap", refuses)

    def collect_secrets(self) -> None:
        """Remembers the cluster secret and the private keys, which later commands can replace."""
        for path in [*self.home.rglob("cluster.conf"), *self.home.rglob("client-key.pem")]:
            block = path.read_text(errors="replace").rpartition("-----BEGIN")[2]
            self.secrets.update(line[-24:] for line in block.split() if len(line) >= 40)

    def assert_no_secret(self, text: str, origin: str) -> None:
        assert not any(secret in text for secret in self.secrets), f"{origin} contains a secret"

    def assert_clean_output(self) -> None:
        outputs = {f"the log of {node.name}": node.whole_log() for node in self.nodes}
        outputs["the output of a command"] = self.transcript
        for origin, text in outputs.items():
            self.assert_no_secret(text, origin)
            assert "panicked" not in text, f"{origin} reports a panic"


def file_of(node: Node) -> Path:
    return node.folder / "cluster.conf"


def marker_of(node: Node) -> Path:
    """The file in which a member records, in the background, that it has joined and which secret it uses."""
    return node.folder / f"cluster.conf.{node.name}.state"


def member_line(node: Node) -> str:
    return f"{node.name}={node.host}:{PEER_PORT}"


def endpoint(node: Node) -> str:
    return f"https://{node.host}:{node.client_port}"


def put_request(key: str) -> Json:
    return {"key": encode(key), "value": encode("value")}


def warnings_of(node: Node) -> dict[str, Json]:
    """The member's security warnings by cause."""
    _, text = node.probe("/health?verbose")
    if '"verdict"' not in text:
        raise Unanswered(f"{node.name} has no health status: {text}")
    return {warning["cause"]: warning for warning in json.loads(text)["verdict"].get("warnings", [])}


def tls_context(credentials: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=credentials / "ca.pem")
    # This is the default from Python 3.13 on.
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(credentials / "client.pem", credentials / "client-key.pem")
    return context


def client_of(node: Node, credentials: Path | None) -> Node:
    """Calls the same member with other credentials, or in plaintext."""
    return Node(node.name, node.host, node.folder, tls=tls_context(credentials) if credentials else None)


def unverified_connection(node: Node, port: int, credentials: Path | None) -> ssl.SSLSocket:
    """Accepts any server certificate, so that only the member can make the handshake fail."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if credentials:
        context.load_cert_chain(credentials / "client.pem", credentials / "client-key.pem")
    return context.wrap_socket(socket.create_connection((node.host, port), TIMEOUT_SECONDS))


def rejects_certificate(node: Node, port: int, credentials: Path | None) -> bool:
    """Whether the member sends a TLS alert about the client's certificate."""
    try:
        with unverified_connection(node, port, credentials) as connection:
            # In TLS 1.3, the alert arrives after the client has completed its part of the handshake.
            connection.settimeout(10)
            connection.recv(1)
    except OSError as error:
        return bool(re.search("alert.*(certificate|unknown ca)", str(error)))
    return False


def assert_certificate_rejected(cluster: Cluster, node: Node, port: int, credentials: Path | None) -> None:
    cluster.wait(f"port {port} of {node.name} to reject {credentials}", lambda: rejects_certificate(node, port, credentials))
