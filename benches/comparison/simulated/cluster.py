"""Quorate or etcd with each member on a simulated host."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from hardware.conditions import Condition
from hardware.disk import Disk, mounted_disk
from hardware.network import Host, Network, create_hosts, simulated_network

from ..clusters import EtcdCluster
from ..process import wait_until
from .api import Connection
from .catalog import Job

PORTS = {"client": 2379, "peer": 2380}


class SimulatedCluster(EtcdCluster):
    def __init__(self, job: Job, hosts: list[Host], network: Network, disks: list[Disk], size: int) -> None:
        super().__init__(job.system, job.scratch, size)
        self.logs = job.logs
        self.hosts = hosts
        self.network = network
        self.disks = disks
        self.initial_size = size
        self.connections = [Connection(self.address(member)) for member in range(len(hosts))]

    def address(self, member: int, use: str = "client") -> str:
        return f"{self.hosts[member].address}:{PORTS[use]}"

    def data_directory(self, member: int) -> Path:
        return self.disks[member].directory / "data" if self.disks else super().data_directory(member)

    def command(self, member: int) -> list[str]:
        joining = ["--initial-cluster-state=existing"] if member >= self.initial_size else []
        return [*self.hosts[member].wrapper(), *super().command(member), *joining]

    def serves(self, member: int) -> bool:
        return self.connections[member].revision() is not None

    def simulate(self, condition: Condition) -> None:
        condition.apply(self.network, self.disks)

    def term(self) -> int:
        return max(int(self.status(member)["raftTerm"]) for member in self.processes)

    def make_leader(self, member: int) -> None:
        def is_leader() -> bool:
            if (leader := self.leader()) != member:
                target = self.status(member)["header"]["member_id"]
                self.request(leader, "/v3/maintenance/transfer-leadership", {"targetID": target})
            return bool(leader == member)

        wait_until(f"member {member} leads", is_leader)

    def add_learner(self) -> int:
        """Registers the next host as a learner, without starting it."""
        learner = len(self.members)
        body = {"peerURLs": [f"http://{self.address(learner, 'peer')}"], "isLearner": True}
        wait_until("the learner is added", lambda: self.request(0, "/v3/cluster/member/add", body))
        self.members = range(learner + 1)
        return learner


@contextmanager
def running(job: Job, condition: Condition, size: int = 3, snapshot_count: int | None = None) -> Iterator[SimulatedCluster]:
    """Starts a cluster with member 0 as its leader, and then slows down the hardware."""
    hosts = create_hosts()
    with ExitStack() as cleanup:
        network = cleanup.enter_context(simulated_network(hosts))
        disks = [
            cleanup.enter_context(mounted_disk(job.scratch / host.name, has_journal=condition.has_journal))
            for host in hosts[: len(condition.disks)]
        ]
        cluster = SimulatedCluster(job, hosts, network, disks, size)
        cluster.snapshot_count = snapshot_count
        with cluster:
            cluster.make_leader(0)
            cluster.wait_until_ready()
            cluster.simulate(condition)
            yield cluster
            cluster.check_running()
