"""Three managed members with a backup, each in a network namespace, and the faults and mistakes that happen to them."""

import itertools
import random
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from hardware.conditions import Condition
from hardware.disk import Disk, mounted_disk
from hardware.network import create_hosts, ip, simulated_network
from launcher import Cluster, Node

OUTAGE_SECONDS = 5


class Site(Cluster):
    """The first member is never restarted before the end, so that a leak shows in it."""

    def __init__(self, programs: list[list[str]], folder: Path, *, ipv6: bool) -> None:
        """`programs` are commands. Each start of a member takes the next one."""
        self.hosts = {host.name: host for host in create_hosts(ipv6=ipv6)}
        super().__init__(Path(programs[0][-1]), folder)
        self.backup = folder / "backup"
        self.backup.mkdir()
        self.programs = {}
        self.hardware = ExitStack()
        self.disks: dict[Node, Disk] = {}
        for number, (name, host) in enumerate(self.hosts.items(), start=1):
            node = self.add(name)
            node.host = f"[{host.address}]" if ipv6 else host.address
            node.flags = ["--backup-url", self.backup.as_uri(), "--backup-retention", "600s", "--memory-limit", "1GiB"]
            self.programs[name] = itertools.islice(itertools.cycle(programs), number - 1, None)
        self.write_file(self.nodes)

    def close(self) -> None:
        super().close()
        self.hardware.close()

    def simulate(self, condition: Condition) -> None:
        """Moves the members to simulated links and disks. They must not have been started."""
        network = self.hardware.enter_context(simulated_network(list(self.hosts.values())))
        for node in self.nodes:
            node.folder = self.folder / node.name
            self.disks[node] = self.hardware.enter_context(mounted_disk(node.folder, has_journal=condition.has_journal))
            node.data.mkdir()
        condition.apply(network, list(self.disks.values()))
        # The intended leader and a slow follower must be eligible for crashes, so neither is listed first.
        self.write_file(reversed(self.nodes))

    def start(self, node: Node) -> None:
        *emulator, program = next(self.programs[node.name])
        self.binary, node.wrapper = Path(program), [*self.hosts[node.name].wrapper(), *emulator]
        super().start(node)

    def victim(self) -> Node:
        """The leader, unless that is the first member."""
        leader = self.leader()
        return leader if leader is not self.listed[0] else random.choice(self.listed[1:])

    def kill_and_start(self, nodes: list[Node]) -> None:
        for node in nodes:
            node.kill()
        self.pause(OUTAGE_SECONDS)
        for node in nodes:
            self.start(node)


def a_member_is_killed(site: Site) -> None:
    site.kill_and_start([site.victim()])


def a_majority_is_killed(site: Site) -> None:
    site.kill_and_start(site.listed[1:])


def the_leader_freezes(site: Site) -> None:
    leader = site.leader()
    leader.send(signal.SIGSTOP)
    site.pause(OUTAGE_SECONDS)
    leader.send(signal.SIGCONT)


def the_leader_reaches_only_clients(site: Site) -> None:
    leader = site.leader()
    for verb, seconds in (("add", OUTAGE_SECONDS), ("delete", 0)):
        for other in set(site.listed) - {leader}:
            ip(f"-n {leader.name} route {verb} blackhole {other.host.strip('[]')}")
            ip(f"-n {other.name} route {verb} blackhole {leader.host.strip('[]')}")
        site.pause(seconds)


def a_member_is_restarted(site: Site) -> None:
    node = site.victim()
    node.send(signal.SIGTERM)
    if node.process:
        node.process.wait(120)
    node.has_exited()
    site.start(node)


def a_volume_is_lost(site: Site) -> None:
    node = site.victim()
    node.destroy()
    site.start(node)


def an_old_copy_is_put_back(site: Site) -> None:
    node = site.victim()
    node.kill()
    copy = shutil.copytree(node.data, node.folder / "copy")
    site.start(node)
    site.settle()
    site.pause(OUTAGE_SECONDS)
    node.destroy()
    copy.replace(node.data)
    site.start(node)
    site.pause(OUTAGE_SECONDS)


def the_members_file_is_cut_short(site: Site) -> None:
    site.leader().write_file(site.text.splitlines()[0])
    site.pause(2 * OUTAGE_SECONDS)
    site.write_file(site.listed)


def the_backup_is_read_only(site: Site) -> None:
    subprocess.run(["mount", "--bind", "--read-only", site.backup, site.backup], check=True)
    try:
        site.pause(OUTAGE_SECONDS)
    finally:
        subprocess.run(["umount", "--lazy", site.backup], check=True)


def the_disk_of_the_leader_stalls(site: Site) -> None:
    site.disks[site.leader()].stall(OUTAGE_SECONDS)
    site.pause(OUTAGE_SECONDS)


def all_disks_stall(site: Site) -> None:
    for disk in site.disks.values():
        disk.stall(OUTAGE_SECONDS)
    site.pause(OUTAGE_SECONDS)


# These require simulated disks.
DISK_ACCIDENTS: list[Callable[[Site], None]] = [the_disk_of_the_leader_stalls, all_disks_stall]
ACCIDENTS: list[Callable[[Site], None]] = [
    a_member_is_killed,
    a_majority_is_killed,
    the_leader_freezes,
    the_leader_reaches_only_clients,
    a_member_is_restarted,
    a_volume_is_lost,
    an_old_copy_is_put_back,
    the_members_file_is_cut_short,
    the_backup_is_read_only,
]
