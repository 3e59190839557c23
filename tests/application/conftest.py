"""Runs the example `tally`, which has no operations code of its own. Build it with `cargo build --example tally`."""

import json
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from launcher import CLIENT_PORT, PEER_PORT, TIMEOUT_SECONDS, Cluster


class Service:
    """A cluster of the example. Each member has its own working directory, with a copy of the cluster file."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.backup = cluster.folder / "backup"
        self.backup.mkdir()

    def create(self, *, witness=False, backup=True):
        """Creates the cluster file, starts three members, and returns them once they are healthy."""
        nodes = self.cluster.listed = [self.cluster.add(name) for name in "abc"]
        members = [f"{node.name}={node.host}:{PEER_PORT}" for node in nodes]
        flags = ["--backup-url", self.backup] if backup else []
        self.run(nodes[0], "init", *members, *["witness"] * witness, *flags)
        for node in nodes[1:]:
            shutil.copy(nodes[0].folder / "cluster.conf", node.folder)
        self.start(*nodes)
        self.wait_for_state(nodes[0], "healthy")
        return nodes

    def start(self, *nodes):
        for node in nodes:
            command = [*node.wrapper, str(self.cluster.binary), "start", *self.flags(node), *node.flags]
            node.spawn(command, {}, cwd=node.folder)

    def flags(self, node):
        return ["--name", node.name, "--data-dir", "data"]

    def run(self, node, *words, code=0):
        """Runs a command on the node's machine, and checks its exit code unless `code` is None."""
        result = subprocess.run(
            [self.cluster.binary, *words],
            cwd=node.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert code in (None, result.returncode), result.stdout + result.stderr
        return result

    def operate(self, node, *words, code=0):
        """Runs a command on behalf of the node, and returns all of its output."""
        result = self.run(node, *words, *self.flags(node), code=code)
        return result.stdout + result.stderr

    def status(self, node):
        return json.loads(self.run(node, "status", "-w", "json", *self.flags(node), code=None).stdout or "{}")

    def wait_for_status(self, node, goal, is_reached):
        def attempt():
            status = self.status(node)
            return status if status and is_reached(status) else None

        return self.cluster.wait(goal, attempt)

    def wait_for_state(self, node, state):
        return self.wait_for_status(node, f"the state {state}", lambda status: status["state"] == state)

    def wait_until_waiting(self, *nodes):
        """Waits until all members report that they have no node."""

        def are_waiting(status):
            return [member["state"] for member in status["members"]] == ["waiting"] * len(nodes)

        return self.wait_for_status(nodes[0], "waiting members", are_waiting)

    def add(self, node, amount):
        """Adds to the counter through the node, and returns the total."""

        def attempt(amount):
            return self.run(node, "add", str(amount), "--members", f"{node.host}:{CLIENT_PORT}", code=None).stdout

        # Only adding zero is safe to repeat.
        self.cluster.wait("a response", lambda: attempt(0))
        return int(attempt(amount))

    def wait_for_backup(self, node):
        """Waits until the backup has all writes so far, and returns their revision."""
        revision = max(member["data"]["revision"] or 0 for member in self.status(node)["members"] if member["data"])

        def has_revision():
            spans = json.loads(self.run(node, "backup", "list", "-w", "json").stdout)["spans"]
            return spans and spans[-1]["last"]["revision"] >= revision

        self.cluster.wait("the backup", has_revision)
        return revision


@pytest.fixture
def service(pytestconfig, workdir, reported_clusters):
    binary = Path(pytestconfig.getoption("--application") or pytestconfig.rootpath / "target/debug/examples/tally")
    with closing(Cluster(binary.resolve(), workdir)) as cluster:
        reported_clusters.append(cluster)
        yield Service(cluster)
