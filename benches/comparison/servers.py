"""The rounds in which the servers take turns."""

import contextlib
import signal

from . import limits
from .client import measure, prime
from .clusters import ZooKeeperCluster
from .workloads import GROUPS, KEYS, STORES, WORKLOADS, transactions


def compare(systems, options, results):
    with contextlib.closing(Clusters(options)) as clusters:
        for number in range(options.rounds):
            with results.step("limits", "machine", "limits", number) as figures:
                figures |= limits.measure(options.data_dir)
            first = number * len(systems) // options.rounds
            for group in GROUPS:
                for system in systems[first:] + systems[:first]:
                    take_turn(system, group, number, clusters, results)


def take_turn(system, group, number, clusters, results):
    options = clusters.options
    for name, workload in WORKLOADS.items():
        applies = workload.group == group and issubclass(system.cluster, workload.clusters)
        if name not in options.workloads or not applies:
            continue
        cluster = None
        with results.step("servers", system.name, name, number) as figures:
            cluster = clusters.get(system, group)
            measured = workload.run(cluster, options)
            cluster.verify()
            figures |= measured
        if not figures:
            clusters.discard(system, group)
        if not cluster:
            return
    clusters.release(system, group)


class Clusters:
    """Starts clusters when they are needed. Only one runs at a time."""

    def __init__(self, options):
        self.options = options
        self.started = {}
        self.suspended = set()

    def get(self, system, group):
        key = system.name, group
        if key not in self.started:
            self.started[key] = system.cluster(system, self.options.data_dir, **GROUPS[group]).__enter__()
            self.warm_up(self.started[key], group)
            self.started[key].settle()
        elif key in self.suspended:
            self.suspended.remove(key)
            self.started[key].signal(signal.SIGCONT)
            measure(self.started[key], "mixed", self.options.seconds, clients=100)
        return self.started[key]

    def warm_up(self, cluster, group):
        if isinstance(cluster, STORES) and group not in ("kubernetes", "lists"):
            prime(cluster, KEYS)
        if group != "basic":
            return
        if isinstance(cluster, ZooKeeperCluster):
            for _ in range(3):
                transactions(cluster, self.options)
            for workload in ("put", "mixed"):
                measure(cluster, workload, self.options.jvm_warm_up / 2, clients=300)
        measure(cluster, "range", self.options.seconds / 5, clients=100)

    def release(self, system, group):
        """Ends a turn. Warm JVMs are suspended until the next round, since warming takes long."""
        key = system.name, group
        if key in self.started and system.cluster is ZooKeeperCluster and group == "basic":
            self.started[key].signal(signal.SIGSTOP)
            self.suspended.add(key)
        else:
            self.discard(system, group)

    def discard(self, system, group):
        if cluster := self.started.pop((system.name, group), None):
            cluster.__exit__()

    def close(self):
        for cluster in self.started.values():
            cluster.__exit__()
