"""Three managed members with a backup, each in a network namespace, and the faults and mistakes that happen to them."""

import itertools
import random
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from launcher import Cluster, Node

OUTAGE_SECONDS = 5


def ip(words: str) -> None:
    subprocess.run(["ip", *words.split()], check=True)


class Site(Cluster):
    """The first member is never restarted before the end, so that a leak shows in it."""

    def __init__(self, programs: list[list[str]], folder: Path, *, ipv6: bool) -> None:
        """`programs` are commands. Each start of a member takes the next one."""
        ip("link set lo up")
        super().__init__(Path(programs[0][-1]), folder)
        self.backup = folder / "backup"
        self.backup.mkdir()
        self.programs = {}
        # These ranges are reserved for documentation.
        prefix, suffix = ("2001:db8::", "/64 nodad") if ipv6 else ("192.0.2.", "/24")
        ip("link add switch up type bridge")
        ip(f"address add dev switch {prefix}99{suffix}")
        for number, name in enumerate(["n1", "n2", "n3"], start=1):
            node = self.add(name)
            node.host = f"[{prefix}{number}]" if ipv6 else f"{prefix}{number}"
            node.flags = ["--backup-url", self.backup.as_uri(), "--backup-retention", "10m", "--memory-limit", "1GiB"]
            self.programs[name] = itertools.islice(itertools.cycle(programs), number - 1, None)
            ip(f"netns add {name}")
            ip(f"link add {name} up master switch type veth peer name eth0 netns {name}")
            ip(f"-n {name} address add dev eth0 {prefix}{number}{suffix}")
            ip(f"-n {name} link set eth0 up")
            ip(f"-n {name} link set lo up")
            if ipv6:
                ip(f"-n {name} -4 address flush lo")
        self.write_file(self.nodes)

    def start(self, node: Node) -> None:
        *emulator, program = next(self.programs[node.name])
        self.binary, node.wrapper = Path(program), ["nsenter", f"--net=/run/netns/{node.name}", *emulator]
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
