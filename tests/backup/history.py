"""Gives a cluster a varied history, and notes what it had at every revision."""

import hashlib
import json
import random
import time
from contextlib import suppress
from typing import NamedTuple

from launcher import Cluster, Json, Node, Unanswered, encode

ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}
KEYS = 60


class State(NamedTuple):
    hash: int
    size: int
    # A digest of all keys, with their values, revisions, versions and leases.
    keys: str


class Answer(NamedTuple):
    began: float
    ended: float
    revision: int


def read_keys(cluster: Cluster, node: Node, revision: int) -> list[Json]:
    keys: list[Json] = cluster.call(node, "kv/range", {**ALL_KEYS, "revision": revision}).get("kvs", [])
    return keys


def digest(keys: list[Json]) -> str:
    return hashlib.sha256(json.dumps(keys, sort_keys=True).encode()).hexdigest()[:16]


def read_state(cluster: Cluster, node: Node, revision: int) -> State:
    keys = read_keys(cluster, node, revision)
    return State(cluster.call(node, "maintenance/hashkv", {"revision": revision})["hash"], len(keys), digest(keys))


def current_revision(cluster: Cluster, node: Node) -> int:
    return int(cluster.call(node, "kv/range", {"key": encode("none")})["header"]["revision"])


class History:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        self.states: dict[int, State] = {}
        self.answers: list[Answer] = []
        self.leases: list[str] = []

    def call(self, method: str, body: Json) -> Json:
        """One attempt through any running member. The states are read back, so its outcome may stay unknown."""
        began = time.time()
        node = self.rng.choice([node for node in self.cluster.listed if node.process])
        with suppress(Unanswered):
            answer = node.call(method, body)
            if method in ("kv/put", "kv/txn", "kv/deleterange"):
                self.answers.append(Answer(began, time.time(), int(answer["header"]["revision"])))
            return answer
        self.cluster.pause(0.05)
        return {}

    def write(self, calls: int) -> None:
        kinds = [self.put, self.transact, self.delete_range, self.put_with_lease, self.revoke]
        for kind in self.rng.choices(kinds, [8, 4, 1, 2, 1], k=calls):
            kind()
            self.cluster.pause(0.01)

    def key(self) -> str:
        return f"key/{self.rng.randrange(KEYS):02}"

    def pair(self, key: str) -> Json:
        size = self.rng.choices([0, 20, 300, 5000], [2, 30, 10, 1])[0]
        return {"key": encode(key), "value": encode(self.rng.randbytes(size))}

    def put(self) -> None:
        self.call("kv/put", self.pair(self.key()))

    def transact(self) -> None:
        first, second, third = (f"key/{number:02}" for number in self.rng.sample(range(KEYS), 3))
        compare = {"key": encode(self.key()), "target": "VERSION", "result": "GREATER", "version": 1}
        success = [{"request_put": self.pair(first)}, {"request_delete_range": {"key": encode(second)}}]
        failure = [{"request_put": self.pair(key)} for key in (first, second, third)]
        self.call("kv/txn", {"compare": [compare], "success": success, "failure": failure})

    def delete_range(self) -> None:
        prefix = self.key()[:-1]
        self.call("kv/deleterange", {"key": encode(prefix), "range_end": encode(f"{prefix}~")})

    def put_with_lease(self) -> None:
        if lease := self.call("lease/grant", {"TTL": self.rng.choice([2, 2, 3600])}).get("ID"):
            self.leases.append(lease)
            for _ in range(2):
                self.call("kv/put", {**self.pair(self.key()), "lease": lease})

    def revoke(self) -> None:
        if self.leases:
            self.call("lease/revoke", {"ID": self.leases.pop(self.rng.randrange(len(self.leases)))})

    def revoke_all(self) -> None:
        """Revokes every lease, including those whose grant got no response."""

        def attempt() -> bool:
            leases = self.cluster.leader().call("lease/leases", {}).get("leases", [])
            for lease in leases:
                self.call("lease/revoke", {"ID": lease["ID"]})
            return not leases

        self.cluster.wait("all leases to be revoked", attempt)
        self.leases.clear()

    def expire_together(self, count: int) -> range:
        """Lets many leases with a key each end at about the same time. Returns the revisions of their ends."""
        seconds = 2 + count // 200
        deadline = time.monotonic() + seconds
        for number in range(count):
            if lease := self.call("lease/grant", {"TTL": max(2, round(deadline - time.monotonic()))}).get("ID"):
                self.call("kv/put", {"key": encode(f"lease/{number}"), "lease": lease})
        first = self.note()
        request = {"key": encode("lease/"), "range_end": encode("lease0"), "count_only": True}
        self.cluster.wait("the leases to end", lambda: "count" not in self.cluster.leader().call("kv/range", request))
        return range(first, self.note() + 1)

    def note(self) -> int:
        """Notes the states up to the current revision, and returns it."""
        node = self.cluster.leader()
        last = current_revision(self.cluster, node)
        for revision in range(len(self.states) + 1, last + 1):
            self.states[revision] = read_state(self.cluster, node, revision)
        return last

    def compact(self) -> None:
        self.call("kv/compaction", {"revision": self.note() - 1, "physical": self.rng.random() < 0.5})

    def check_moment(self, moment: float, revision: int) -> float:
        """Fails if the revision has a write from after the moment. Returns the age of the first write that it lacks."""
        later = [answer for answer in self.answers if answer.began > moment and answer.revision < revision]
        assert not later, f"the state at {moment} has the revision {revision}, which is later than {later[0]}"
        return max([0.0, *(moment - answer.ended for answer in self.answers if answer.revision > revision)])
