"""Runs and shortens sequences of steps."""

import tempfile
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from subprocess import TimeoutExpired

import accident_steps  # noqa: F401 - It registers its steps, and those of `operator_steps`.
from bootstrap import bootstrap
from installation import Installation, Programs
from launcher import Failure, Unanswered, interrupted
from layouts import Layout, require_one_of
from machine_network import private_network
from properties import check_all, follow_advice
from steps import STEPS
from world import World


@dataclass(frozen=True)
class Sequence:
    """Each step has its own seed, so it makes the same choices if other steps are removed."""

    layout: Layout
    steps: tuple[tuple[str, int], ...]

    @classmethod
    def parse(cls, text: str) -> "Sequence":
        first, *words = text.split() or [""]
        layout = Layout.parse(first)
        steps = []
        for word in words:
            name, _, seed = word.partition(":")
            require_one_of("step", name, sorted(STEPS))
            if not STEPS[name].applies_to(layout):
                raise ValueError(f"the step {name} does not apply to {layout}; see its `@step` for what it needs")
            if not seed.isdecimal():
                raise ValueError(f"{word!r} has no seed; write {name}:1, for example")
            steps.append((name, int(seed)))
        return cls(layout, tuple(steps))

    def __str__(self) -> str:
        return " ".join([str(self.layout), *(f"{name}:{seed}" for name, seed in self.steps)])


@dataclass
class Outcome:
    """`sequence` ends with the step that has failed."""

    sequence: Sequence
    failure: str | None = None
    transcript: list[str] = field(default_factory=list)
    logs: str = ""
    exemptions: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        commands = "".join(f"\n  {line}" for line in self.transcript)
        return f"{self.failure}{commands}\nRepeat it with the same binaries and --sequence '{self.sequence}'"

    def fails_like(self, other: "Outcome") -> bool:
        """The text before the first colon names the property."""
        return bool(self.failure and other.failure and self.failure.split(":")[0] == other.failure.split(":")[0])


def run(sequence: Sequence, programs: Programs, logs: Path | None = None) -> Outcome:
    with (
        tempfile.TemporaryDirectory(prefix="quorate-sequence-") as folder,
        private_network() as network,
        closing(Installation(sequence.layout, programs, network, Path(folder))) as cluster,
    ):
        world = World(cluster)
        outcome = Outcome(
            replace(sequence, steps=()), transcript=cluster.transcript, exemptions=world.ledger.exemptions
        )
        try:
            cluster.transcript.append("# bootstrap")
            bootstrap(world)
            follow_advice(world)
            check_all(world)
            for count, (name, seed) in enumerate(sequence.steps, 1):
                outcome.sequence = replace(sequence, steps=sequence.steps[:count])
                cluster.transcript.append(f"# {name}")
                world.begin_step(seed)
                with world.ledger.load():
                    STEPS[name].action(world)
                    cluster.start_stopped()
                    follow_advice(world)
                world.ledger.is_split = False
                check_all(world)
                cluster.check()
        # The last three mean that a command has hung, or has printed something unexpected.
        except (Failure, Unanswered, AssertionError, TimeoutExpired, KeyError, ValueError) as error:
            has_message = isinstance(error, Failure | AssertionError)
            outcome.failure = str(error) if has_message else f"{type(error).__name__}: {error}"
            outcome.logs = cluster.last_lines()
            if logs:
                cluster.save_logs(logs)
                (logs / "report").write_text(f"{outcome}\n")
        return outcome


def shorten(failed: Outcome, programs: Programs) -> Outcome:
    """Removes each earlier step without which the sequence fails in the same way."""
    if len(failed.sequence.steps) < 2:
        return failed
    alone = run(replace(failed.sequence, steps=failed.sequence.steps[-1:]), programs)
    if alone.fails_like(failed):
        return alone
    for index in reversed(range(len(failed.sequence.steps) - 1)):
        steps = failed.sequence.steps
        if interrupted.is_set() or index >= len(steps) - 1:
            continue
        attempt = run(replace(failed.sequence, steps=steps[:index] + steps[index + 1 :]), programs)
        if attempt.fails_like(failed):
            failed = attempt
    return failed
