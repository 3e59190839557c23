"""The command line."""

import argparse
import os
import shutil
import time
from pathlib import Path

from .growth import AXES
from .process import TARGET
from .simulated.catalog import SCENARIOS
from .systems import NAMES
from .workloads import HEADLINE, WORKLOADS

PARTS = ["servers", "libraries", "growth"]


def parse():
    parser = define()
    options = parser.parse_args()
    systems = [name for name in NAMES if name != "baseline" or options.baseline]
    if options.quick:
        etcd = options.etcd or shutil.which("etcd")
        systems = [name for name in systems if name in ("quorate", "baseline") or (name == "etcd" and etcd)]
        # A patient client costs etcd seven seconds.
        workloads = [name for name in WORKLOADS if name != "outage"]
        parser.set_defaults(etcd=etcd, rounds=1, seconds=0.2, jvm_warm_up=1, no_plots=True)
        parser.set_defaults(parts=["servers"], workloads=workloads)
    if options.headline:
        systems = [name for name in systems if name in ("quorate", "baseline", "etcd")]
        parser.set_defaults(parts=["servers"], workloads=[name for name, _ in HEADLINE.values()], no_plots=True)
    if options.headline and not options.quick:
        # A workload must span several uploads of the continuous backup, which are two seconds apart.
        parser.set_defaults(rounds=5, seconds=5)
    if options.scenarios:
        systems = [name for name in systems if name in ("quorate", "baseline", "etcd")]
        parser.set_defaults(parts=["simulated"], rounds=1)
    parser.set_defaults(systems=systems)
    options = parser.parse_args()
    if "baseline" in options.systems + options.growth_systems and not options.baseline:
        parser.error("the system baseline needs its program: give --baseline")
    if options.headline and not set(options.workloads) <= {name for name, _ in HEADLINE.values()}:
        parser.error("--headline supports only the workloads of its table: remove the others from --workloads")
    if options.headline and (options.parts != ["servers"] or {"zookeeper", "empty"} & set(options.systems)):
        parser.error("--headline compares only the servers of Quorate and etcd: remove --parts and other --systems")
    if options.tls and {"zookeeper", "empty"} & set(options.systems):
        parser.error("--tls is for Quorate and etcd only: add --headline, or name them in --systems")
    if options.scenarios and (options.tls or options.headline or options.parts != ["simulated"]):
        parser.error("--simulated cannot be combined with --tls, --headline or --parts")
    if options.scenarios and {"zookeeper", "empty"} & set(options.systems):
        parser.error("--simulated supports only Quorate and etcd: remove the other systems from --systems")
    return options


def define():
    parser = argparse.ArgumentParser(description="Compares Quorate with etcd, ZooKeeper and other Raft libraries.")
    add = parser.add_argument

    def add_list(flag, choices, default=None):
        text = f"some of {', '.join(choices)} (default: {default or 'all'})"
        add(flag, type=some_of(choices), default=default or list(choices), metavar="LIST", help=text)

    add_list("--parts", PARTS)
    add_list("--systems", NAMES)
    add_list("--workloads", WORKLOADS)
    add_list("--axes", AXES)
    add_list("--growth-systems", ["quorate", "baseline", "etcd", "etcd-debian"], "quorate")
    add("--rounds", type=positive(int), default=3, metavar="N", help="turns of each system (default: 3, headline: 5)")
    add("--seconds", type=positive(float), default=1.5, metavar="S", help="workload time (default: 1.5, headline: 5)")
    add(
        "--jvm-warm-up",
        type=positive(float),
        default=40,
        metavar="S",
        help="ZooKeeper's warm-up (default: %(default)s)",
    )
    add("--headline", action="store_true", help="measure the first table of the performance page with etcd's Go client")
    add(
        "--simulated",
        dest="scenarios",
        nargs="?",
        const=SCENARIOS,
        type=some_of(SCENARIOS),
        metavar="LIST",
        help=f"run one round on simulated disks and networks, as root: some of {', '.join(SCENARIOS)} (default: all)",
    )
    add("--tls", action="store_true", help="compare `quorate init` with etcd under mutual TLS and authentication")
    add("--quick", action="store_true", help="a smoke run of Quorate and the installed etcd, without plots")
    add("--quorate", type=program, metavar="BINARY", help="measure this Quorate instead of building one")
    add("--baseline", type=program, metavar="BINARY", help="measure another Quorate too")
    add("--client", type=program, metavar="BINARY", help="use the `bench` command of this Quorate")
    add("--etcd", type=program, metavar="BINARY", help="use this as the newer etcd")
    add("--no-build", action="store_true", help="use our programs as they were last built")
    add("--no-plots", action="store_true", help="write only JSON and Markdown")
    add("--install-only", action="store_true", help="build and install, but measure nothing")
    add(
        "--data-dir",
        type=directory,
        default=TARGET / "compare/data",
        metavar="DIR",
        help="a place on the disk to measure",
    )
    out = TARGET / "compare" / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
    add(
        "--out",
        type=directory,
        default=out,
        metavar="DIR",
        help="the place of the results; earlier ones there are updated",
    )
    add("--redraw", type=directory, metavar="DIR", help="only write tables and plots from DIR/results.json")
    return parser


def some_of(choices):
    def names(text):
        for name in text.split(","):
            if name not in choices:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(choices)}")
        return list(dict.fromkeys(text.split(",")))

    return names


def positive(kind):
    def number(text):
        if not 0 < kind(text) <= 500:
            raise argparse.ArgumentTypeError("it must be above 0, and at most 500")
        return kind(text)

    return number


def program(text):
    if not (path := shutil.which(text)):
        raise argparse.ArgumentTypeError(f"{text} is not a program: give the path of an executable file")
    return Path(path).absolute()


def directory(text):
    return Path(text).resolve()
