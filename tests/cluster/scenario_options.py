"""Command-line options of the scenario tests.

pytest.ini loads this module as a plugin. If a conftest.py defined the options, pytest would mistake the value in
`--quorate PATH` for a test path, and look for conftest.py only there.
"""

import argparse
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("quorate", "all scenarios").addoption
    add("--quorate", metavar="PATH", help="binary to test (default: target/release/quorate)")
    add("--seed", type=int, default=1, metavar="N", help="first random seed (default: 1)")
    add("--seeds", type=positive, default=1, metavar="N", help="run each scenario with N consecutive seeds")
    add("--save-logs", metavar="DIR", help="copy the complete member logs of failed scenarios to this directory")

    add = parser.getgroup("healing", "healing scenarios").addoption
    add("--volumes", type=positive, default=3, metavar="N", help="volumes to destroy in succession (default: 3)")
    add("--megabytes", type=non_negative, default=1, metavar="N", help="data to write before the fault (default: 1)")

    add = parser.getgroup("backup", "backup scenarios").addoption
    add("--store", action="append", choices=["directory", "s3", "azure"], help="use only this store (repeatable)")
    add("--old-quorate", metavar="PATH", help="binary of the earlier release that .ci/steps.sh names for the suite")
    add("--long", action="store_true", help="apply more load and enforce time limits; needs an idle machine")
    add("--restores", type=positive, metavar="N", help="restores per history (default: 6, or 250 with --long)")

    add = parser.getgroup("application", "application scenarios").addoption
    add("--application", metavar="PATH", help="binary of the example tally (default: target/debug/examples/tally)")

    add = parser.getgroup("migration", "migration scenarios").addoption
    add("--etcd", default="etcd", metavar="PATH", help="etcd binary, next to its etcdctl (default: from PATH)")
    add("--newer-etcd", metavar="PATH", help="etcd 3.5 binary, for the scenarios that upgrade etcd 3.4")
    add("--cutovers", type=positive, default=10, metavar="N", help="cutovers and rollbacks in succession (default: 10)")
    add("--faults", type=positive, default=200, metavar="N", help="random faults to inject (default: 200)")

    add = parser.getgroup("sequences", "random sequences of operations").addoption
    add("--steps", type=positive, default=10, metavar="N", help="steps in each sequence (default: 10)")
    add("--kind", action="append", metavar="KIND", help="draw only this kind of deployment (repeatable)")
    add("--sequence", metavar="TEXT", help="run this sequence: KIND,SIZE[,OPTION...] STEP:SEED...")
    add("--no-shortening", action="store_true", help="report a failure without searching for a shorter sequence")


def binary_path(config: pytest.Config) -> Path:
    return Path(config.getoption("--quorate") or config.rootpath / "target/release/quorate").resolve()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def non_negative(text: str) -> int:
    if int(text) < 0:
        raise argparse.ArgumentTypeError("must be at least 0")
    return int(text)
