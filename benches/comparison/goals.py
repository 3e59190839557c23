"""Quorate's goals on two cores, beside the results."""

from .results import METRICS, Metric, show
from .workloads import WORKLOADS

# A workload, a metric, the system by whose figure Quorate's is divided, and the bound.
SERVER_GOALS = [
    ("put-1", "throughput", "etcd", "≥", 2.5),
    ("put-100", "throughput", "etcd", "≥", 3),
    ("put-100", "cpu", "etcd", "≤", 0.25),
    ("put-1000", "throughput", "etcd", "≥", 3),
    ("put-1000", "cpu", "etcd", "≤", 0.25),
    ("get-100", "throughput", "empty", "≥", 0.95),
    ("get-1000", "throughput", "empty", "≥", 0.95),
    ("mixed", "throughput", "etcd", "≥", 2.5),
    ("node-leases", "throughput", None, "≥", 20_000),
    ("node-leases", "p99", None, "≤", 60),
]


def rows(results):
    """Yields the work, the figure, its value for the baseline and for Quorate, the goal, and the verdict."""
    for (work, figure, value, sign, bound), baseline in zip(goals(results, "quorate"), goals(results, "baseline")):
        if value is None:
            verdict = "not measured"
        else:
            verdict = "met" if (value >= bound if sign == "≥" else value <= bound) else "**missed**"
        yield [work, figure, show(baseline[2]), show(value), f"{sign} {show(bound)}", verdict]


def goals(results, system):
    sync = results.median("machine", "limits", Metric("", ("sync_us",), 1000))
    syncs = ratio(results.median(system, "put-1", METRICS["p50"]), sync)
    yield WORKLOADS["put-1"].title, "p50, in syncs of the disk", syncs, "≤", 2

    for name, metric, other, sign, bound in SERVER_GOALS:
        figure, value = METRICS[metric].title, results.median(system, name, METRICS[metric])
        if other:
            figure += f", ratio to {results.labels.get(other, other)}"
            value = ratio(value, results.median(other, name, METRICS[metric]))
        yield WORKLOADS[name].title, figure, value, sign, bound

    slowest = max(results.values(system, "node-leases", METRICS["slowest"]), default=None)
    yield WORKLOADS["node-leases"].title, "slowest of all rounds, ms", slowest, "≤", 150

    cores = [results.median(system, "cores", Metric("", (core, "256"))) for core in ("quorate", "omnipaxos (by value)")]
    yield "core, 256 outstanding", "commits/s, ratio to OmniPaxos by value", ratio(*cores), "≥", 1
    durable = results.median(system, "durable", METRICS["throughput"])
    yield "durable library, 1,024 callers", "commits/s", durable, "≥", 1_000_000


def ratio(ours, theirs):
    return ours / theirs if ours is not None and theirs else None
