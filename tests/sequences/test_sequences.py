"""Runs random sequences of operations and accidents on real clusters. CONTRIBUTING.md explains the options."""

import itertools
import os
import random
import shutil
from pathlib import Path

import pytest
from drawing import BLOCK, applicable, covered, draw, generate
from installation import Programs
from layouts import LAYOUTS
from sequence import Outcome, Sequence, run, shorten

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root"),
    pytest.mark.skipif(
        not all(map(shutil.which, ["ip", "etcdctl", "openssl"])), reason="needs ip, etcdctl and openssl"
    ),
]


@pytest.fixture
def programs(pytestconfig, binary, etcd_binary):
    previous = pytestconfig.getoption("--old-quorate")
    application = pytestconfig.getoption("--application") or pytestconfig.rootpath / "target/debug/examples/tally"
    return Programs(binary, previous and Path(previous).resolve(), Path(application).resolve(), etcd_binary)


def test_sequence(pytestconfig, programs, seed, record_property):
    option = pytestconfig.getoption
    layouts = [layout for layout in LAYOUTS if programs.previous or not layout.has("mixed")]
    layouts = [layout for layout in layouts if layout.kind in (option("--kind") or [layout.kind])]
    sequence = Sequence.parse(option("--sequence")) if option("--sequence") else draw(seed, layouts, option("--steps"))
    print(f"seed {seed}: {sequence}")

    outcome = run(sequence, programs, option("--save-logs") and Path(option("--save-logs"), f"seed{seed}"))

    if outcome.failure:
        shortest = outcome if option("--no-shortening") else shorten(outcome, programs)
        print(shortest.logs)
        pytest.fail(f"seed {seed}: {shortest}", pytrace=False)
    record_property("sequence", str(sequence))
    record_property("exemptions", dict(outcome.exemptions))


def test_a_block_of_seeds_covers_every_combination():
    sequences = itertools.islice(generate(random.Random(1), LAYOUTS, 10), BLOCK)
    assert applicable(LAYOUTS) == set().union(*map(covered, sequences))


def test_shortening_keeps_only_the_steps_that_cause_the_failure(monkeypatch):
    def run_without_cluster(sequence, _programs):
        names = [name for name, _ in sequence.steps]
        if "upgrade" not in names:
            return Outcome(sequence)
        return Outcome(sequence, "writes were lost: 3" if "drill" in names else "another property: 1")

    monkeypatch.setattr("sequence.run", run_without_cluster)
    failed = run_without_cluster(Sequence.parse("flags,3 partition:1 drill:2 crash_all:3 upgrade:4"), None)
    assert str(shorten(failed, None).sequence) == "flags,3 drill:2 upgrade:4"
