"""Runs commands, restores snapshots and creates certificates, for the scenarios that act as an operator."""

import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from launcher import TIMEOUT_SECONDS, Cluster, Json, Node


@dataclass
class Output:
    """The result of a command."""

    code: int
    stdout: str
    stderr: str

    @property
    def text(self) -> str:
        """Both streams, with all whitespace reduced to single spaces."""
        return " ".join(f"{self.stdout} {self.stderr}".split())

    @property
    def json(self) -> Json:
        parsed: Json = json.loads(self.stdout)
        return parsed


def run_command(command: list[str], variables: dict[str, str], *, code: int | None = 0, stdin: bytes = b"") -> Output:
    """Runs a command, and checks its exit code unless `code` is None."""
    result = subprocess.run(command, env=variables, input=stdin, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
    output = Output(result.returncode, result.stdout.decode(), result.stderr.decode())
    assert code in (None, output.code), f"{' '.join(command)}: exit code {output.code}\n{output.stdout}{output.stderr}"
    return output


def restore_snapshot(cluster: Cluster, path: Path, *flags: str) -> None:
    """Replaces the data of all members with the cluster's own tool."""
    tool = cluster.binary
    if tool.name.startswith("etcd"):
        tool = next(it for it in map(tool.with_name, ("etcdutl", "etcdctl")) if it.exists())
    members = ",".join(f"{node.name}={node.peer_url}" for node in cluster.listed)
    for node in cluster.listed:
        node.destroy()
        node.data.rmdir()
        command = [str(tool), "snapshot", "restore", str(path), *node.restore_flags(), "--initial-cluster", members]
        run_command([*command, *flags], cluster.variables())


def recover_from(cluster: Cluster, survivor: Node, variables: dict[str, str] | None = None) -> None:
    """Runs `quorate recover` on the survivor. It is repeated, because it refuses while a leader is still known."""
    command = [str(cluster.binary), "recover", "--data-dir", str(survivor.data), "--keep", survivor.name, "--yes"]
    environment = cluster.variables() | (variables or {})
    cluster.wait("the recovery", lambda: run_command(command, environment, code=None).code == 0, every=0.5)


def create_authority(stem: Path) -> None:
    """Writes a self-signed authority to STEM.pem and STEM.key."""
    create_certificate(stem, "-subj", f"/CN={stem.name}", "-addext", "keyUsage=keyCertSign")


def issue_certificate(stem: Path, authority: Path, hosts: Sequence[str] = (), subject: str | None = None) -> None:
    """Writes STEM.pem and STEM.key for these IP addresses or DNS names. By default, the common name is the name of the file."""
    entries = [f"IP:{host}" if host[-1].isdigit() else f"DNS:{host}" for host in hosts]
    names = ["-addext", "subjectAltName=" + ",".join(entries)] if hosts else []
    issuer = ["-CA", f"{authority}.pem", "-CAkey", f"{authority}.key"]
    create_certificate(stem, "-subj", subject or f"/CN={stem.name}", *issuer, *names, "-addext", "basicConstraints=CA:FALSE")


def create_certificate(stem: Path, *options: str) -> None:
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{stem}.key"]
    certificate = ["-x509", "-days", "365", "-out", f"{stem}.pem"]
    subprocess.run(["openssl", "req", *key, *certificate, *options], check=True, capture_output=True)
