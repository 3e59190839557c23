"""Backup settings and checks that the chart scenarios share. chart_cluster.py creates the bucket and its Secret."""

import json
import signal
import time

from isolated_machine import wait_for
from launcher import Json
from load import Load, missing
from release import Pod, Release

SETTINGS = (
    *("backup.url=s3://backups/quorate", "backup.secret=bucket", "backup.autoRestore=true"),
    *("backup.encrypt=true", "backup.retention=1d12h"),
)


class Disaster:
    """The loss of all members and their volumes at one moment, under load. No member can finish its backup."""

    def __init__(self, release: Release, load: Load) -> None:
        self.release = release
        self.load = load
        self.span = wait_for_backup(release, load)
        pods = release.ready(3).values()
        load.excused.update(pod.container for pod in pods)
        processes = [release.pid(pod) for pod in pods]
        load.flows(3)
        release.machine.send(signal.SIGSTOP, *processes)
        self.at = time.monotonic()
        # Kubernetes would restart a killed container with its old volume, so the pods are deleted first.
        names = [name for pod in pods for name in (f"pvc/data-{pod.name}", f"pod/{pod.name}")]
        release.kubectl("delete", "--wait=false", *names)
        # The kubelet may have killed some of the processes already.
        release.machine.attempt("kill", "-s", "SIGKILL", *map(str, processes))
        load.stop()
        wait_for("the old pods are gone", lambda: not load.excused & {pod.container for pod in release.pods().values()})

    def verify_restore(self) -> float:
        """Checks the restored cluster, and returns the age that the oldest lost write had at the disaster."""
        release = self.release
        load = self.load
        release.voters(3)
        writes = [write for write in load.writes if write not in load.may_be_lost]
        lost = set(missing(release.ready(3)[0], writes))
        kept = max([self.span["last"]["revision"], *(write.revision for write in writes if write not in lost)])
        holes = [write for write in lost if write.revision <= kept]
        age = max([0, *(self.at - write.at for write in lost)])
        print(f"{len(lost)} writes from the last {age:.1f} s were lost")
        assert not holes, f"writes before revision {kept} were lost: {holes[:5]}"
        load.may_be_lost.update(lost)
        assert_resumes(release, load, self.span)
        return age


def assert_bootstrap_blocked(release: Release, reason: str) -> None:
    def refusing() -> list[Pod] | None:
        pods = [pod for pod in release.pods().values() if not pod.is_leaving and reason in pod.ask(2381, "/readyz")[1]]
        return pods if len(pods) == 3 else None

    pods = wait_for(f"all members wait, and say {reason!r}", refusing)
    wait_for("the log says so too", lambda: reason in release.kubectl("logs", pods[0].name))
    assert not any(pod.is_ready for pod in release.pods().values()), "an empty cluster was bootstrapped"
    assert all(pod.ask(2381, "/livez")[0] == 200 for pod in pods), "a waiting pod fails its liveness probe"


def assert_resumes(release: Release, load: Load, before: Json) -> None:
    """The restored cluster has the writes, takes more, and backs them up."""
    release.voters(3)
    load.start()
    load.check(3)
    after = wait_for_backup(release, load)
    is_new = after["lineage"] == before["lineage"] + 1 and after["clusterId"] != before["clusterId"]
    assert is_new, f"the backup did not continue in the next lineage: {before} -> {after}"
    assert after["first"]["revision"] > before["last"]["revision"] + 10**8, f"revisions could be reused: {before} -> {after}"
    release.kubectl("exec", f"{release.name}-1", "--", "quorate", "backup", "verify")


def wait_for_backup(release: Release, load: Load) -> Json:
    """Waits until the backup has all writes so far, and returns its newest span."""
    return wait_for_revision(release, max(write.revision for write in list(load.writes)))


def wait_for_revision(release: Release, revision: int) -> Json:
    def look() -> Json | None:
        done = release.machine.attempt("kubectl", "exec", f"{release.name}-0", "--", "quorate", "backup", "list", "--output=json")
        spans: list[Json] = json.loads(done.stdout)["spans"] if done.returncode == 0 else []
        newest = max(spans, key=lambda span: (span["lineage"], span["last"]["revision"]), default=None)
        return newest if newest and newest["last"]["revision"] >= revision else None

    return wait_for(f"the backup has revision {revision}", look)
