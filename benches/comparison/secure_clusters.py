"""The clusters of `--tls`. They use mutual TLS, and authenticate the load generator as root by its certificate."""

import contextlib
import http.client
import json
import re
import socket
from typing import Any

from .clusters import HOST, EtcdCluster, free_port
from .process import run, wait_until
from .tls import Authority, Credentials

ROOT_LOGIN = {"name": "root", "password": "password-of-the-comparison"}
# A working backup uploads every two seconds.
MAX_BACKUP_LAG_SECONDS = 3


class AuthenticatingEtcdCluster(EtcdCluster):
    """etcd with certificates from OpenSSL."""

    def prepare(self) -> None:
        authority = Authority(self.directory)
        # etcd's JSON gateway refuses a certificate with a common name, so its requests carry a token instead.
        self.tls = authority.issue("member", "/O=comparison", HOST)
        self.client_tls = authority.issue("root", "/CN=root", HOST)

    def initialize(self) -> None:
        self.request(0, "/v3/auth/user/add", ROOT_LOGIN)
        self.request(0, "/v3/auth/user/grant", {"user": "root", "role": "root"})
        self.request(0, "/v3/auth/enable", {})
        self.log_in(0)

    def log_in(self, member: int) -> None:
        self.headers = {}
        token = json.loads(super().request(member, "/v3/auth/authenticate", ROOT_LOGIN))["token"]
        self.headers = {"Authorization": token}

    def request(self, member: int, path: str, body: Any = None) -> Any:
        try:
            return super().request(member, path, body)
        except http.client.HTTPException as error:
            # A token expires, and a restarted member does not know it.
            if "invalid auth token" not in str(error):
                raise
        self.log_in(member)
        return super().request(member, path, body)


class InitCluster(EtcdCluster):
    """Quorate as `quorate init` configures it, with its encrypted backup in a directory on the same disk."""

    def prepare(self) -> None:
        for ports in self.ports:
            ports["client"] = free_pair_of_ports()
            ports["peer"] = ports["client"] + 1
        backup = self.directory / "backup"
        backup.mkdir()
        members = [f"m{member}={self.address(member, 'peer')}" for member in self.members]
        run([self.system.server[0], "init", *members, f"--backup-url={backup}"], cwd=self.directory)

        admin = self.directory / "admin"
        self.tls = self.client_tls = Credentials(admin / "ca.pem", admin / "client.pem", admin / "client-key.pem")

    def verify(self) -> None:
        wait_until("the backup has caught up", self.is_backed_up)

    def is_backed_up(self) -> bool:
        metrics = self.request(self.leader(), "/metrics")
        lag = re.search(r"^quorate_backup_lag_seconds (\S+)", metrics, re.MULTILINE)
        return lag is not None and float(lag[1]) < MAX_BACKUP_LAG_SECONDS

    def command(self, member: int) -> list[Any]:
        return [
            *self.system.server,
            f"--cluster-file={self.directory / 'cluster.conf'}",
            f"--name=m{member}",
            f"--data-dir={self.data_directory(member)}",
            *([f"--snapshot-count={self.snapshot_count}"] if self.snapshot_count else []),
        ]


def free_pair_of_ports() -> int:
    """Returns the first port. With a cluster file, the peer port follows the client port."""
    while True:
        port: int = free_port()
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((HOST, port + 1))
            return port
