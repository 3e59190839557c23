"""A cluster that is configured as in production, and the commands that an operator runs on its machines."""

import itertools
import secrets
import ssl
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from launcher import Cluster, Node, Unanswered
from operator_tools import Output, create_authority, issue_certificate, run_command
from writer import Writer

ROOT_PASSWORD = "root-password-of-the-test"


class Deployment(Cluster):
    """A cluster with client and peer TLS, authentication, and optionally an encrypted continuous backup."""

    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__(binary, folder)
        folder.mkdir()
        self.writer = Writer(self)
        self.key_numbers = itertools.count()
        self.backup_directory = folder / "backup"
        self.backup_key = folder / "backup.key"
        # Flags for all nodes that are added from now on.
        self.flags = ["--bcrypt-cost", "4"]
        for authority in ("client-ca", "peer-ca"):
            create_authority(folder / authority)

    def close(self) -> None:
        # Killing the members first aborts any request that a writer thread is blocked on.
        super().close()
        self.writer.close()

    def add(self, name: str) -> Node:
        node = super().add(name)
        for purpose, prefix in (("client", "--"), ("peer", "--peer-")):
            authority = self.folder / f"{purpose}-ca"
            stem = node.folder / purpose
            issue_certificate(stem, authority, [node.host])
            node.flags += [f"{prefix}cert-file", f"{stem}.pem", f"{prefix}key-file", f"{stem}.key"]
        node.flags += ["--peer-trusted-ca-file", str(self.folder / "peer-ca.pem"), *self.flags]
        node.tls = ssl.create_default_context(cafile=self.folder / "client-ca.pem")
        node.root_password = ROOT_PASSWORD
        return node

    def bootstrap(self, names: str = "abc", *, managed: bool = True, backup: bool = False) -> list[Node]:
        """Starts one member per letter, enables authentication, and writes a few keys."""
        self.is_managed = managed
        if backup:
            self.configure_backup()
        nodes = self.enlist(names)
        self.start_all()
        self.settle()
        self.enable_authentication(nodes[0])
        revision = self.write(nodes[0])
        if backup:
            self.wait_for_backup(revision)
        return list(nodes)

    def configure_backup(self) -> None:
        self.backup_directory.mkdir()
        self.backup_key.touch(mode=0o600)
        self.backup_key.write_text(f"{secrets.token_hex(32)}\n")
        self.flags += ["--backup-url", str(self.backup_directory), "--backup-key-file", str(self.backup_key)]

    def enable_authentication(self, node: Node) -> None:
        self.call(node, "auth/user/add", {"name": "root", "password": ROOT_PASSWORD})
        self.call(node, "auth/user/grant", {"user": "root", "role": "root"})
        self.call(node, "auth/enable", {})

    def write(self, node: Node, count: int = 5) -> int:
        """Writes new keys, which `verify` checks. Returns the last revision."""
        keys = [f"small/key/{next(self.key_numbers)}" for _ in range(count)]
        for key in keys:
            self.wait(f"a write through {node.name}", partial(self.writer.put, node, key, key.encode(), timeout=10))
        return self.writer.acknowledged[keys[-1]].revision

    def expect_new_cluster(self, kept_until: int = 2**63) -> None:
        """Allows one more cluster ID. The new cluster must have the latest one's writes up to the given revision."""
        self.writer.kept_until[list(self.writer.revisions)[-1]] = kept_until

    def verify(self) -> None:
        """Checks that all listed members vote and accept writes, and that they have the acknowledged writes."""
        self.settle()
        self.writer.close()
        for node in self.listed:
            if not node.is_witness:
                self.write(node, 1)
                self.writer.verify(node, "small/")
                self.writer.verify(node, "large/")

    def wait_for_backup(self, revision: int) -> None:
        """Waits until the newest lineage of the continuous backup can restore the revision."""

        def is_restorable() -> bool:
            location = (self.backup_directory, "--key-file", self.backup_key)
            output = self.run("backup", "list", *location, "--output", "json", code=None)
            spans = output.json["spans"] if output.stdout else []
            return any(span["last"]["revision"] >= revision for span in spans[-1:])

        self.wait(f"revision {revision} to be in the backup", is_restorable, every=0.4)

    def client_flags(self, node: Node) -> list[str]:
        """The flags with which a client command connects to the node as root."""
        authority = str(self.folder / "client-ca.pem")
        return ["--endpoints", node.client_url, "--cacert", authority, "--user", f"root:{ROOT_PASSWORD}"]

    def run(self, *arguments: str | Path, code: int | None = 0, stdin: bytes = b"", wrapper: Sequence[str] = ()) -> Output:
        """Runs the binary, and checks its exit code unless `code` is None."""
        command = [*wrapper, str(self.binary), *map(str, arguments)]
        return run_command(command, self.variables(), code=code, stdin=stdin)

    def recover(self, member: Node, *flags: str | Path, code: int | None = 0, stdin: bytes = b"") -> Output:
        """Runs `quorate recover` on the member's machine. It changes nothing unless the flags include --yes."""
        output = self.run("recover", "--data-dir", member.data, *flags, code=code, stdin=stdin)
        # pytest shows this if the test fails.
        print(output.stdout, output.stderr)
        return output

    def status(self, member: Node, *flags: str | Path, code: int | None = None) -> Output:
        """Runs `quorate status` on the member's machine."""
        return self.run("status", "--data-dir", member.data, *flags, code=code)

    def wait_for_output(self, words: str, *arguments: str | Path, wrapper: Sequence[str] = ()) -> Output:
        """Repeats a read-only command until it prints the words. On a busy machine, any one run can time out."""

        def attempt() -> Output:
            output = self.run(*arguments, code=None, wrapper=wrapper)
            if words not in output.text:
                raise Unanswered(output.stdout + output.stderr)
            return output

        return self.wait(f"the output {words!r}", attempt, every=0.3)
