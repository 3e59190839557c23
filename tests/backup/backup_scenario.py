"""Creates the clusters, stores and writers of a backup scenario.

backup_costs.py also uses this module, so it must not import pytest.
"""

import random
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from backed import BackedCluster
from launcher import Cluster
from stores import Bucket, BucketRelay, Folder, Service, Store
from writer import Writer


@dataclass
class Scenario:
    binary: Path
    workdir: Path
    # Without a service, the backup goes to a directory.
    service: Service | None
    rng: random.Random
    is_long: bool
    restores: int
    cleanup: ExitStack
    # Reports a named measurement.
    record: Callable[[str, object], None] = print
    clusters: list[Cluster] = field(default_factory=list)

    def new_cluster(self, store: Store | None = None) -> BackedCluster:
        """A cluster without members, which backs up to `store` or to a new backup location."""
        number = len(self.clusters) + 1
        store = store or (Bucket(self.service) if self.service else Folder(self.workdir / f"backup-{number}"))
        cluster = BackedCluster(self.binary, self.workdir / f"cluster-{number}", store)
        self.clusters.append(cluster)
        return self.cleanup.enter_context(closing(cluster))

    def missing_url(self) -> str:
        """The URL of a bucket or a directory that does not exist."""
        return f"{self.service.scheme}://missing/folder" if self.service else str(self.workdir / "missing")

    def members(self) -> str:
        """Member names for a scenario that works with any cluster size: one member, or three with --long."""
        return "abc" if self.is_long else "a"

    def start_relay(self, cluster: BackedCluster) -> BucketRelay:
        """Puts a relay between the members and the bucket. Commands still reach the bucket directly."""
        assert self.service, "this scenario needs a bucket"
        relay = self.cleanup.enter_context(closing(BucketRelay(f"{cluster.network}.1", self.service)))
        cluster.environment |= relay.environment
        return relay

    def start_writer(self, cluster: BackedCluster) -> Writer:
        writer = self.cleanup.enter_context(closing(Writer(cluster)))
        for node in cluster.listed:
            writer.follow(node)
        return writer

    def record_duration(self, what: str, seconds: float, limit: float) -> None:
        """Reports a duration. The limit is enforced only with --long, which needs an idle machine."""
        self.record(what, f"{seconds:.2f} s")
        if self.is_long:
            assert seconds <= limit, f"{what}: {seconds:.2f} s instead of {limit} s at most"
