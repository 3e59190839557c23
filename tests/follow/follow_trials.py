#!/usr/bin/env python3
"""Tries `quorate ctl follow` on real processes, with an etcd or a Quorate as the old cluster."""

import argparse
import random
import re
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parent.parent / folder) for folder in ("cluster", "healing")]

from data_loss import DATA_LOSS_SCENARIOS
from faults import switch_under_faults
from launcher import temporary_folder
from pairs import OTHER, Pair
from situations import SITUATIONS


def speed(pair: Pair, revisions: int) -> str:
    """Measures how fast a follower works off a backlog in each direction, and its memory."""
    pair.start("old")
    pair.begin()
    lines = []
    for source, target in OTHER.items():
        pair.follower.kill()
        before = pair.revision(source)
        pair.succeed("bench", "put", "--clients", "100", "--total", str(revisions), "--endpoints", pair.endpoints(source))
        pair.follow()
        pair.tools.wait("the follower's turn", lambda: "replicating from" in pair.follower.log(), every=0.01)
        began = time.monotonic()
        while pair.status()["equalRevision"] < before + revisions:
            pair.tools.check()
        rate = revisions / (time.monotonic() - began)
        assert pair.follower.process
        peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pair.follower.process.pid}/status").read_text())[0]
        lines.append(f"into the {target} cluster {rate:.0f} revisions a second, proof included, in {int(peak) >> 10} MiB")
        pair.switch()
    return "; ".join(lines)


def run(options: argparse.Namespace, folder: Path, name: str, members: int, trial: Callable[[Pair], str | None]) -> bool:
    began = time.monotonic()
    with (
        tempfile.TemporaryDirectory(dir=folder) as own,
        closing(Pair(options.quorate.resolve(), options.old.resolve(), Path(own), members)) as pair,
    ):
        try:
            remark = trial(pair) or ""
        except Exception:  # noqa: BLE001 (the other trials go on)
            print(f"FAILED {name}: {traceback.format_exc()}{pair.tools.last_lines()}", flush=True)
            for cluster in (pair.tools, pair.old, pair.new) if options.logs else ():
                cluster.save_logs(options.logs / name / cluster.folder.name)
            return False
    print(f"ok     {name} in {time.monotonic() - began:.0f} s {remark}", flush=True)
    return True


def main() -> int:
    situations = {situation.__name__: situation for situation in [*SITUATIONS, *DATA_LOSS_SCENARIOS]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path, help="the program to test")
    parser.add_argument("old", type=Path, help="the program of the old cluster: etcd, with its tools beside it, or quorate")
    parser.add_argument("--only", nargs="+", choices=[*situations, "faults", "speed"], default=[*situations, "faults"])
    parser.add_argument("--faults", type=int, default=8, metavar="N", help="switches with a fault for each seed (8)")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1], metavar="N", help="they choose moments and victims (1)")
    parser.add_argument("--revisions", type=int, default=50_000, metavar="N", help="the backlog of `speed` (50000)")
    parser.add_argument("--jobs", type=int, default=4, metavar="N", help="trials to run side by side (4)")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="a folder for the whole logs of failed trials")
    options = parser.parse_args()
    trials: list[tuple[str, int, Callable[[Pair], str | None]]] = []
    for seed in options.seeds if "faults" in options.only else []:
        trials.append((f"faults-{seed}", 3, partial(switch_under_faults, chance=random.Random(seed), count=options.faults)))
    for name in options.only:
        if situation := situations.get(name):
            trials.append((name, DATA_LOSS_SCENARIOS.get(situation, 1), situation))
    if "speed" in options.only:
        trials.append(("speed", 3, partial(speed, revisions=options.revisions)))
    with temporary_folder("follow") as folder, ThreadPoolExecutor(options.jobs) as pool:
        passed = sum(pool.map(lambda trial: run(options, folder, *trial), trials))
    print(f"{passed} passed, {len(trials) - passed} failed")
    return int(passed < len(trials))


if __name__ == "__main__":
    sys.exit(main())
