"""Runs each scenario in a worker process with private namespaces, and records its result."""

import json
import os
import pickle
import signal
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from hardware.isolation import UNSHARE

from .. import install
from ..process import ROOT, Failure, say, spawn
from ..results import Results
from ..systems import System
from .catalog import CONCURRENT, EXCLUSIVE, Figures, Job

GRPC_PACKAGE = "grpcio-tools"
TIMEOUT_SECONDS = 900
STOP_SECONDS = 15
# Starting a cluster takes more CPU time than running it, so concurrent workers start one after another.
START_INTERVAL_SECONDS = 1


@dataclass
class Worker:
    job: Job
    process: subprocess.Popen[str]
    began: float

    def is_finished(self) -> bool:
        return self.process.poll() is not None or time.monotonic() > self.began + TIMEOUT_SECONDS

    def figures(self) -> Figures:
        if self.process.returncode is None:
            raise Failure(f"timed out after {TIMEOUT_SECONDS} s; see {self.job.logs}")
        if self.process.returncode:
            lines = (self.job.logs / "worker.log").read_text(errors="replace").splitlines()
            reason = lines[-1] if lines else f"exit status {self.process.returncode}"
            raise Failure(f"{reason}; see {self.job.logs}")
        figures: Figures = json.loads(self.job.result.read_text())
        return figures

    def stop(self) -> None:
        if self.process.poll() is not None:
            return
        os.killpg(self.process.pid, signal.SIGTERM)
        try:
            self.process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


def compare(systems: list[System], options: Namespace, results: Results) -> None:
    for number in range(options.rounds):
        order = systems[::-1] if number % 2 else systems
        for scenario in EXCLUSIVE:
            if scenario in options.scenarios:
                for system in order:
                    run_together([(scenario, system)], number, options, results)
        if concurrent := [scenario for scenario in CONCURRENT if scenario in options.scenarios]:
            say(f"running concurrently: {', '.join(concurrent)}")
            run_together([(scenario, system) for scenario in concurrent for system in order], number, options, results)


def run_together(steps: list[tuple[str, System]], number: int, options: Namespace, results: Results) -> None:
    with ExitStack() as cleanup:
        workers = []
        for scenario, system in steps:
            workers.append(cleanup.enter_context(started_worker(scenario, system, number, options)))
            time.sleep(START_INTERVAL_SECONDS)
        while workers:
            time.sleep(0.2)
            for worker in list(filter(Worker.is_finished, workers)):
                with results.step("simulated", worker.job.system.name, worker.job.scenario, number, worker.began) as figures:
                    figures |= worker.figures()
                workers.remove(worker)


@contextmanager
def started_worker(scenario: str, system: System, number: int, options: Namespace) -> Iterator[Worker]:
    python = install.pypi(GRPC_PACKAGE) / "bin/python"
    logs = options.out / "logs" / f"{scenario}-{system.name}-{number}"
    logs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f"{scenario}-", dir=options.data_dir) as scratch:
        job = Job(scenario, system, options.quick, Path(scratch), logs)
        job_file = job.scratch / "job"
        job_file.write_bytes(pickle.dumps(job))
        command = [*UNSHARE, python, "-m", "comparison.simulated.worker", job_file]
        with (logs / "worker.log").open("w") as log:
            process = spawn(command, cwd=ROOT / "benches", stdout=log, stderr=log, start_new_session=True)
        worker = Worker(job, process, time.monotonic())
        try:
            yield worker
        finally:
            worker.stop()
