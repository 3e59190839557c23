"""Runs the processes of one cluster in a folder, and calls them through the JSON gateway.

Each cluster claims loopback addresses of its own, so tests can run side by side. Scripts in Python import this module,
and all others call command.py.
"""

import base64
import errno
import http.client
import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")

# The ports are below those that Linux gives to outgoing connections.
CLIENT_PORT, PEER_PORT, PROBE_PORT, RELAY_PORT, CLAIM_PORT = range(26379, 26384)
TIMEOUT_SECONDS = 180
LOG_LINES = 25
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP

# Set when the run must end early. Every wait then fails, so that each trial removes its processes and files.
interrupted = threading.Event()


class Failure(Exception):
    """The cluster has broken a promise."""


class Skipped(Exception):
    """This machine cannot run the trial."""


class Unanswered(Exception):
    """A call has failed. That is allowed while members are down."""


def encode(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def claim_network() -> tuple[str, socket.socket]:
    """The first three numbers of loopback addresses that no other trial uses while the socket is open."""
    while True:
        network = f"127.{random.SystemRandom().randrange(100, 250)}.{random.SystemRandom().randrange(256)}"
        try:
            return network, socket.create_server((f"{network}.1", CLAIM_PORT))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise


@contextmanager
def temporary_folder(purpose: str) -> Iterator[Path]:
    """A folder for the main thread. A signal then ends the script through all its `with` blocks."""

    def leave(*_: object) -> None:
        # A second signal must not cut the cleanup short.
        if not interrupted.is_set():
            interrupted.set()
            sys.exit("the run was interrupted")

    for stop in STOP_SIGNALS:
        signal.signal(stop, leave)
    with tempfile.TemporaryDirectory(prefix=f"quorate-{purpose}-") as folder:
        yield Path(folder)


@dataclass(eq=False)
class Node:
    """A machine with its own address and data directory. Two nodes can have the same name."""

    name: str
    host: str
    folder: Path
    # These flags override the launcher's own. `--cert-file` and `--peer-cert-file` turn its URLs into https.
    flags: list[str] = field(default_factory=list)
    is_witness: bool = False
    # Whether the members file has the keyword `standby` for it.
    is_standby: bool = False
    # The words before the command that starts it.
    wrapper: list[str] = field(default_factory=list)
    process: subprocess.Popen[bytes] | None = None
    # Where the output of the latest process begins in the log.
    log_start: int = 0
    # If set, requests to the client port use TLS.
    tls: ssl.SSLContext | None = None
    # If set, `call` logs in as root whenever it has no valid token.
    root_password: str | None = None
    token: str | None = None
    client_port: int = CLIENT_PORT
    # If set, the node runs this binary instead of the cluster's.
    binary: Path | None = None

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def client_url(self) -> str:
        return f"{self.scheme('--cert-file')}://{self.host}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{self.scheme('--peer-cert-file')}://{self.host}:{PEER_PORT}"

    def scheme(self, certificate_flag: str) -> str:
        return "https" if certificate_flag in self.flags else "http"

    def restore_flags(self) -> list[str]:
        """The flags with which a restore makes this node's data directory."""
        return ["--name", self.name, "--data-dir", str(self.data), "--initial-advertise-peer-urls", self.peer_url]

    def listen_flags(self) -> list[str]:
        return [
            *("--listen-peer-urls", self.peer_url, "--listen-client-urls", self.client_url),
            *("--listen-metrics-urls", f"http://{self.host}:{PROBE_PORT}"),
        ]

    def spawn(self, command: list[str], environment: dict[str, str], cwd: Path | None = None) -> None:
        """Runs exactly this command as the node's process."""
        with (self.folder / "log").open("ab") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(command, env=environment, cwd=cwd, stdout=log, stderr=log)

    def write_file(self, text: str) -> None:
        """Gives this node alone a list of members."""
        draft = self.folder / "members.new"
        draft.write_text(text)
        draft.replace(self.folder / "members")

    def log(self) -> str:
        """The output of the latest process."""
        return (self.folder / "log").read_bytes()[self.log_start :].decode(errors="replace")

    def whole_log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def connect(self, port: int, timeout: float) -> http.client.HTTPConnection:
        host = self.host.strip("[]")
        if self.tls and port == self.client_port:
            return http.client.HTTPSConnection(host, port, timeout=timeout, context=self.tls)
        return http.client.HTTPConnection(host, port, timeout=timeout)

    @contextmanager
    def connection(self, port: int, timeout: float) -> Iterator[http.client.HTTPConnection]:
        """The connection for one request."""
        with closing(self.connect(port, timeout)) as connection:
            yield connection

    def request(self, port: int, path: str, body: Json | None, timeout: float) -> tuple[int, bytes]:
        try:
            with self.connection(port, timeout) as connection:
                if body is None:
                    connection.request("GET", path)
                else:
                    headers = {"Authorization": token} if (token := self.token) else {}
                    connection.request("POST", path, json.dumps(body).encode(), headers)
                response = connection.getresponse()
                return response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Unanswered(f"{self.name} does not answer {path}: {error}") from error

    def call(self, method: str, body: Json, timeout: float = 60) -> Json:
        status, text = self.request(self.client_port, f"/v3/{method}", body, timeout)
        # With client certificates, etcd answers 403 to a request without a token.
        needs_login = status in (401, 403) or b"user name is empty" in text or b"revision of auth store is old" in text
        if needs_login and self.root_password and method != "auth/authenticate":
            self.token = None
            self.token = self.call("auth/authenticate", {"name": "root", "password": self.root_password}, timeout)["token"]
            status, text = self.request(self.client_port, f"/v3/{method}", body, timeout)
        if status != 200:
            raise Unanswered(f"{self.name} answers {method} with {status}: {text[:300]!r}")
        answer: Json = json.loads(text)
        return answer

    def status(self) -> Json:
        return self.call("maintenance/status", {})

    def probe(self, path: str) -> tuple[int, str]:
        status, text = self.request(PROBE_PORT, path, None, 30)
        return status, text.decode()

    def is_ready(self) -> bool:
        status, text = self.probe("/readyz")
        if status != 200:
            raise Unanswered(f"{self.name} is not ready: {text}")
        return True

    def has_exited(self) -> bool:
        """Whether the process has ended by itself. Fails unless its exit code is 0."""
        code = self.process.poll() if self.process else None
        if code:
            raise Failure(f"{self.name} has ended with exit code {code}")
        return code == 0

    def send(self, how: signal.Signals) -> None:
        if self.process:
            self.process.send_signal(how)

    def freeze(self) -> None:
        """Sends SIGSTOP and waits until all threads have stopped, so that the files no longer change."""
        assert self.process, f"{self.name} is not running"
        self.send(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.send(how)
        self.wait_for_exit()

    def wait_for_exit(self) -> int | None:
        """Returns the exit code, if the node had a process."""
        try:
            code = self.process.wait(TIMEOUT_SECONDS) if self.process else None
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{self.name} does not end") from error
        self.process = None
        return code

    def kill(self) -> None:
        process, self.process = self.process, None
        if process:
            process.kill()
            process.wait()

    def destroy(self) -> None:
        """Kills the process and leaves an empty directory, as a new volume would."""
        self.kill()
        shutil.rmtree(self.data)
        self.data.mkdir()


class Cluster:
    """Nodes, and the list of members that all of them should have. The program is Quorate or etcd."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary = binary
        self.folder = folder
        self.network, self.claim = claim_network()
        self.nodes: list[Node] = []
        self.listed: list[Node] = []
        self.listed_port = PEER_PORT
        self.text = ""
        # If false, the nodes get their lists as flags.
        self.is_managed = True
        # If true, the nodes with the keyword `standby` are expected to vote instead of the others.
        self.is_standby_site_active = False
        # What other threads have seen go wrong. The next wait reports it.
        self.violations: list[str] = []

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
        self.claim.close()

    def add(self, name: str) -> Node:
        number = len(self.nodes) + 1
        node = Node(name, f"{self.network}.{number}", self.folder / f"{number}-{name}")
        node.data.mkdir(parents=True)
        (node.folder / "log").touch()
        node.write_file(self.text)
        self.nodes.append(node)
        return node

    def write_file(self, nodes: Iterable[Node]) -> None:
        self.listed = list(nodes)
        lines = [
            f"{node.name}={node.host}:{self.listed_port}{' witness' * node.is_witness}{' standby' * node.is_standby}"
            for node in self.listed
        ]
        self.text = "\n".join([*lines, ""])
        for node in self.nodes:
            node.write_file(self.text)

    def enlist(self, names: Iterable[str]) -> list[Node]:
        self.write_file([self.add(name) for name in names])
        return self.listed

    def start_all(self) -> None:
        for node in self.listed:
            self.start(node)

    def kill_all(self) -> None:
        """Kills all listed nodes at the same moment."""
        for node in self.listed:
            node.send(signal.SIGKILL)
        for node in self.listed:
            node.kill()

    def start(self, node: Node) -> None:
        self.launch(node, self.member_flags(node))

    def member_flags(self, node: Node) -> list[str]:
        file = node.folder / "members"
        if self.is_managed:
            return ["--members-file", str(file)]
        members = file.read_text().replace("=", f"={node.scheme('--peer-cert-file')}://").split()
        return ["--initial-cluster", ",".join(members), "--initial-advertise-peer-urls", node.peer_url]

    def launch(self, node: Node, flags: list[str]) -> None:
        """Starts a node with these flags in place of its list of members."""
        binary = node.binary or self.binary
        start = ["--advertise-client-urls", node.client_url] if binary.name.startswith("etcd") else ["start"]
        command = [*node.wrapper, str(binary), *start, "--name", node.name, "--data-dir", str(node.data)]
        node.spawn([*command, *node.listen_flags(), *flags, *node.flags], self.variables())

    def variables(self) -> dict[str, str]:
        """The environment of the nodes, which has none of the caller's settings."""
        settings = ("ETCD", "QUORATE", "RUST_LOG", "NOTIFY_SOCKET")
        return {key: value for key, value in os.environ.items() if not key.startswith(settings)}

    def last_lines(self) -> str:
        return "\n".join(
            f"    {node.folder.name}: {line}" for node in self.nodes for line in node.log().splitlines()[-LOG_LINES:]
        )

    def save_logs(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        for node in self.nodes:
            shutil.copy(node.folder / "log", folder / f"{node.folder.name}.log")

    def check(self) -> None:
        """Fails if a promise was broken, or if a listed member has ended by itself."""
        if interrupted.is_set():
            raise Failure("the run was interrupted")
        if self.violations:
            raise Failure(self.violations[0])
        for node in self.listed:
            if node.process and node.process.poll() is not None:
                raise Failure(f"{node.name} has ended with exit code {node.process.returncode}")

    def pause(self, seconds: float) -> None:
        interrupted.wait(seconds)
        self.check()

    def wait(self, goal: str, attempt: Callable[[], T | None], every: float = 0.1) -> T:
        """Repeats an attempt until it is answered and returns something true."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        reason = ""
        while time.monotonic() < deadline:
            try:
                if result := attempt():
                    return result
                reason = ""
            except Unanswered as error:
                reason = f": {error}"
            self.pause(every)
        raise Failure(f"waited in vain for {goal}{reason}")

    def call(self, node: Node, method: str, body: Json) -> Json:
        return self.wait(f"an answer to {method}", lambda: node.call(method, body))

    def settle(self, gone: Iterable[str] = ()) -> dict[str, str]:
        """Waits until exactly the listed nodes are ready members, under no id in `gone`, and the active site votes.

        Returns their ids by name.
        """
        old_ids = set(gone)

        def attempt() -> dict[str, str] | None:
            for node in self.listed:
                node.is_ready()
            ids = {node.name: node.status()["header"]["member_id"] for node in self.listed}
            members = self.listed[0].call("cluster/member/list", {"linearizable": True})["members"]
            voters = {member.get("name"): member["ID"] for member in members if not member.get("isLearner")}
            active = {node.name: ids[node.name] for node in self.listed if node.is_standby == self.is_standby_site_active}
            if voters != active or len(members) != len(ids) or old_ids & set(ids.values()):
                raise Unanswered(f"the processes are {ids}, and the members are {members}")
            return ids

        return self.wait("all listed members to vote", attempt)

    def leader(self) -> Node:
        def attempt() -> Node | None:
            statuses = ((node, node.status()) for node in self.listed if node.process)
            return next((node for node, its in statuses if its.get("leader") == its["header"]["member_id"]), None)

        return self.wait("a leader", attempt)

    def transfer_leadership(self, target: Node) -> None:
        """Waits until `target` is the leader, and retries transfers that fail."""

        def attempt() -> bool:
            leader = self.leader()
            if leader is not target:
                leader.call("maintenance/transfer-leadership", {"targetID": target.status()["header"]["member_id"]})
            return leader is target

        self.wait(f"{target.name} to become the leader", attempt)
