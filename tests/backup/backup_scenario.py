"""What one scenario has, and the checks that several trials share."""

import random
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from backed import BackedCluster
from launcher import Failure, Skipped
from stores import Bucket, BucketRelay, Folder, Service, Store
from writer import Writer


@dataclass
class Scenario:
    binary: Path
    workdir: Path
    # Without a service, the backup goes to a folder.
    service: Service | None
    rng: random.Random
    is_long: bool
    restores: int
    cleanup: ExitStack
    clusters: list[BackedCluster] = field(default_factory=list)
    figures: list[str] = field(default_factory=list)
    # The program of release 0.2.0.
    old_binary: Path | None = None

    def new_cluster(self, store: Store | None = None) -> BackedCluster:
        """A cluster without members, with a new place for its backup or that of another cluster."""
        number = len(self.clusters) + 1
        store = store or (Bucket(self.service) if self.service else Folder(self.workdir / f"backup-{number}"))
        self.clusters.append(BackedCluster(self.binary, self.workdir / f"cluster-{number}", store))
        return self.cleanup.enter_context(closing(self.clusters[-1]))

    def old(self) -> Path:
        if not self.old_binary:
            raise Skipped("it needs --old")
        return self.old_binary

    def missing_url(self) -> str:
        """The URL of a bucket or a folder that does not exist."""
        return f"{self.service.scheme}://missing/folder" if self.service else str(self.workdir / "missing")

    def members(self) -> str:
        """The names of the members of a scenario for which one is enough in the short form."""
        return "abc" if self.is_long else "a"

    def quick_heartbeats(self) -> list[str]:
        """The flags with which a successor waits 20 seconds in the short form, instead of 50."""
        return [] if self.is_long else ["--backup-retention", "100s"]

    def start_relay(self, cluster: BackedCluster) -> BucketRelay:
        """Puts a relay between the members and the bucket. Commands still reach the bucket directly."""
        if not self.service:
            raise Failure("this scenario needs a bucket")
        relay = self.cleanup.enter_context(closing(BucketRelay(f"{cluster.network}.1", self.service)))
        cluster.environment |= relay.environment
        return relay

    def start_writer(self, cluster: BackedCluster) -> Writer:
        writer = self.cleanup.enter_context(closing(Writer(cluster)))
        for node in cluster.listed:
            writer.follow(node)
        return writer

    def record_duration(self, what: str, seconds: float, limit: float) -> None:
        """Reports a time. Only the long form, which needs a quiet machine, fails if it is too long."""
        self.figures.append(f"{what}: {seconds:.2f} s")
        if self.is_long and seconds > limit:
            raise Failure(f"{what}: {seconds:.2f} s instead of {limit} s at most")
