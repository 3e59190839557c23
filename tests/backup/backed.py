"""A cluster of real processes that has a backup, and the commands of `quorate backup`."""

import json
import os
import re
import secrets
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from history import current_revision
from launcher import CLIENT_PORT, TIMEOUT_SECONDS, Cluster, Failure, Json, Node, encode
from stores import Store


class Span(NamedTuple):
    lineage: int
    first: int
    last: int


def run(command: list[str], environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs a program without the caller's variables, so that it has no proxy and no credentials of a real cloud."""
    try:
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{' '.join(command)} does not end") from error


def succeed(command: list[str], environment: dict[str, str]) -> str:
    result = run(command, environment)
    if result.returncode:
        raise Failure(f"{' '.join(command)} has failed: {result.stdout}{result.stderr}")
    return result.stdout


def utc(moment: float) -> str:
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(moment))}.{int(moment % 1 * 1000):03}Z"


def make_key(path: Path) -> Path:
    path.write_text(f"{secrets.token_hex(32)}\n")
    return path


class BackedCluster(Cluster):
    """A change of the attributes applies to the next member that starts, and to the next command."""

    def __init__(self, binary: Path, folder: Path, store: Store) -> None:
        super().__init__(binary, folder)
        self.store = store
        self.url: str | None = store.url
        self.key: Path | None = None
        self.is_managed = False
        self.flags: list[str] = []
        # Variables for the members alone. They override those of the store.
        self.environment: dict[str, str] = {}

    def bootstrap(self, names: str, *flags: str) -> list[Node]:
        self.flags += flags
        self.enlist(names)
        return self.start_and_back_up()

    def start_and_back_up(self) -> list[Node]:
        self.start_all()
        self.settle()
        if self.url:
            self.wait_for_backup()
        return self.listed

    def start(self, node: Node) -> None:
        backup = ["--backup-url", self.url] if self.url else []
        key = ["--backup-key-file", str(self.key)] if self.key else []
        self.launch(node, [*self.member_flags(node), *backup, *key, *self.flags])

    def initial_cluster(self) -> list[str]:
        return ["--initial-cluster", ",".join(f"{node.name}={node.peer_url}" for node in self.listed)]

    def variables(self) -> dict[str, str]:
        return self.store.environment | self.environment

    def put(self, key: str, value: str | bytes = "value") -> int:
        body = {"key": encode(key), "value": encode(value)}
        return int(self.call(self.leader(), "kv/put", body)["header"]["revision"])

    def command(self, verb: str, *flags: str) -> list[str]:
        key = ["--key-file", str(self.key)] if self.key else []
        return [str(self.binary), "backup", verb, self.url or "", *key, *flags]

    def backup(self, verb: str, *flags: str) -> str:
        return succeed(self.command(verb, *flags), self.store.environment)

    def spans(self) -> list[Span]:
        """What can be restored. It is empty as long as the backup cannot be listed."""
        result = run(self.command("list", "--output", "json"), self.store.environment)
        found = json.loads(result.stdout)["spans"] if result.stdout else []
        return [Span(each["lineage"], each["first"]["revision"], each["last"]["revision"]) for each in found]

    def wait_for_backup(self, lineage: int | None = 1) -> int:
        """Waits until that lineage, or any, is the newest and has the current revision, and returns the revision."""
        revision = current_revision(self, self.leader())

        def is_safe() -> bool:
            return any(lineage in (None, each.lineage) and each.last >= revision for each in self.spans()[-1:])

        self.wait(f"the revision {revision} to be in the lineage {lineage}", is_safe, every=0.4)
        return revision

    def lag(self, node: Node) -> float:
        """The member's lag. After a start it may give none until it knows the cluster's time."""

        def find() -> re.Match[str] | None:
            return re.search(r"^quorate_backup_lag_seconds (\S+)$", node.probe("/metrics")[1], re.MULTILINE)

        return float(self.wait(f"the lag of {node.name}", find)[1])

    def findings(self, node: Node, cause: str = "backup_behind") -> list[str]:
        """The messages of the findings with that cause that the member knows, in the order of the random member IDs."""
        verdict: Json = json.loads(node.request(CLIENT_PORT, "/health?verbose", None, 30)[1])["verdict"]
        return [each["text"] for each in verdict["findings"] if each["cause"] == cause]

    def finding(self, node: Node, cause: str = "backup_behind") -> str | None:
        return next(iter(self.findings(node, cause)), None)

    def wait_for_finding(self, node: Node, cause: str = "backup_behind") -> str:
        return self.wait(f"the finding {cause} on {node.name}", partial(self.finding, node, cause), every=0.3)

    def wait_for_no_finding(self) -> None:
        def is_well() -> bool:
            return not any(self.finding(node) or self.lag(node) for node in self.listed)

        self.wait("the finding and the lag to end", is_well, every=0.3)

    def bench(self, *flags: str) -> list[str]:
        endpoints = ",".join(node.client_url for node in self.listed)
        return [str(self.binary), "bench", "put", "--endpoints", endpoints, "--output", "json", *flags]

    @contextmanager
    def load(self, puts_a_second: int) -> Iterator[None]:
        command = self.bench("--clients", "20", "--conns", "3", "--duration", "10m", "--rate", str(puts_a_second))
        with subprocess.Popen(command, env={}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()


def disk_usage(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total
