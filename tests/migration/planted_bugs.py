#!/usr/bin/env -S python3 -B
"""Shows that test_random_faults.py finds bugs in the real code.

It builds one binary from a copy of the workspace that has all the bugs below, of which $PLANTED_BUG enables one. For
each bug, the test must report a violated invariant. Any other failure does not count.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/cluster"))

from migration_clients import LOST_WRITES, SPLIT_BRAIN


class Bug(NamedTuple):
    """Runs `statement` directly after the text `anchor`."""

    file: str
    anchor: str
    statement: str


BUGS = {
    "fence-keeps-connections": Bug("crates/proxy/src/gate.rs", "revoked.push(policy.clients.clone());", "revoked.pop();"),
    "drain-is-skipped": Bug(
        "crates/replicator/src/driver/drain.rs",
        "async fn drain(&self) -> Result<Outcome> {",
        "return Ok(Outcome::Drained { verified: 0, source: 0, replica: 0 });",
    ),
    # The remaining bugs have no effect without a fault.
    "route-is-not-durable": Bug(
        "crates/proxy/src/server.rs",
        "async fn store(self: &Arc<Self>, state: State) -> Result<(), Error> {",
        "if state.route() != Route::To(Side::Old) { return Ok(()); }",
    ),
    "abort-unfences-replica": Bug(
        "crates/migration/src/replicator.rs", "next.refusal = Some(reason.to_string());", "next.is_closed = false;"
    ),
    "interrupted-attempt-commits": Bug(
        "crates/migration/src/replicator.rs",
        "next.follower = id;",
        "if found.phase() == Phase::Draining { next = advance(&next, Phase::Settling, found.source().other()); }",
    ),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options, such as --etcd=PATH, are passed to pytest.")
    parser.add_argument("--bug", action="append", choices=BUGS, help="try only this bug (repeatable)")
    parser.add_argument("--binary", type=Path, help="use this earlier build")
    options, pytest_options = parser.parse_known_args()
    binary = options.binary or build(ROOT / "target/migration-bugs")
    if missed := [name for name in options.bug or BUGS if not is_found(name, binary, pytest_options)]:
        sys.exit(f"the test did not find: {', '.join(missed)}")


def planted_sources(root: Path) -> dict[str, str]:
    """The contents of the files that have bugs."""
    sources = {bug.file: (root / bug.file).read_text() for bug in BUGS.values()}
    for name, bug in BUGS.items():
        if sources[bug.file].count(bug.anchor) != 1:
            raise ValueError(f"{bug.file} must contain {bug.anchor!r} exactly once; update the bug {name}")
        switch = f'if std::env::var("PLANTED_BUG").is_ok_and(|bug| bug == "{name}") {{ {bug.statement} }}'
        sources[bug.file] = sources[bug.file].replace(bug.anchor, f"{bug.anchor} {switch}")
    return sources


def build(directory: Path) -> Path:
    copy = directory / "workspace"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(ROOT, copy, symlinks=True, ignore=shutil.ignore_patterns("target", ".git", "node_modules"))
    for file, text in planted_sources(ROOT).items():
        (copy / file).write_text(text)
    command = ["cargo", "build", "--release", "--package", "quorate-cli", "--target-dir", str(directory)]
    subprocess.run(command, cwd=copy, env=os.environ | {"CARGO_PROFILE_RELEASE_LTO": "off"}, check=True)
    return directory / "release/quorate"


def is_found(name: str, binary: Path, pytest_options: list[str]) -> bool:
    test = f"{Path(__file__).with_name('test_random_faults.py')}::test_random_faults"
    command = [sys.executable, "-m", "pytest", "--exitfirst", test, f"--quorate={binary}", *pytest_options]
    result = subprocess.run(command, env=os.environ | {"PLANTED_BUG": name}, capture_output=True, text=True, check=False)
    for violation in (SPLIT_BRAIN, LOST_WRITES):
        if f"Failure: {violation}" in result.stdout:
            print(f"{name}: found in round {result.stdout.count('faults left')}: {violation}", flush=True)
            return True
    print(f"{name}: not found\n{result.stdout}{result.stderr}", flush=True)
    return False


if __name__ == "__main__":
    main()
