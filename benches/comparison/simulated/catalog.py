"""The names of the scenarios, and the input and output of a worker."""

from dataclasses import dataclass
from pathlib import Path

from ..systems import System

Figures = dict[str, float]

CONDITION_TITLES = {
    "cloud": "Cloud disks in three zones",
    "slow-disk": "Slow disks (40 ms fsync)",
    "slow-leader": "Slow leader (100 ms fsync)",
    "slow-follower": "Slow follower (100 ms fsync)",
    "regions": "Three regions (RTT 60 to 140 ms)",
}
# These are sensitive to competition for the CPU, so each has the machine to itself.
EXCLUSIVE = [*CONDITION_TITLES, "follower-read", "leader-read", "catch-up", "listing"]
# These mostly wait, so they all run at the same time. The longest comes first.
CONCURRENT = ["failover", "stalls", "idle-cost", "lease-cost", "failed-reads"]
SCENARIOS = EXCLUSIVE + CONCURRENT


@dataclass(frozen=True)
class Job:
    scenario: str
    system: System
    quick: bool
    # A temporary directory, which the runner removes.
    scratch: Path
    logs: Path

    @property
    def result(self) -> Path:
        return self.scratch / "figures.json"
