"""The growth of costs with one parameter at a time. Each point has a fresh cluster."""

from collections.abc import Callable
from dataclasses import dataclass

from .client import fill, measure, prime


def value_size(cluster, size, seconds):
    flags = {"clients": 32, "conns": 3, "key_space": 64}
    fill(cluster, 64, val_size=size)
    return {
        "read": measure(cluster, "range", seconds, **flags),
        "put": measure(cluster, "put", seconds, val_size=size, **flags),
    }


def keys(cluster, count, seconds):
    fill(cluster, count, val_size=32)
    cluster.settle(10)
    flags = {"clients": 100, "key_space": count, "random": True}
    # Followers answer this read only when they have applied the fill.
    measure(cluster, "range", seconds / 3, **flags)
    return {
        "read": measure(cluster, "range", seconds, **flags),
        "put": measure(cluster, "put", seconds, val_size=32, **flags),
    }


def watchers(cluster, count, seconds):
    return {"put": measure(cluster, "watch", seconds, conns=9, watchers=count)}


def members(cluster, _count, seconds):
    fill(cluster, 10_000)
    return {
        "read": measure(cluster, "range", seconds, clients=100),
        "put": measure(cluster, "put", seconds, clients=100),
    }


@dataclass
class Axis:
    title: str
    points: list
    run: Callable
    theory: str


AXES = {
    "value-size": Axis("bytes in a value", [16**n for n in range(1, 6)], value_size, "a constant plus a cost per byte"),
    "watchers": Axis("watchers", [10**n for n in range(6)], watchers, "a constant plus a cost per watcher"),
    "members": Axis("members", list(range(1, 8)), members, "a constant plus a cost per member"),
    "keys": Axis("keys", [10**n for n in range(3, 8)], keys, "logarithmic time and linear memory"),
}


def compare(systems, options, results):
    for name in options.axes:
        for point in AXES[name].points[: 2 if options.quick else None]:
            for system in systems:
                with (
                    results.step("growth", system.name, name, point) as figures,
                    system.cluster(system, options.data_dir, size=point if name == "members" else 3) as cluster,
                ):
                    prime(cluster, 100)
                    cluster.settle()
                    figures |= AXES[name].run(cluster, point, options.seconds)
