"""Operations on a Helm release, with their checks, that several scenarios share."""

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import chart_backups as backups
from load import Load
from release import Release

CTL = ["quorate", "ctl", "--dial-timeout=5m", "--command-timeout=5m"]


@contextmanager
def install_under_load(release: Release, *values: str) -> Iterator[Load]:
    """Installs three members with a continuous backup, and writes to them."""
    release.install(*backups.SETTINGS, *values)
    release.voters(3)
    status = release.machine.read(f"/proc/{release.pid(release.ready(3)[0])}/status")
    assert re.search(r"^Uid:\s+65532\s", status, re.MULTILINE), f"the member does not run as user 65532: {status}"
    answer = release.kubectl("exec", "quorate-0", "--", *CTL, "put", "greeting", "hello")
    assert answer == "OK\n", "the command from the chart's notes failed"

    load = Load(release)
    try:
        load.check(3)
        yield load
    finally:
        load.stop()


def replace_volume(release: Release, load: Load, number: int = 1) -> None:
    before = release.voters(3)
    release.destroy(number)
    changed = [name for name, member in release.voters(3).items() if before[name] != member]
    assert changed == [f"{release.name}-{number}"], f"members with a new ID: {changed}"
    load.check(3)


def grow_to_five(release: Release, load: Load) -> None:
    release.upgrade("size=5")
    release.voters(5)
    load.check(5)


def kill_leader(release: Release, load: Load) -> None:
    before = release.voters(3)
    killed = release.leader()
    load.excused.add(killed.container)
    release.machine.send(signal.SIGKILL, release.pid(killed))
    release.kubectl("delete", "pod", killed.name)
    assert release.voters(3) == before, "member IDs changed"
    load.check(3)
