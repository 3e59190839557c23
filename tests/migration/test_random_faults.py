"""Random faults during cutovers and rollbacks violate neither invariant. planted_bugs.py shows that this test can fail.

Each round starts a cutover or rollback, injects a few faults, repairs them in random order, and waits until the
migration has recovered without help. Clients write through every proxy, and also try to write to Quorate directly.
"""

import random
import signal
import time
from collections import Counter
from collections.abc import Callable

import pytest
from launcher import Node
from live_migration import Migration
from migration_checks import assert_same_data, cluster_id
from migration_clients import Clients, writing
from migration_data import grant_leases, lease_ids
from planted_bugs import ROOT, planted_sources

MAX_FAULTS_PER_ROUND = 6
# Most outages are brief. The longest exceeds the timeouts of the fence and of the replicator's heartbeats.
OUTAGE_SECONDS = [0, 0, 0.1, 0.3, 0.5, 1, 2, 6]
EXIT_CODES = {0, 1, 3, 4, 5, -signal.SIGINT, -signal.SIGKILL}


class Round:
    def __init__(self, migration: Migration, clients: Clients, rng: random.Random, operation: str) -> None:
        self.migration = migration
        self.clients = clients
        self.rng = rng
        self.victims: list[Node] = []
        self.stopping: set[Node] = set()
        clients.disconnected.clear()
        self.command = migration.spawn("migrate", operation, "--yes", *migration.client_flags())

    def wait_for_moment(self) -> None:
        """The fence lasts only milliseconds, so uniformly random times would rarely hit it."""
        moment = self.rng.choice(["request", "fence", "fence", "fence", "end"])

        def has_come() -> bool:
            is_requested = moment == "request" and "Requesting the" in self.command.log()
            is_fenced = moment == "fence" and self.clients.disconnected.is_set()
            return is_requested or is_fenced or self.command.process.poll() is not None

        self.migration.wait(f"the {moment}", has_come, every=0.002)
        if moment == "request":
            time.sleep(self.rng.uniform(0, 0.7))
        print(f"  at the {moment}")

    def inject(self) -> None:
        time.sleep(self.rng.choice([0, 0.01, 0.1]) * self.rng.random())
        how = self.rng.choices([signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM], [3, 3, 1])[0]
        nodes = self.choose_victims()
        if nodes == [self.command] and how == signal.SIGTERM:
            how = signal.SIGINT
        print(f"  {how.name} to {[node.name for node in nodes]}")
        for node in nodes:
            node.send(how)
            if how != signal.SIGSTOP and node is not self.command:
                self.stopping.add(node)
        self.victims += nodes

    def choose_victims(self) -> list[Node]:
        """Chooses a process, a machine or a whole cluster, without the victims of this round's earlier faults."""
        while True:
            cluster = self.rng.choice(self.migration.clusters)
            index = self.rng.randrange(len(cluster.listed))
            groups = [[cluster.listed[index]], [self.command], self.migration.machine(index), cluster.listed]
            group = self.rng.choices(groups, [12, 2, 1, 2])[0]
            if nodes := [node for node in group if node not in self.victims]:
                return nodes

    def has_survivors(self) -> bool:
        return any(node not in self.victims for cluster in self.migration.clusters for node in cluster.listed)

    def repair(self) -> None:
        time.sleep(self.rng.choice(OUTAGE_SECONDS))
        self.rng.shuffle(self.victims)
        for node in self.victims:
            node.send(signal.SIGCONT)
            if node in self.stopping:
                # A graceful shutdown that is still waiting for its peers becomes a crash.
                node.kill()
                self.migration.start(node)
            time.sleep(self.rng.uniform(0, 0.2))


def test_random_faults(triple: Migration, rng: random.Random, pytestconfig: pytest.Config, record_property: Callable) -> None:
    members = triple.etcd.listed
    quorate_id = cluster_id(triple, triple.quorate.listed[0])
    leases = grant_leases(members[0], 20, ttl=3600)
    remaining = pytestconfig.getoption("--faults")
    outcomes: Counter[str] = Counter()

    with writing(triple, pause=0.02) as clients:
        clients.follow(triple.quorate.listed[0])
        source = clients.wait_for_writes(members)
        while remaining:
            operation = "rollback" if source == quorate_id else "cutover"
            print(f"{time.strftime('%X')} {operation}, with {remaining} faults left")
            attempt = Round(triple, clients, rng, operation)
            attempt.wait_for_moment()
            for _ in range(min(remaining, rng.randint(1, MAX_FAULTS_PER_ROUND))):
                if attempt.has_survivors():
                    attempt.inject()
                    remaining -= 1
            attempt.repair()
            code = attempt.command.wait_for_exit()
            print(f"  exit code {code}: {attempt.command.log().splitlines()[-1:]}")

            clients.wait_for_writes(members)
            triple.wait_until_ready()
            previous = source
            source = clients.wait_for_writes(members)
            assert code in EXIT_CODES
            if code in (0, 5):
                assert source != previous, "the command reported a change that did not happen"
            if code in (1, 3):
                assert source == previous, "the command reported a failure, but moved the clients"
            outcomes[f"{operation}s {'aborted' if source == previous else 'completed'}"] += 1

        for move_clients in (triple.cutover, triple.rollback):
            move_clients()
            clients.check_nothing_is_lost(members[0])

    assert_same_data(triple)
    assert lease_ids(members[0]) == leases
    for node in (*triple.quorate.nodes, *triple.proxies.nodes):
        assert "panicked" not in node.whole_log(), node.name
    if outcomes.total() >= 40:
        assert len(outcomes) == 4, f"the faults did not reach every outcome: {outcomes}"
    record_property("acknowledged writes", len(clients.acknowledged))
    for outcome, count in sorted(outcomes.items()):
        record_property(outcome, count)


@pytest.mark.quick
def test_planted_bugs_fit_the_sources() -> None:
    assert planted_sources(ROOT)
