"""The report in Markdown."""

from . import limits
from .growth import AXES
from .results import METRICS, Metric, show
from .simulated import report
from .workloads import HEADLINE, LISTS, WORKLOADS

SMALL_READS = [
    Metric("median small read, ms", ("small_reads_us", "p50"), 1000),
    Metric("slowest small read, ms", ("small_reads_us", "max"), 1000),
]
WAIT = Metric("wait, ms", ("wait_seconds",), 0.001)
IDLE = Metric("CPU, % of a core", ("idle_percent",))
EXTRAS = [
    *SMALL_READS,
    WAIT,
    IDLE,
    Metric("events/s", ("watch", "per_second")),
    Metric("watchers' lag at the end, ms", ("watch", "lag_us"), 1000),
    Metric("disturbance, s", ("event_seconds",)),
]


def describe_runs(results):
    text = ""
    for run in results.runs:
        text += f"- {run['date']}, {run['machine']}: `{run['command']}`\n"
    if any(run["quick"] for run in results.runs):
        text += "\n**This is a smoke run with small data. Its figures mean nothing.**\n"
    return text + "\nEach result is the median across rounds, with the minimum and maximum in parentheses.\n"


def headline(results, is_secure):
    """One of the first two tables of docs/6-reference/performance.md."""
    systems = results.systems()
    rows = []
    metrics = METRICS | {"idle": IDLE}
    for title, (name, metric) in HEADLINE.items():
        rows.append([title, *(spread(results, system, name, metrics[metric]) for system in systems)])
    header = ["Measure on secure clusters" if is_secure else "Measure", *map(results.labels.get, systems)]
    text = describe_runs(results) + table("Compared with etcd", header, rows)
    return text + table("Failures", ["Step", "Error"], failures(results))


def summary(results):
    text = "# Benchmark results\n\n" + describe_runs(results)
    text += overview(results, "Throughput (requests/s)", METRICS["throughput"], WORKLOADS)
    text += overview(results, "Failover time (ms)", METRICS["gap"], ["outage", "outage-retry", "freeze"])
    text += lists(results)
    text += overview(results, "Hash and restart time (ms)", WAIT, ["hash", "restart"])
    text += overview(results, "CPU usage (% of a core)", IDLE, ["idle"])
    rows = [[title, spread(results, "machine", "limits", Metric("", (key,)))] for key, title in limits.TITLES.items()]
    text += table("Machine baselines", ["Operation", "Latency (µs)"], rows)
    rows = [["1,024", spread(results, "quorate", "durable", METRICS["throughput"])]]
    text += table("Library throughput with logs on disk", ["Callers", "Commits/s"], rows)
    text += simulated(results, report.SUMMARY)
    return text + cores(results) + table("Failures", ["Step", "Error"], failures(results))


def details(results):
    text = "".join([*(workload(results, name) for name in WORKLOADS), *(growth(results, name) for name in AXES)])
    return text + simulated(results, report.DETAILS)


def simulated(results, sections):
    systems = results.systems()
    text = ""
    for title, rows in sections.items():
        cells = [[row.title, *(spread(results, system, row.scenario, row) for system in systems)] for row in rows]
        text += table(title, ["Measurement", *map(results.labels.get, systems)], cells)
    return text


def overview(results, title, metric, names):
    systems = results.systems()
    rows = [
        [WORKLOADS[name].title, *(spread(results, system, name, metric) for system in systems)]
        for name in names
    ]
    return table(title, ["Workload", *map(results.labels.get, systems)], rows)


def lists(results):
    systems = results.systems()
    rows = [(WORKLOADS[name].title, name, METRICS["p50"]) for name in LISTS]
    rows += [(metric.title.removesuffix(", ms"), "list-reads", metric) for metric in SMALL_READS]
    rows = [[title, *(spread(results, system, name, metric) for system in systems)] for title, name, metric in rows]
    return table("List latency (ms)", ["Workload", *map(results.labels.get, systems)], rows)


def cores(results):
    first = next(iter(results.figures("quorate", "cores").values()), {})
    counts = first.get("quorate", {})
    rows = [
        [core, *(spread(results, "quorate", "cores", Metric("", (core, count))) for count in counts)] for core in first
    ]
    return table("Consensus throughput (commits/s)", ["Library", *(f"{count} outstanding" for count in counts)], rows)


def failures(results):
    for record in results.records:
        if error := record.get("error") or record["figures"].get("errors"):
            yield [f"{record['system']}, {record['name']}, {record['number']}", str(error).replace("|", "/")]


def workload(results, name):
    metrics, rows = [*METRICS.values(), *EXTRAS], []
    for system in results.systems():
        if rounds := results.figures(system, name).values():
            medians = [show(results.median(system, name, metric)) for metric in metrics]
            failed = sum(figures["failed"] for figures in rounds)
            rows.append([results.labels[system], *medians, show(failed), show(len(rounds))])
    header = ["system", *(metric.title for metric in metrics), "failed requests, all rounds", "rounds"]
    return table(WORKLOADS[name].title.capitalize(), header, rows)


def growth(results, name):
    metrics = METRICS.values()
    rows = [
        [f"{results.labels[system]}, {kind}", show(point), *(show(metric.of(figures[kind])) for metric in metrics)]
        for system in results.systems()
        for kind in ("put", "read")
        for point, figures in results.figures(system, name).items()
        if kind in figures
    ]
    title = AXES[name].title
    return table(f"Growth: {title}", ["Workload", title, *(metric.title for metric in metrics)], rows)


def spread(results, system, name, metric):
    values, median = results.values(system, name, metric), show(results.median(system, name, metric))
    return f"{median} ({show(min(values))} to {show(max(values))})" if len(values) > 1 else median


def table(title, header, rows):
    """A section with a table, without the rows and columns that have no figures."""
    nothing = {show(None)}
    rows = [row for row in rows if set(row[1:]) != nothing]
    if not rows:
        return ""
    columns = [[name, "---", *cells] for name, *cells in zip(header, *rows) if set(cells) != nothing]
    return f"\n## {title}\n\n" + "".join(f"| {' | '.join(line)} |\n" for line in zip(*columns))
