"""Named combinations of links and disks for three members."""

from dataclasses import dataclass

from .disk import Disk, DiskSpeed
from .network import LinkSpeed, Network

FAST_DISK = DiskSpeed()
CLOUD_DISK = DiskSpeed(write_ms=1, megabytes_per_second=125, iops=3000)
HARD_DISK = DiskSpeed(flush_ms=15, jitter_ms=15, megabytes_per_second=100, iops=300)
DEGRADED_DISK = DiskSpeed(flush_ms=100)
PAIRS = [(0, 1), (0, 2), (1, 2)]


@dataclass(frozen=True)
class Condition:
    """Member 0 is the intended leader."""

    # One link for each of PAIRS.
    links: tuple[LinkSpeed, ...] = (LinkSpeed(),) * 3
    # One disk for each member. If empty, the members use the machine's own disk.
    disks: tuple[DiskSpeed, ...] = (FAST_DISK,) * 3
    # Without an ext4 journal, an fsync is exactly one flush.
    has_journal: bool = False

    def apply(self, network: Network, disks: list[Disk]) -> None:
        for pair, link in zip(PAIRS, self.links, strict=True):
            network.set_speed(*pair, link)
        for disk, speed in zip(disks, self.disks, strict=True):
            disk.set_speed(speed)


CONDITIONS = {
    "cloud": Condition((LinkSpeed(rtt_ms=1),) * 3, (CLOUD_DISK,) * 3, has_journal=True),
    "slow-disk": Condition(disks=(DiskSpeed(flush_ms=40),) * 3),
    "slow-leader": Condition(disks=(DEGRADED_DISK, FAST_DISK, FAST_DISK)),
    "slow-follower": Condition(disks=(FAST_DISK, DEGRADED_DISK, FAST_DISK)),
    "regions": Condition(tuple(LinkSpeed(rtt_ms=rtt) for rtt in (60, 80, 140)), (CLOUD_DISK,) * 3, has_journal=True),
}
