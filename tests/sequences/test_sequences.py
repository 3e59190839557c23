"""Runs random sequences of operations and accidents on real clusters. CONTRIBUTING.md explains the options."""

import itertools
import os
import random
import re
import shutil
from pathlib import Path

import pytest
from drawing import BLOCK, applicable, covered, draw, generate
from installation import Programs
from layouts import KINDS, LAYOUTS, require_one_of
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


@pytest.fixture
def sequence(pytestconfig, programs, seed):
    try:
        chosen = choose_sequence(pytestconfig.getoption, programs, seed)
    except ValueError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    if chosen.layout.has("mixed") and not programs.previous:
        pytest.fail("a mixed deployment needs the previous release; pass --old-quorate=PATH", pytrace=False)
    if not chosen.layout.is_server and not programs.application.is_file():
        advice = "run `cargo build --example tally`, or pass --application=PATH"
        pytest.fail(f"{programs.application} is missing; {advice}", pytrace=False)
    return chosen


def choose_sequence(option, programs, seed):
    if option("--sequence") is not None:
        return Sequence.parse(option("--sequence"))
    kinds = option("--kind") or KINDS
    for kind in kinds:
        require_one_of("kind", kind, KINDS)
    layouts = [it for it in LAYOUTS if it.kind in kinds and (programs.previous or not it.has("mixed"))]
    return draw(seed, layouts, option("--steps"))


def test_sequence(pytestconfig, programs, seed, sequence, record_property):
    option = pytestconfig.getoption
    print(f"seed {seed}: {sequence}")

    outcome = run(sequence, programs, option("--save-logs") and Path(option("--save-logs"), f"seed{seed}"))

    if outcome.failure:
        # Shortening may exceed the test's time limit.
        print(f"The first failure, whose logs --save-logs keeps: {outcome}")
        shortest = outcome if option("--no-shortening") else shorten(outcome, programs)
        print(shortest.logs)
        steps = f"{len(shortest.sequence.steps)} of {len(sequence.steps)} steps"
        pytest.fail(f"seed {seed}, with {steps}: {shortest}", pytrace=False)
    record_property("sequence", str(sequence))
    record_property("exemptions", dict(outcome.exemptions))


def test_a_block_of_seeds_covers_every_combination():
    sequences = itertools.islice(generate(random.Random(1), LAYOUTS, 10), BLOCK)
    assert applicable(LAYOUTS) == set().union(*map(covered, sequences))


def test_the_sample_of_ci_has_every_kind_of_deployment(pytestconfig):
    steps = (pytestconfig.rootpath / ".ci/steps.sh").read_text()
    first, count, length = map(int, re.search(r"sequences (\d+) (\d+) .*--steps=(\d+)", steps).groups())
    layouts = [layout for layout in LAYOUTS if not layout.has("mixed")]
    assert {draw(seed, layouts, length).layout.kind for seed in range(first, first + count)} == set(KINDS)


def test_shortening_keeps_only_the_steps_that_cause_the_failure(monkeypatch):
    def run_without_cluster(sequence, _programs):
        names = [name for name, _ in sequence.steps]
        if "upgrade" not in names:
            return Outcome(sequence)
        return Outcome(sequence, "writes were lost: 3" if "drill" in names else "another property: 1")

    monkeypatch.setattr("sequence.run", run_without_cluster)
    failed = run_without_cluster(Sequence.parse("cluster-file,3,backup partition:1 drill:2 crash_all:3 upgrade:4"), None)
    assert str(shorten(failed, None).sequence) == "cluster-file,3,backup drill:2 upgrade:4"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "unknown kind ''"),
        ("flags", "unknown size ''"),
        ("flags,1,bakup", "unknown option 'bakup'"),
        ("flags,1,witness", "conflict"),
        ("flags,1 crash:1", "unknown step 'crash'"),
        ("flags,1 drill:1", "does not apply to flags,1"),
        ("flags,1 upgrade", "has no seed"),
    ],
)
def test_invalid_text_is_refused(text, complaint):
    with pytest.raises(ValueError, match=complaint):
        Sequence.parse(text)
