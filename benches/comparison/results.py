"""results.json: one record for each step, saved as soon as the step has ended."""

import contextlib
import json
import statistics
import time
from dataclasses import dataclass

from .process import Failure, say
from .systems import NAMES


@dataclass
class Metric:
    title: str
    # The keys that lead to it in a record's figures.
    path: tuple
    divisor: float = 1

    def of(self, figures):
        for key in self.path:
            figures = (figures or {}).get(key)
        return None if figures is None else figures / self.divisor


METRICS = {
    "throughput": Metric("requests/s", ("per_second",)),
    "p50": Metric("p50, ms", ("latency_us", "p50"), 1000),
    "p99": Metric("p99, ms", ("latency_us", "p99"), 1000),
    "p999": Metric("p99.9, ms", ("latency_us", "p99.9"), 1000),
    "slowest": Metric("slowest, ms", ("latency_us", "max"), 1000),
    "cpu": Metric("members' CPU, µs/request", ("cpu_us",)),
    "client-cpu": Metric("client's CPU, µs/request", ("client_cpu_us",)),
    "memory": Metric("largest member, MB", ("memory_bytes",), 1e6),
    "written": Metric("bytes written/request", ("written_bytes",)),
    "gap": Metric("longest gap, ms", ("longest_gap_us",), 1000),
}


def show(number):
    if number is None:
        return "–"
    return f"{number:,.0f}" if number >= 100 else f"{number:.3g}"


class Results:
    """A record has a part, a system, a name, a number (its round or point), and figures or an error."""

    def __init__(self, directory):
        self.path = directory / "results.json"
        self.runs, self.labels, self.records = [], {}, []
        self.failures = 0
        if self.path.exists():
            try:
                saved = json.loads(self.path.read_text())
                self.runs, self.labels, self.records = saved["runs"], saved["labels"], saved["records"]
            except (ValueError, KeyError, TypeError) as error:
                raise Failure(f"{self.path} holds no results ({error}): give another directory") from error

    @contextlib.contextmanager
    def step(self, part, system, name, number=0, began=None):
        """Yields a dictionary for the figures. An error is recorded, and the run goes on after the block."""
        key = {"part": part, "system": system, "name": name, "number": number}
        figures, began = {}, began or time.monotonic()
        try:
            yield figures
            outcome = {"figures": figures}
            note = f"{show(figures['per_second'])}/s" if "per_second" in figures else "done"
        except Exception as error:
            outcome = {"error": " ".join((str(error) if isinstance(error, Failure) else repr(error)).split())}
            note = f"FAILED: {outcome['error']}"
            self.failures += 1
        self.records = [record for record in self.records if not key.items() <= record.items()]
        self.records.append(key | outcome)
        self.save()
        say(f"{part:<9} {system:<11} {name:<13} {number:>8} {time.monotonic() - began:5.1f} s  {note}")

    def save(self):
        partial = self.path.with_suffix(".partial")
        partial.write_text(json.dumps({"runs": self.runs, "labels": self.labels, "records": self.records}) + "\n")
        partial.replace(self.path)

    def systems(self):
        return [name for name in NAMES if name in self.labels]

    def figures(self, system, name):
        """The figures of the steps that succeeded, by their numbers."""
        found = (record for record in self.records if (record["system"], record["name"]) == (system, name))
        return dict(sorted((record["number"], record["figures"]) for record in found if "figures" in record))

    def values(self, system, name, metric):
        values = map(metric.of, self.figures(system, name).values())
        return [value for value in values if value is not None]

    def median(self, system, name, metric):
        values = self.values(system, name, metric)
        return statistics.median(values) if values else None
