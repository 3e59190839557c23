"""Shifts the wall clock of processes with libfaketime. Their monotonic clock is not affected."""

import os
from pathlib import Path

from launcher import Skipped

LIBFAKETIME = os.environ.get("LIBFAKETIME") or next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
HOUR = 3600
DAY = 24 * HOUR


class FakeClock:
    """An offset from the real time, which can change while the processes run."""

    def __init__(self, file: Path) -> None:
        if not LIBFAKETIME:
            raise Skipped("libfaketime is not installed")
        self.file = file
        self.set(0)
        # The prefix of a command that uses this clock.
        self.wrapper = ["/usr/bin/env", f"LD_PRELOAD={LIBFAKETIME}", f"FAKETIME_TIMESTAMP_FILE={file}"]
        self.wrapper += ["FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        # The library keeps a semaphore and shared memory, which outlive a killed process.
        self.wrapper += ["FAKETIME_DISABLE_SHM=1"]

    def set(self, offset_seconds: int) -> None:
        draft = self.file.with_suffix(".new")
        draft.write_text(f"{offset_seconds:+}\n")
        draft.replace(self.file)
