#!/usr/bin/env python3
"""Destroys the volumes of managed clusters of real processes, and checks that no acknowledged write is lost.

The seed decides the victims, the orders and the pauses of each scenario. It cannot decide the timing of the processes, so
a failure may need several runs to appear again. The trials need Linux, and keep their files under $TMPDIR.
"""

import argparse
import os
import random
import signal
import statistics
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from healing_scenario import Scenario
from launcher import Cluster, Failure, Skipped, interrupted
from relays import Relays
from test_volume_loss import SCENARIOS
from writer import Writer


@dataclass
class Outcome:
    report: str
    has_passed: bool
    writes: int
    healing_times: list[float]
    is_skipped: bool = False


def main() -> int:
    options = parse_options()
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: interrupted.set())
    seeds = range(options.seed, options.seed + options.trials)
    outcomes = []
    with ThreadPoolExecutor(options.jobs) as pool:
        futures = [pool.submit(run, name, seed, options) for seed in seeds for name in options.names or SCENARIOS]
        for future in as_completed(futures):
            if outcome := future.result():
                print(outcome.report, flush=True)
                outcomes.append(outcome)
    if times := [seconds for outcome in outcomes for seconds in outcome.healing_times]:
        print(
            f"{len(times)} destroyed volumes with {options.megabytes} MB voted again"
            f" after {statistics.median(times):.1f} s in the median, and {max(times):.1f} s at most"
        )
    passed = [outcome for outcome in outcomes if outcome.has_passed]
    print(f"{sum(outcome.writes for outcome in passed)} acknowledged writes were checked")
    if interrupted.is_set():
        print(f"the run was interrupted, and {len(futures) - len(outcomes)} trials have no result")
    skipped = sum(outcome.is_skipped for outcome in outcomes)
    print(f"{len(passed)} passed, {len(outcomes) - len(passed) - skipped} failed, {skipped} skipped")
    return int(len(passed) + skipped < len(futures))


def parse_options() -> argparse.Namespace:
    kinds = "\n".join(f"  {name:20}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"kinds of trials:\n{kinds}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("quorate", type=Path, metavar="QUORATE", help="the program to test")
    parser.add_argument("names", nargs="*", metavar="NAME", help="the kinds of trials to run (all)")
    parser.add_argument("--trials", type=int, default=1, metavar="N", help="trials of each kind (1)")
    parser.add_argument("--volumes", type=int, default=3, metavar="N", help="volumes that `volumes` destroys (3)")
    parser.add_argument("--megabytes", type=int, default=1, metavar="N", help="data to store before the harm (1)")
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="the first of the consecutive seeds (1)")
    parser.add_argument("--jobs", type=int, default=2, metavar="N", help="trials to run side by side (2)")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="a folder for the whole logs of failed trials")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.names if name not in SCENARIOS]:
        parser.error(f"{unknown[0]} is no kind of scenario; the kinds are {', '.join(SCENARIOS)}")
    if min(options.trials, options.volumes, options.jobs) < 1 or options.megabytes < 0:
        parser.error("--trials, --volumes and --jobs must be at least 1, and --megabytes at least 0")
    if not (options.quorate.is_file() and os.access(options.quorate, os.X_OK)):
        parser.error(f"{options.quorate} is not a program")
    return options


def run(name: str, seed: int, options: argparse.Namespace) -> Outcome | None:
    """Runs one scenario, and removes its processes and files. An interrupted scenario has no outcome."""
    if interrupted.is_set():
        return None
    began = time.monotonic()
    with (
        tempfile.TemporaryDirectory(prefix="quorate-healing-") as folder,
        closing(Cluster(options.quorate.resolve(), Path(folder))) as cluster,
        closing(Relays(cluster)) as relays,
        closing(Writer(cluster)) as writer,
    ):
        scenario = Scenario(
            cluster, writer, relays, random.Random(f"{name} {seed}"), options.volumes, options.megabytes
        )
        try:
            SCENARIOS[name](scenario)
            scenario.verify_writes()
        except Skipped as why:
            return Outcome(f"SKIPPED {name}: {why}", False, 0, [], is_skipped=True)
        except Exception as error:  # noqa: BLE001 (the other trials go on)
            # This ends the calls for which the writer still waits.
            cluster.close()
            if interrupted.is_set():
                return None
            reason = str(error) if isinstance(error, Failure) else traceback.format_exc()
            if options.logs:
                cluster.save_logs(options.logs / f"{name}-{seed}")
            return Outcome(f"FAILED {name}, seed {seed}: {reason}\n{cluster.last_lines()}", False, 0, [])
    writes = sum(map(writer.must_last, writer.acknowledged.values()))
    report = f"ok     {name}, seed {seed}: {writes} writes in {time.monotonic() - began:.0f} s"
    if scenario.healing_times:
        report += (
            f"; seconds until each voted again: {' '.join(f'{seconds:.1f}' for seconds in scenario.healing_times)}"
        )
    return Outcome(report, True, writes, scenario.healing_times)


if __name__ == "__main__":
    sys.exit(main())
