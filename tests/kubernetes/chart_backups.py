"""The scenes of chart_scenes.py in which a backup matters. chart.sh makes the bucket and its Secret."""

import json
import os
import re
import signal
import tempfile
import time
from contextlib import suppress
from datetime import datetime

from launcher import encode
from load import Load, missing
from release import CHART, Json, Pod, Release, attempt, expect, follow, wait_for

SETTINGS = (
    *("backup.url=s3://backups/quorate", "backup.secret=bucket", "backup.autoRestore=true"),
    *("backup.encrypt=true", "backup.retention=1d12h"),
)
MOST_LOST_SECONDS = 5
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


class Disaster:
    """The loss of all members and their volumes at one moment, under load. No member can finish its backup."""

    def __init__(self, release: Release, load: Load) -> None:
        self.release, self.load = release, load
        self.span = catches_up(release, load)
        pods = release.ready(3).values()
        load.excused.update(pod.container for pod in pods)
        processes = [pod.process() for pod in pods]
        load.flows(3)
        for process in processes:
            os.kill(process, signal.SIGSTOP)
        self.at = time.monotonic()
        # Kubernetes would restart a killed container with its old volume, so the pods are deleted first.
        names = [name for pod in pods for name in (f"pvc/data-{pod.name}", f"pod/{pod.name}")]
        release.kubectl("delete", "--wait=false", *names)
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        load.stop()
        wait_for("the old pods are gone", lambda: not load.excused & {pod.container for pod in release.pods().values()})

    def is_over(self) -> float:
        """Checks the restored cluster, and returns the age that the oldest lost write had at the disaster."""
        release, load = self.release, self.load
        release.voters(3)
        writes = [write for write in load.writes if write not in load.may_be_lost]
        lost = set(missing(release.ready(3)[0], writes))
        kept = max([self.span["last"]["revision"], *(write.revision for write in writes if write not in lost)])
        holes = [write for write in lost if write.revision <= kept]
        age = max([0, *(self.at - write.at for write in lost)])
        expect(f"only the last {len(lost)} writes are lost, those of {age:.1f} s", not holes, holes[:5])
        load.may_be_lost.update(lost)
        goes_on(release, load, self.span)
        return age


def comes_back(release: Release, load: Load) -> None:
    Disaster(release, load).is_over()


def all_lost(release: Release, load: Load) -> None:
    lost_little(Disaster(release, load).is_over())


def all_lost_without_permission(release: Release, load: Load) -> None:
    release.upgrade("backup.autoRestore=false")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    disaster = Disaster(release, load)
    waits(release, "because a backup exists")
    release.upgrade("backup.autoRestore=true")
    lost_little(disaster.is_over())


def new_release(release: Release, load: Load) -> None:
    """Nothing of the old release is left but its backup, as in another Kubernetes."""
    load.stop()
    span = catches_up(release, load)
    release.uninstall()
    settings = (*SETTINGS, "backup.autoRestore=false", "backup.url=s3://missing/quorate")
    done = attempt("helm", "install", release.name, CHART, "--timeout=5s", *(f"--set={setting}" for setting in settings))
    expect("the install does not succeed", done.returncode != 0, done)
    waits(release, "while the backup location is unreadable")
    done = attempt(*release.upgrade_command(SETTINGS[:1]), "--timeout=20s")
    expect("nor does it with the right bucket", done.returncode != 0, done)
    waits(release, "because a backup exists")
    release.upgrade("backup.autoRestore=true")
    goes_on(release, load, span)


def dead_bucket(release: Release, load: Load) -> None:
    def is_alarmed(pod: Pod) -> bool:
        metrics = pod.ask(2381, "/metrics")[1]
        lag = re.search(r"^quorate_backup_lag_seconds (\S+)", metrics, re.MULTILINE)
        return lag is not None and float(lag[1]) > 10 and 'cause="backup_behind"} 1' in metrics

    before, service = catches_up(release, load), int(os.environ["S3_PROCESS"])
    pods = release.ready(3)
    os.kill(service, signal.SIGSTOP)
    wait_for("all members have the metrics of the alert", lambda: all(map(is_alarmed, pods.values())))
    answers = [pod.ask(2381, probe) for pod in pods.values() for probe in ("/livez", "/readyz")]
    expect("a dead bucket fails no probe", all(status == 200 for status, _ in answers), answers)
    expect("all pods stay ready", release.pods() == pods, release.pods())
    release.destroy(1)
    release.voters(3)
    load.check(3)
    os.kill(service, signal.SIGCONT)
    after = catches_up(release, load)
    expect("the backup catches up without a gap", (after["lineage"], after["first"]) == (before["lineage"], before["first"]), after)


def earlier_state() -> None:
    """The backup is on a claim here."""
    release = Release("quorate")
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps(CLAIM), file=file, flush=True)
        release.kubectl("create", "-f", file.name)
    release.install("backup.claim=backups", "backup.url=quorate")
    load = Load(release)
    load.check(3)
    load.stop()
    span = catches_up(release, load)
    moment = datetime.now().astimezone().isoformat()
    mistake = release.ready(3)[0].call("kv/deleterange", key=encode("load/"), range_end=encode("load0"))
    has_revision(release, int(mistake["header"]["revision"]))
    release.destroy(0, 1, 2)
    waits(release, "because a backup exists")
    follow("Point-in-time recovery with Helm", f"TIME={moment}")
    goes_on(release, load, span)
    load.stop()
    release.uninstall()


def from_a_file() -> None:
    """The release has no continuous backup, until an upgrade turns it on."""
    release = Release("quorate")
    release.install()
    load = Load(release)
    load.check(3)
    load.stop()
    with tempfile.TemporaryDirectory() as folder:
        file = f"FILE={folder}/backup.db"
        follow("Saving a snapshot", file, "PASSWORD=unused")
        release.destroy(0, 1, 2)
        waits(release, "--initial-cluster-state existing")
        follow("Restoring a file", file)
    release.voters(3)
    load.start()
    release.upgrade("backup.url=s3://backups/later", "backup.secret=bucket")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    load.check(3)
    expect("an upgrade turns the backup on", catches_up(release, load)["lineage"] == 1)
    load.stop()
    release.uninstall()


def waits(release: Release, reason: str) -> None:
    def refusing() -> list[Pod] | None:
        pods = [pod for pod in release.pods().values() if not pod.is_leaving and reason in pod.ask(2381, "/readyz")[1]]
        return pods if len(pods) == 3 else None

    pods = wait_for(f"all members wait, and say {reason!r}", refusing)
    wait_for("the log says so too", lambda: reason in release.kubectl("logs", pods[0].name))
    expect(f"no empty cluster begins ({reason})", not any(pod.is_ready for pod in release.pods().values()))
    expect("the waiting pods pass the probe of liveness", all(pod.ask(2381, "/livez")[0] == 200 for pod in pods))


def goes_on(release: Release, load: Load, before: Json) -> None:
    """The restored cluster has the writes, takes more, and backs them up."""
    release.voters(3)
    load.start()
    load.check(3)
    after = catches_up(release, load)
    is_new = after["lineage"] == before["lineage"] + 1 and after["clusterId"] != before["clusterId"]
    expect("the backup goes on in the next lineage", is_new, (before, after))
    expect("no revision is used twice", after["first"]["revision"] > before["last"]["revision"] + 10**8, after)
    release.kubectl("exec", f"{release.name}-1", "--", "quorate", "backup", "verify")


def lost_little(seconds: float) -> None:
    expect(f"at most {MOST_LOST_SECONDS} s are lost", seconds <= MOST_LOST_SECONDS, seconds)


def catches_up(release: Release, load: Load) -> Json:
    """Waits until the backup has all writes so far, and returns its newest span."""
    return has_revision(release, max(write.revision for write in list(load.writes)))


def has_revision(release: Release, revision: int) -> Json:
    def look() -> Json | None:
        done = attempt("kubectl", "exec", f"{release.name}-0", "--", "quorate", "backup", "list", "--output=json")
        spans: list[Json] = json.loads(done.stdout)["spans"] if done.returncode == 0 else []
        newest = max(spans, key=lambda span: (span["lineage"], span["last"]["revision"]), default=None)
        return newest if newest and newest["last"]["revision"] >= revision else None

    return wait_for(f"the backup has revision {revision}", look)
