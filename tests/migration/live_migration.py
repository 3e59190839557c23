"""An etcd cluster, the Quorate cluster that replaces it, the proxies, and the commands of a live migration.

Each etcd member shares its address with its proxy. A request to `etcd.listed[n]` is thus what an unchanged client
sends, and reaches whichever cluster is the source. A request to `private(member)` always reaches etcd.
"""

import ssl
from collections.abc import Callable, Iterable
from dataclasses import replace
from enum import Enum
from pathlib import Path
from typing import TypeVar

from launcher import CLIENT_PORT, Cluster, Json, Node, Unanswered, encode
from operator_tools import Output, create_authority, issue_certificate, run_command

T = TypeVar("T")

PRIVATE_PORT = 26389
ROOT_PASSWORD = "root-password-of-the-test"


class Security(Enum):
    PLAIN = "plain"
    # Mutual TLS without users, as in Kubernetes.
    MUTUAL_TLS = "mutual-tls"
    # Users with passwords, without TLS.
    PASSWORDS = "passwords"
    # Mutual TLS with users. The common name of a certificate identifies root.
    CERTIFICATES = "certificates"

    @property
    def has_tls(self) -> bool:
        return self in (Security.MUTUAL_TLS, Security.CERTIFICATES)

    @property
    def has_users(self) -> bool:
        return self in (Security.PASSWORDS, Security.CERTIFICATES)


class Migration:
    """The stages are `start_etcd`, `evaluate` and `prepare`, followed by any number of `cutover` and `rollback`."""

    def __init__(
        self, binary: Path, etcd: Path, folder: Path, members: int = 1, security: Security = Security.PLAIN, *, managed: bool = False
    ) -> None:
        self.folder = folder
        self.security = security
        self.etcd = Cluster(etcd, folder / "etcd")
        self.quorate = Cluster(binary, folder / "quorate")
        self.proxies = Cluster(binary, folder / "proxies")
        self.clusters = [self.etcd, self.quorate, self.proxies]
        self.etcd.is_managed = False
        self.quorate.is_managed = managed
        for cluster, prefix in zip(self.clusters, "eqp"):
            cluster.enlist(f"{prefix}{number + 1}" for number in range(members))

        self.authority = folder / "ca"
        self.tls_files = {"cacert": f"{folder}/ca.pem", "cert": f"{folder}/root.pem", "key": f"{folder}/root.key"}
        self.password_file = folder / "password"
        self.password_file.touch(mode=0o600)
        self.password_file.write_text(f"{ROOT_PASSWORD}\n")
        if security.has_tls:
            create_authority(self.authority)
            issue_certificate(folder / "root", self.authority)
            # etcd's JSON gateway rejects certificates that have a common name.
            issue_certificate(folder / "anonymous", self.authority, subject="/O=anonymous")
        for member, node in zip(self.etcd.listed, self.quorate.listed):
            self.secure(member, [member.host, node.host])
            self.secure(node, [member.host, node.host])

    def secure(self, node: Node, hosts: list[str]) -> None:
        if self.security.has_users:
            node.flags += ["--bcrypt-cost", "4"]
            node.root_password = ROOT_PASSWORD
        if self.security.has_tls:
            stem = node.folder / "server"
            issue_certificate(stem, self.authority, hosts, subject="/O=server")
            node.flags += ["--cert-file", f"{stem}.pem", "--key-file", f"{stem}.key"]
            node.flags += ["--trusted-ca-file", self.tls_files["cacert"], "--client-cert-auth"]
            node.tls = ssl.create_default_context(cafile=self.tls_files["cacert"])
            node.tls.load_cert_chain(self.folder / "anonymous.pem", self.folder / "anonymous.key")

    def close(self) -> None:
        for cluster in reversed(self.clusters):
            cluster.close()

    def begin(self) -> "Migration":
        """Runs all stages before the first cutover."""
        self.start_etcd()
        self.evaluate()
        self.prepare()
        return self

    def start_etcd(self) -> None:
        self.etcd.start_all()
        for member in self.etcd.listed:
            self.revision(member)
        if self.security.has_users:
            member = self.etcd.listed[0]
            member.call("auth/user/add", {"name": "root", "password": ROOT_PASSWORD})
            member.call("auth/role/add", {"name": "root"})
            member.call("auth/user/grant", {"user": "root", "role": "root"})
            member.call("auth/enable", {})

    def evaluate(self) -> None:
        """Starts Quorate as a replica, and waits until it has verified its data."""
        for node in self.quorate.listed:
            self.start_replica(node)
        self.wait_until_verified()

    def prepare(self) -> None:
        """Moves one etcd member after the other behind its proxy, and waits until the preflight check passes."""
        for proxy, member in zip(self.proxies.listed, self.etcd.listed):
            self.start_proxy(proxy)
            self.wait_for_log(proxy, "registered as the proxy")
            self.move(member)
            self.revision(member)
        self.wait_until_ready()

    def cutover(self, *flags: str) -> Output:
        return self.migrate("cutover", "--yes", *flags)

    def rollback(self, *flags: str) -> Output:
        return self.migrate("rollback", "--yes", *flags)

    def finish(self, *flags: str) -> Output:
        return self.migrate("finish", "--yes", *flags)

    def start_replica(self, node: Node) -> None:
        self.quorate.launch(node, [*self.quorate.member_flags(node), *self.replicate_flags()])

    def replicate_flags(self) -> list[str]:
        flags = ["--replicate-from", endpoints(self.etcd.listed)]
        if self.security.has_tls:
            flags += [f"--replicate-{name}={path}" for name, path in self.tls_files.items()]
        if self.security is Security.PASSWORDS:
            flags += ["--replicate-user", "root", "--replicate-password-file", str(self.password_file)]
        return flags

    def start_proxy(self, proxy: Node, endpoint: Node | None = None) -> None:
        """Starts a proxy that forwards to `endpoint`, or else to the Quorate member of its own machine."""
        machine = self.proxies.listed.index(proxy)
        member = self.etcd.listed[machine]
        command = [str(self.proxies.binary), "migrate", "proxy", "--data-dir", str(proxy.data)]
        command += ["--listen", f"{member.host}:{CLIENT_PORT}", "--etcd", private(member).client_url]
        command += [*self.client_flags(endpoint or self.quorate.listed[machine]), *proxy.flags]
        proxy.spawn([*proxy.wrapper, *command], self.proxies.variables())

    def move(self, member: Node) -> None:
        """Restarts an etcd member on its private port. It keeps advertising its original URL."""
        member.stop()
        member.flags += ["--listen-client-urls", private(member).client_url]
        self.etcd.start(member)

    def machine(self, index: int) -> list[Node]:
        """The etcd member, the Quorate member and the proxy that belong together."""
        return [cluster.listed[index] for cluster in self.clusters]

    def start(self, node: Node) -> None:
        """Starts an etcd member, a Quorate member or a proxy."""
        if node in self.proxies.nodes:
            self.start_proxy(node)
        elif node in self.quorate.nodes:
            self.start_replica(node)
        else:
            self.etcd.start(node)

    def credentials(self) -> list[str]:
        """The flags with which quorate and etcdctl connect to either cluster as root."""
        if self.security.has_tls:
            return [f"--{name}={path}" for name, path in self.tls_files.items()]
        return [f"--user=root:{ROOT_PASSWORD}"] if self.security.has_users else []

    def client_flags(self, *nodes: Node) -> list[str]:
        """The flags for these nodes, or for all of Quorate's members."""
        return ["--endpoints", endpoints(nodes or self.quorate.listed), *self.credentials()]

    def run(self, *arguments: str | Path, code: int | None = 0) -> Output:
        """Runs the binary, and checks its exit code unless `code` is None."""
        return run_command([str(self.quorate.binary), *map(str, arguments)], self.quorate.variables(), code=code)

    def migrate(self, *arguments: str | Path, code: int | None = 0) -> Output:
        output = self.run("migrate", *arguments, *self.client_flags(), code=code)
        # pytest shows this if the test fails.
        print("$ quorate migrate", *arguments, f"\n{output.stdout}{output.stderr}")
        return output

    def force_rollback(self, *flags: str, code: int | None = 0) -> Output:
        return self.migrate("rollback", "--force", "--data-dir", self.proxies.listed[0].data, *flags, code=code)

    def spawn(self, *arguments: str) -> Node:
        """Runs the binary in the background."""
        command = self.proxies.add(arguments[0])
        command.spawn([str(self.quorate.binary), *arguments], self.quorate.variables())
        return command

    def wait(self, goal: str, attempt: Callable[[], T | None], every: float = 0.1) -> T:
        """Like `Cluster.wait`, but fails if a process of any of the clusters exits."""

        def checked_attempt() -> T | None:
            for cluster in self.clusters:
                cluster.check()
            return attempt()

        return self.quorate.wait(goal, checked_attempt, every)

    def wait_for_log(self, node: Node, words: str) -> None:
        self.wait(f"{node.name} to log {words!r}", lambda: words in node.log())

    def wait_for_success(self, *arguments: str) -> Output:
        """Repeats a command at Quorate until it succeeds."""

        def attempt() -> Output:
            output = self.run(*arguments, *self.client_flags(), code=None)
            if output.code:
                raise Unanswered(output.stdout + output.stderr)
            return output

        return self.wait(f"`{' '.join(arguments)}` to succeed", attempt, every=0.3)

    def wait_until_ready(self) -> None:
        self.wait_for_success("migrate", "check")

    def wait_until_verified(self) -> int:
        """Waits until the replicator has compared everything that clients have written so far. Returns that revision."""
        goal = self.revision(next(member for member in self.etcd.listed if member.process))

        def verified_revision() -> int | None:
            # The check also reports the revision if it fails, as it does without proxies.
            output = self.run("migrate", "check", "-w", "json", *self.client_flags(), code=None)
            if not output.stdout:
                raise Unanswered(output.stderr)
            revision: int = output.json["verifiedRevision"] or 0
            return revision if revision >= goal else None

        return self.wait(f"revision {goal} to be verified", verified_revision, every=0.3)

    def header(self, node: Node) -> Json:
        """The header of a linearizable read, which has the revision and the ID of the cluster that answered."""
        answer = self.wait(f"a read through {node.name}", lambda: node.call("kv/range", {"key": encode("any")}, timeout=5))
        header: Json = answer["header"]
        return header

    def revision(self, node: Node) -> int:
        return int(self.header(node)["revision"])


def private(member: Node) -> Node:
    """An etcd member at its private port. The preflight check reports an open connection to it as a bypass."""
    return replace(member, client_port=PRIVATE_PORT, token=None)


def endpoints(nodes: Iterable[Node]) -> str:
    return ",".join(node.client_url for node in nodes)
