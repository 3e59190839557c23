"""Draws sequences so that a few dozen consecutive seeds cover every applicable combination."""

import itertools
import random
from collections.abc import Iterable, Iterator
from functools import cache

from layouts import Layout
from sequence import Sequence
from steps import STEPS

# A step after an earlier step of the same sequence, or a step on a layout with some feature.
Combination = tuple[str, str]

# The sequences of one block of seeds are drawn together, so a seed has the same sequence in every run.
BLOCK = 100


def draw(seed: int, layouts: list[Layout], length: int) -> Sequence:
    sequences = generate(random.Random(seed // BLOCK), layouts, length)
    return next(itertools.islice(sequences, seed % BLOCK, None))


def generate(rng: random.Random, layouts: list[Layout], length: int) -> Iterator[Sequence]:
    missing: set[Combination] = set()
    while True:
        missing = missing or applicable(layouts)
        goal = rng.choice(sorted(missing))
        suitable = [layout for layout in layouts if goal in combinations_on(layout)]
        # Some kinds have many more layouts than others, and so have some sizes.
        kind, size = rng.choice(sorted({(layout.kind, layout.size) for layout in suitable}))
        layout = rng.choice([it for it in suitable if (it.kind, it.size) == (kind, size)])

        names: list[str] = []
        for _ in range(length):
            earlier = context(layout, names)
            gains = {name: sum((it, name) in missing for it in earlier) + (name in goal) for name in steps_on(layout)}
            names += rng.choices(list(gains), weights=[(0.1 + gain) ** 3 for gain in gains.values()])
            missing -= {(it, names[-1]) for it in earlier}
        yield Sequence(layout, tuple((name, rng.randrange(1000)) for name in names))


def steps_on(layout: Layout) -> list[str]:
    return sorted(name for name, step in STEPS.items() if step.applies_to(layout))


@cache
def combinations_on(layout: Layout) -> set[Combination]:
    return set(itertools.product([*layout.features, *steps_on(layout)], steps_on(layout)))


def applicable(layouts: Iterable[Layout]) -> set[Combination]:
    return set().union(*map(combinations_on, layouts))


def covered(sequence: Sequence) -> set[Combination]:
    names = [name for name, _ in sequence.steps]
    return {(it, name) for count, name in enumerate(names) for it in context(sequence.layout, names[:count])}


def context(layout: Layout, earlier_steps: list[str]) -> set[str]:
    """The features and steps with which the next step is combined."""
    ended = {"mixed"} if "upgrade" in earlier_steps else set()
    return {*layout.features, *earlier_steps} - ended
