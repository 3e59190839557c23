"""The plots, as SVG and PNG. `python -m comparison.plots DIRECTORY` runs in the environment that has matplotlib."""

import math
import statistics
import sys
from pathlib import Path

import matplotlib
from matplotlib import ticker
from matplotlib.figure import Figure

from .growth import AXES
from .results import METRICS, Metric, Results, show
from .simulated.catalog import CONDITION_TITLES
from .simulated.report import REQUESTS
from .systems import NAMES
from .workloads import WORKLOADS

# Okabe and Ito's colors, which the color-blind can tell apart.
COLORS = dict(zip(NAMES, ["#0072b2", "#56b4e9", "#d55e00", "#e69f00", "#009e73", "#999999"]))
STYLE = {"font.size": 9, "svg.fonttype": "none", "axes.spines.top": False, "axes.spines.right": False}


def draw(directory):
    results = Results(directory)
    matplotlib.rcParams.update(STYLE)
    figures = {name: servers(results, name) for name in METRICS} | {"cores": cores(results)}
    figures |= {f"growth-{name}": growth(results, name) for name in AXES}
    figures["simulated"] = simulated(results)
    for name, figure in figures.items():
        if figure:
            figure.savefig(directory / f"{name}.svg")
            figure.savefig(directory / f"{name}.png", dpi=110)


def servers(results, metric):
    panels = {}
    for name, workload in WORKLOADS.items():
        is_paced = name in ("paced", "compaction", "snapshot")
        bars = [
            (results.labels[system], COLORS[system], values)
            for system in results.systems()
            if (values := results.values(system, name, METRICS[metric]))
        ]
        if bars and not (is_paced and metric == "throughput"):
            panels[workload.title] = bars
    return bar_panels(f"{METRICS[metric].title} ({'more' if metric == 'throughput' else 'less'} is better)", panels)


def cores(results):
    first = next(iter(results.figures("quorate", "cores").values()), {})
    panels = {
        f"{count} outstanding": [
            (core, COLORS.get(core, "#999999"), results.values("quorate", "cores", Metric("", (core, count), 1e6)))
            for core in first
        ]
        for count in first.get("quorate", {})
    }
    return bar_panels("millions of commits/s in one thread (more is better)", panels)


def simulated(results):
    """One panel for each condition, at the width of a page of the manual."""
    names = [name for name in CONDITION_TITLES if any(results.figures(system, name) for system in results.systems())]
    if not names:
        return None
    # The legend takes the cell after the last panel.
    rows = len(names) // 2 + 1
    figure = Figure(figsize=(8.5, 0.4 + rows * (0.7 + 0.65 * len(results.systems()))), layout="constrained")
    figure.suptitle("Median latency in ms on simulated hardware (lower is better)", fontsize=12)
    bars = {}
    for index, name in enumerate(names, 1):
        bars |= condition_panel(figure.add_subplot(rows, 2, index), results, name)
    legend = figure.add_subplot(rows, 2, len(names) + 1)
    legend.axis("off")
    note = "Three members, 30 puts/s and 30 reads/s.\nEach panel has its own scale."
    legend.legend(bars.values(), bars.keys(), title=note, loc="center left", alignment="left", frameon=False)
    return figure


def condition_panel(axes, results, name):
    """Returns the bars of each system by its label."""
    systems = [system for system in results.systems() if results.figures(system, name)]
    height = 0.8 / len(systems)
    bars = {}
    for index, system in enumerate(systems):
        values = [results.median(system, name, Metric("", (f"{request}_ms",))) for request in REQUESTS]
        positions = [row - 0.4 + index * height for row in range(len(REQUESTS))]
        label = results.labels[system]
        bars[label] = axes.barh(positions, values, height, align="edge", color=COLORS[system])
        axes.bar_label(bars[label], list(map(show, values)), padding=3, fontsize=8)
    axes.set_yticks(range(len(REQUESTS)), REQUESTS.values())
    axes.set(xticks=[], xmargin=0.15, ylim=(len(REQUESTS) - 0.3, -0.5))
    axes.set_title(CONDITION_TITLES[name], loc="left", fontsize=9, fontweight="bold")
    axes.spines["bottom"].set_visible(False)
    return bars


def bar_panels(title, panels):
    """One panel for each list of bars. A bar is a label, a color, and the values of the rounds."""
    if not panels:
        return None
    rows, most = math.ceil(len(panels) / 3), max(map(len, panels.values()))
    height = 0.75 + rows * (0.5 + 0.22 * most)
    figure = Figure(figsize=(12, height))
    figure.subplots_adjust(left=0.135, right=0.98, top=1 - 0.75 / height, bottom=0.15 / height, wspace=0.7, hspace=0.4)
    figure.suptitle(f"{title}: median and range of the rounds", y=1 - 0.1 / height, fontsize=12)
    for place, (name, bars) in enumerate(panels.items(), 1):
        axes = figure.add_subplot(rows, 3, place)
        for row, (_, color, values) in enumerate(bars):
            axes.barh(row, statistics.median(values), color=color)
            axes.hlines(row, min(values), max(values), color="black", linewidth=1)
            axes.annotate(
                show(statistics.median(values)), (max(values), row), (3, 0), textcoords="offset points", va="center"
            )
        axes.set_yticks(range(len(bars)), [label for label, _, _ in bars])
        longest = max(max(values) for _, _, values in bars) or 1
        axes.set(xticks=[], xlim=(0, longest * 1.25), ylim=(most - 0.5, -0.5))
        axes.set_title(name, loc="left", fontsize=9, fontweight="bold")
        axes.spines["bottom"].set_visible(False)
    return figure


def growth(results, name):
    series = {}
    for system in results.systems():
        for point, kinds in results.figures(system, name).items():
            for kind, figures in kinds.items():
                series.setdefault((system, kind), {})[point] = figures
    if not series:
        return None
    figure = Figure(figsize=(13, 3.4), layout="constrained")
    figure.suptitle(f"Growth with {AXES[name].title}. Theory: {AXES[name].theory}", fontsize=12)
    for axes, metric in zip(figure.subplots(1, 4), map(METRICS.get, ("throughput", "p99", "cpu", "memory"))):
        for (system, kind), points in series.items():
            style, label = "o-" if kind == "put" else "s--", f"{results.labels[system]}, {kind}"
            axes.plot(list(points), list(map(metric.of, points.values())), style, color=COLORS[system], label=label)
        axes.set(title=metric.title, xlabel=AXES[name].title, xscale="linear" if name == "members" else "log")
        if axes.dataLim.ymax > 30 * axes.dataLim.ymin:
            axes.set_yscale("log")
        else:
            axes.set_ylim(0, axes.dataLim.ymax * 1.1)
        axes.yaxis.set_major_formatter(ticker.FuncFormatter(lambda value, _: show(value)))
        axes.minorticks_off()
        axes.grid(alpha=0.3)
    figure.axes[0].legend()
    return figure


if __name__ == "__main__":
    draw(Path(sys.argv[1]))
