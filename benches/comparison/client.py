"""One run of the load generator. Its progress lines mark the time in which resources are counted."""

import contextlib
import json
import math
import signal
import subprocess
import threading

from .clusters import ZooKeeperCluster
from .process import Failure, cpu_seconds, device_bytes_written, resident_bytes, spawn, wait_until

GO_WORKLOADS = ("put", "range")


class Client:
    """A running `quorate bench`, or its twin in Go or for ZooKeeper. Keyword arguments become its flags."""

    def __init__(self, cluster, workload, expects_failover=False, **flags):
        self.cluster = cluster
        self.progress = None
        self.samples = []
        self.complaint = ""
        flags = {"conns": math.ceil(flags.get("clients", 1) / 10), "timeout": "20s", **flags}
        flags["endpoints"] = cluster.endpoints()
        if cluster.system.go_client and workload in GO_WORKLOADS:
            program = [cluster.system.go_client]
            flags["balance"] = expects_failover
        else:
            program = cluster.system.client
            flags |= {"output": "json", "progress": "json"}
        words = [
            f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}") for name, value in flags.items()
        ]
        words += cluster.client_tls.client_flags() if cluster.client_tls else []
        self.process = spawn([*program, workload, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.reader = threading.Thread(target=self._follow, daemon=True)
        self.reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def wait_for(self, **least):
        """Waits until fields of the progress, such as `seconds` and `answered`, have reached these values."""

        def is_reached():
            if not self.reader.is_alive():
                raise Failure(f"the client ended early: {self.complaint}")
            return self.progress and all(self.progress[name] >= value for name, value in least.items())

        wait_until(f"the client reaches {least}", is_reached, seconds=40 + least.get("seconds", 0), pause=0.02)

    def interrupt(self):
        self.process.send_signal(signal.SIGINT)

    def figures(self, exit_timeout=60):
        """Waits for the end. Returns the client's report, with the resources that were used."""
        self.reader.join(exit_timeout)
        self.cluster.check_running()
        if self.reader.is_alive():
            raise Failure(f"the client did not end within {exit_timeout:.0f} s")
        report = json.loads(self.process.stdout.read() or "{}")
        if not report.get("answered") or "error" in (report["watch"] or {}):
            raise Failure(self.complaint or "no request was answered")
        if report["missing"] or any(error.startswith("DataLoss") for error in report["errors"]):
            raise Failure(f"wrong answers: {report['missing']} keys are missing; {report['errors']}")
        return report | self._resources(report["answered"])

    def _follow(self):
        for line in self.process.stderr:
            # The Go client also logs its failed requests as JSON.
            if not line.startswith("{") or '"phase":' not in line:
                self.complaint += line
            elif (progress := json.loads(line))["phase"] == "load":
                # A member may be killed at any moment.
                with contextlib.suppress(OSError):
                    self.samples.append(self._sample())
                self.progress = progress

    def _sample(self):
        pids = [process.pid for process in list(self.cluster.processes.values())]
        return {
            "members": {pid: cpu_seconds(pid) for pid in pids},
            "client": cpu_seconds(self.process.pid),
            "memory": max(map(resident_bytes, pids), default=0),
            "written": device_bytes_written(self.cluster.directory),
        }

    def _resources(self, answered):
        first, last = self.samples[0], self.samples[-1]
        latest = {pid: seconds for sample in self.samples for pid, seconds in sample["members"].items()}
        return {
            "cpu_us": (sum(latest.values()) - sum(first["members"].values())) * 1e6 / answered,
            "client_cpu_us": (last["client"] - first["client"]) * 1e6 / answered,
            "memory_bytes": max(sample["memory"] for sample in self.samples),
            "written_bytes": None if first["written"] is None else (last["written"] - first["written"]) / answered,
        }


def measure(cluster, workload, seconds, **flags):
    with Client(cluster, workload, duration=f"{seconds:f}s", **flags) as client:
        figures = client.figures(exit_timeout=90 + seconds)
        # The Go client retries a failed read, and only logs the failure.
        if figures["failed"] or "retrying of unary invoker failed" in client.complaint:
            raise Failure(client.complaint or str(figures["errors"]))
        return figures


def write(cluster, workload, exit_timeout=90, **flags):
    """Writes the data that a measurement needs. No request may fail."""
    with Client(cluster, workload, **flags) as client:
        figures = client.figures(exit_timeout)
        if figures["failed"]:
            raise Failure(client.complaint)
        return figures


def fill(cluster, keys, **flags):
    if isinstance(cluster, ZooKeeperCluster):
        flags["total"] = math.ceil(keys / 100)
    write(cluster, "fill", exit_timeout=90 + keys / 30_000, clients=16, conns=1, key_space=keys, **flags)


def prime(cluster, keys):
    """Writes about 6 MB. A new cluster does some work only once: Quorate trains its first dictionary."""
    fill(cluster, keys, total=200)
