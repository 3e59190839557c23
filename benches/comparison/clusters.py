"""The members of each system, as processes on loopback. A cluster ends with its `with` block."""

import contextlib
import http.client
import itertools
import json
import os
import random
import re
import shutil
import socket
import tempfile
import time
from pathlib import Path

from .process import Failure, cpu_seconds, spawn, wait_until

HOST = "127.0.0.1"
# These are below the ports of outgoing connections, so a member finds its own free when it restarts.
# They are even, so a member can also use the next one.
PORTS = itertools.cycle(random.sample(range(20_000, 32_000, 2), 6_000))


def free_port():
    for port in itertools.islice(PORTS, 1000):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise Failure(f"no port of {HOST} is free")


class Cluster:
    """Subclasses give `command`, `serves` and `leads` for a member. Members are numbered from 0."""

    def __init__(self, system, parent, size=3, snapshot_count=None):
        self.system = system
        self.snapshot_count = snapshot_count
        self.members = range(size)
        self.ports = [{use: free_port() for use in ("client", "peer", "election")} for _ in self.members]
        self.directory = Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=parent))
        self.logs = self.directory
        # The credentials of the members and of this script, and those of the load generator.
        self.tls = self.client_tls = None
        # The headers of this script's HTTP requests.
        self.headers = {}
        self.processes = {}
        # The figures of writing the keys for lists, once they are there.
        self.loaded = None

    def __enter__(self):
        try:
            self.prepare()
            for member in self.members:
                self.start(member)
            self.wait_until_ready()
            self.initialize()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for member in list(self.processes):
            self.kill(member)
        shutil.rmtree(self.directory, ignore_errors=True)

    def prepare(self):
        """Runs before the first member starts."""

    def initialize(self):
        """Runs once all members serve for the first time."""

    def verify(self):
        """Runs after each workload, and raises Failure if the cluster has left out some of its work."""

    def start(self, member):
        with open(self.logs / f"{member}.log", "a") as log:
            self.processes[member] = spawn(self.command(member), stdout=log, stderr=log)

    def kill(self, member):
        process = self.processes.pop(member)
        process.kill()
        process.wait()

    def signal(self, number):
        for process in self.processes.values():
            process.send_signal(number)

    def check_running(self):
        for member, process in self.processes.items():
            if process.poll() is not None:
                log = (self.logs / f"{member}.log").read_text(errors="replace")
                raise Failure(f"member {member} ended with status {process.returncode}: {log[-400:]}")

    def wait_until_ready(self):
        def is_ready():
            self.check_running()
            return all(map(self.serves, self.processes))

        wait_until("all members serve", is_ready)

    def settle(self, seconds=2):
        """Waits at most so long for the background work of a preparation to end."""
        before = 0
        for _ in range(seconds * 10):
            used = sum(cpu_seconds(process.pid) for process in self.processes.values())
            if used - before < 0.02:
                break
            before = used
            time.sleep(0.1)
        os.sync()

    def leader(self):
        return wait_until("a member leads", lambda: list(filter(self.leads, self.processes)))[0]

    def endpoints(self):
        """The running members, with the leader first: a single client talks to it."""
        leader = self.leader()
        members = sorted(self.processes, key=lambda member: member != leader)
        return ",".join(self.address(member) for member in members)

    def data_directory(self, member):
        return self.directory / str(member)

    def address(self, member, use="client"):
        return f"{HOST}:{self.ports[member][use]}"


class EtcdCluster(Cluster):
    """etcd or Quorate: both get the same flags."""

    def command(self, member):
        scheme = "https" if self.tls else "http"
        client, peer = (f"{scheme}://{self.address(member, use)}" for use in ("client", "peer"))
        peers = ",".join(f"m{other}={scheme}://{self.address(other, 'peer')}" for other in self.members)
        return [
            *self.system.server,
            f"--name=m{member}",
            f"--data-dir={self.data_directory(member)}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={peers}",
            *([f"--snapshot-count={self.snapshot_count}"] if self.snapshot_count else []),
            *(self.tls.server_flags() if self.tls else []),
        ]

    def request(self, member, path, body=None):
        if self.tls:
            connection = http.client.HTTPSConnection(self.address(member), timeout=30, context=self.tls.context)
        else:
            connection = http.client.HTTPConnection(self.address(member), timeout=30)
        with contextlib.closing(connection):
            connection.request(*(("GET", path) if body is None else ("POST", path, json.dumps(body), self.headers)))
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise http.client.HTTPException(f"{path}: {response.status} {text}")
        return text

    def metric(self, member, name):
        values = re.findall(rf"^{name}(?:_total)?(?:{{.*}})? (\S+)", self.request(member, "/metrics"), re.MULTILINE)
        return sum(map(float, values))

    def status(self, member):
        return json.loads(self.request(member, "/v3/maintenance/status", {}))

    def serves(self, member):
        return json.loads(self.request(member, "/health"))["health"] == "true"

    def serves_reads(self, member):
        """True once a linearizable read succeeds."""
        return bool(self.request(member, "/v3/kv/range", {"key": "AA=="}))

    def leads(self, member):
        status = self.status(member)
        return status.get("leader") == status["header"]["member_id"]

    def revision(self, member):
        return int(self.status(member)["header"]["revision"])

    def compact(self):
        """Drops all history, and returns when the leader has removed it."""
        leader = self.leader()
        revision = self.revision(leader)
        self.request(leader, "/v3/kv/compaction", {"revision": revision, "physical": True})
        if self.metric(leader, "etcd_debugging_mvcc_compact_revision") != revision:
            raise Failure("the metrics show no compaction")

    def has_caught_up(self, member, leader):
        wanted = self.revision(leader)
        return self.serves(member) and self.revision(member) >= wanted

    def got_snapshot(self, member):
        return self.metric(member, "etcd_network_snapshot_receive_success") > 0


class ZooKeeperCluster(Cluster):
    def command(self, member):
        data = self.data_directory(member)
        data.mkdir(exist_ok=True)
        (data / "myid").write_text(str(member + 1))
        settings = {
            "dataDir": data,
            "clientPortAddress": HOST,
            "clientPort": self.ports[member]["client"],
            "tickTime": 2000,
            "initLimit": 10,
            # A warm ensemble must survive being suspended. A killed member is noticed by its closed connections.
            "syncLimit": 100_000,
            "maxClientCnxns": 0,
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "srvr",
        }
        if self.snapshot_count:
            settings["snapCount"] = self.snapshot_count
        for other in self.members:
            settings[f"server.{other + 1}"] = f"{self.address(other, 'peer')}:{self.ports[other]['election']}"
        (data / "zoo.cfg").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        # The log of an earlier life may name a snapshot too.
        (self.logs / f"{member}.log").write_text("")
        return [*self.system.server, data / "zoo.cfg"]

    def status(self, member):
        with socket.create_connection((HOST, self.ports[member]["client"]), timeout=10) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read()

    def serves(self, member):
        return "Mode: " in self.status(member)

    def leads(self, member):
        return re.search("Mode: (leader|standalone)", self.status(member))

    def has_caught_up(self, member, _leader):
        return self.serves(member)

    def got_snapshot(self, member):
        return "Getting a snapshot from leader" in (self.logs / f"{member}.log").read_text()


class EmptyServer(Cluster):
    """One process that answers without doing anything."""

    def __init__(self, system, parent, **_):
        super().__init__(system, parent, size=1)

    def command(self, member):
        return [*self.system.server, self.address(member)]

    def serves(self, member):
        with socket.create_connection((HOST, self.ports[member]["client"]), timeout=10):
            return True

    def leads(self, _member):
        return True
