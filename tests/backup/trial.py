"""What one trial has, and the checks that several trials share."""

import random
import re
import shutil
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from backed import BackedCluster, run
from launcher import Failure, Node, Skipped
from stores import Bucket, BucketRelay, Folder, Service, Store
from writer import Writer

# How long a trial watches for something that must not happen. A slow machine only makes that check weaker.
WATCH_SECONDS = 1.5
SECRET_VARIABLES = "AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"
PROGRESS_LINE = re.compile(r"quorate: read .+ of about .+ from the backup")


@dataclass
class Trial:
    binary: Path
    folder: Path
    # Without a service, the backup goes to a folder.
    service: Service | None
    chance: random.Random
    is_long: bool
    restores: int
    cleanup: ExitStack
    clusters: list[BackedCluster] = field(default_factory=list)
    figures: list[str] = field(default_factory=list)
    # The program of release 0.2.0.
    old_binary: Path | None = None

    def cluster(self, store: Store | None = None) -> BackedCluster:
        """A cluster without members, with a new place for its backup or that of another cluster."""
        number = len(self.clusters) + 1
        store = store or (Bucket(self.service) if self.service else Folder(self.folder / f"backup-{number}"))
        self.clusters.append(BackedCluster(self.binary, self.folder / f"cluster-{number}", store))
        return self.cleanup.enter_context(closing(self.clusters[-1]))

    def old(self) -> Path:
        if not self.old_binary:
            raise Skipped("it needs --old")
        return self.old_binary

    def missing_url(self) -> str:
        """The URL of a bucket or a folder that does not exist."""
        return f"{self.service.scheme}://missing/folder" if self.service else str(self.folder / "missing")

    def members(self) -> str:
        """The names of the members of a trial for which one is enough in the short form."""
        return "abc" if self.is_long else "a"

    def quick_heartbeats(self) -> list[str]:
        """The flags with which a successor waits 20 seconds in the short form, instead of 50."""
        return [] if self.is_long else ["--backup-retention", "100s"]

    def relay(self, cluster: BackedCluster) -> BucketRelay:
        """Puts a relay between the members and the bucket. Commands still reach the bucket directly."""
        if not self.service:
            raise Failure("this trial needs a bucket")
        relay = self.cleanup.enter_context(closing(BucketRelay(f"{cluster.network}.1", self.service)))
        cluster.environment |= relay.environment
        return relay

    def writer(self, cluster: BackedCluster) -> Writer:
        writer = self.cleanup.enter_context(closing(Writer(cluster)))
        for node in cluster.listed:
            writer.follow(node)
        return writer

    def measured(self, what: str, seconds: float, limit: float) -> None:
        """Reports a time. Only the long form, which needs a quiet machine, fails if it is too long."""
        self.figures.append(f"{what}: {seconds:.2f} s")
        if self.is_long and seconds > limit:
            raise Failure(f"{what}: {seconds:.2f} s instead of {limit} s at most")


def needs(program: str) -> str:
    """The path of a program without which the trial is skipped."""
    if not (path := shutil.which(program)):
        raise Skipped(f"the program {program} is not on the PATH")
    return path


def check_text(cluster: BackedCluster, text: str, *words: str) -> None:
    """Fails unless the text has the words, and no secret."""
    variables = (cluster.store.environment, cluster.environment)
    secrets = [each[name] for each in variables for name in SECRET_VARIABLES if name in each]
    secrets += re.findall(r"\S{32,}", cluster.key.read_text("latin-1").replace("\0", "")) if cluster.key else []
    if any(secret in text for secret in secrets):
        raise Failure(f"a secret is shown: {text}")
    if missing := [word for word in words if word not in text]:
        raise Failure(f"{missing[0]!r} is missing from: {text}")


def refused(cluster: BackedCluster, command: list[str], *words: str) -> None:
    """Fails unless the command, with the members' variables, fails with one line that has the words."""
    result = run(command, cluster.variables())
    # A slow machine adds lines about the progress.
    errors = [line for line in result.stderr.splitlines() if not PROGRESS_LINE.fullmatch(line)]
    if result.returncode != 1 or len(errors) != 1:
        raise Failure(f"{' '.join(command)} must fail with one line, but: {result}")
    check_text(cluster, result.stdout + result.stderr, *words)


def restore_refused(cluster: BackedCluster, flags: list[str], *words: str) -> None:
    """Checks that a restore is refused, and that it leaves an existing file as it was and nothing else."""
    folder = cluster.folder / "refused"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "old.db").write_text("an earlier file")
    for target in (["--file", str(folder / "old.db")], ["--data-dir", str(folder / "data")]):
        refused(cluster, cluster.command("restore", *flags, *target), *words)
    left = {path.name: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    if left != {"old.db": b"an earlier file"}:
        raise Failure(f"a refused restore has left or changed files: {list(left)}")


def complains(cluster: BackedCluster, node: Node, *words: str) -> None:
    """Waits until the member's finding has the words, and checks that it takes writes and logs no secret."""

    def has_words() -> bool:
        return all(word in (cluster.finding(node) or "") for word in words)

    cluster.put("despite the backup")
    cluster.wait(f"a finding of {node.name} with {words}", has_words, every=0.3)
    cluster.put("despite the finding")
    check_text(cluster, f"{cluster.finding(node)}\n{node.log()}")
