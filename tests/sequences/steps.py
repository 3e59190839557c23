"""The registry of operations and accidents."""

from collections.abc import Callable
from dataclasses import dataclass

from layouts import Layout
from world import World

Action = Callable[[World], None]


@dataclass(frozen=True)
class Step:
    """An action may leave members stopped, and the cluster in need of the commands that `status` advises."""

    name: str
    action: Action
    applies_to: Callable[[Layout], bool]


STEPS: dict[str, Step] = {}


def step(applies_to: Callable[[Layout], bool] = lambda _: True) -> Callable[[Action], Action]:
    def register(action: Action) -> Action:
        STEPS[action.__name__] = Step(action.__name__, action, applies_to)
        return action

    return register


def has_peers(layout: Layout) -> bool:
    return layout.size > 1


def has_backup(layout: Layout) -> bool:
    return layout.has("backup")


def has_standby(layout: Layout) -> bool:
    return layout.has("standby")


def is_server(layout: Layout) -> bool:
    return layout.is_server
