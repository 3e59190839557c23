"""Runs one job as the first process of its namespaces. If it fails, the last line of its output is the reason."""

import json
import pickle
import signal
import sys
import traceback
from collections.abc import Callable
from pathlib import Path

from ..process import Failure
from . import bulk, costs, elections, latency
from .api import RpcError
from .catalog import CONDITION_TITLES, Figures, Job

MEASUREMENTS: dict[str, Callable[[Job], Figures]] = {
    **dict.fromkeys(CONDITION_TITLES, latency.under_condition),
    "follower-read": latency.follower_read,
    "leader-read": latency.leader_read,
    "failed-reads": latency.failed_reads,
    "catch-up": bulk.catch_up,
    "listing": bulk.listing,
    "failover": elections.failover,
    "stalls": elections.stalls,
    "idle-cost": costs.idle,
    "lease-cost": costs.leases,
}


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    job: Job = pickle.loads(Path(sys.argv[1]).read_bytes())
    try:
        job.result.write_text(json.dumps(MEASUREMENTS[job.scenario](job)))
    except (Failure, OSError, RpcError) as error:
        traceback.print_exc()
        sys.exit(" ".join(str(error).split()))


if __name__ == "__main__":
    main()
