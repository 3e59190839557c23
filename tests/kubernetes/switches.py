#!/usr/bin/env python3
"""switches.py QUORATE ETCD LOGS MEGABYTES ROUNDS RATE: runs the stores for switches.sh, and switches between them under load."""

import base64
import http.client
import itertools
import json
import re
import statistics
import sys
import threading
import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parent.parent / folder) for folder in ("cluster", "follow")]

import large_secrets
from launcher import Failure, Json, Unanswered
from pairs import Pair

RELAY, API = "127.0.0.1:2379", "http://127.0.0.1:8001"
NAMESPACE = "/api/v1/namespaces/large"
WRITTEN = f"{NAMESPACE}/configmaps?labelSelector=load"
WRITERS = 20
# kubeadm sets this flag. Without it, an idle watch would resume at a revision that is compacted.
PROGRESS_FLAG = "--experimental-watch-progress-notify-interval=5s"
# A cluster stays the source for long enough to send progress to each watch, and for a lease to expire at the other one.
STAY_SECONDS, LEASE_SECONDS = 12, 10
COMPACTIONS = 3
REBUILD = re.compile(r".*(?:unexpected ListAndWatch error|Terminating all watchers|watch chan error).*")


def call(path: str, body: Json | None = None) -> str:
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(API + path, data, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=120) as response:
            return str(response.read().decode())
    except (OSError, http.client.HTTPException) as error:
        raise Unanswered(f"{path}: {error}") from error


def version(item: Json) -> tuple[int, str]:
    return int(item["metadata"]["resourceVersion"]), item["metadata"]["name"]


def check(claim: str, counterexamples: object) -> bool:
    print(f"FAILED {claim}: {str(counterexamples)[:1000]}" if counterexamples else f"ok     {claim}", flush=True)
    return not counterexamples


class Load:
    """Creates ConfigMaps at a steady rate, and watches them."""

    def __init__(self, rate: int) -> None:
        self.rate = rate
        # The moment of each acknowledgement, by revision and name.
        self.acknowledged: dict[tuple[int, str], float] = {}
        self.errors: list[str] = []
        self.watched: list[tuple[int, str]] = []
        self.stopped = threading.Event()
        revision = int(json.loads(call(WRITTEN))["metadata"]["resourceVersion"])
        self.watcher = threading.Thread(target=self.watch, args=[revision], daemon=True)
        self.writers = [threading.Thread(target=self.write, args=[number], daemon=True) for number in range(WRITERS)]
        self.began = time.monotonic()
        for thread in (self.watcher, *self.writers):
            thread.start()

    def write(self, first: int) -> None:
        for number in itertools.count(first, WRITERS):
            if self.stopped.wait(self.began + number / self.rate - time.monotonic()):
                return
            try:
                answer = call(f"{NAMESPACE}/configmaps", {"metadata": {"name": f"w{number}", "labels": {"load": ""}}})
                self.acknowledged[version(json.loads(answer))] = time.monotonic()
            except Unanswered as error:
                self.errors.append(str(error))

    def watch(self, revision: int) -> None:
        """The API server may end any watch. This one then resumes, as an informer does, but never lists again."""
        while True:
            with urllib.request.urlopen(f"{API}{WRITTEN}&watch=1&resourceVersion={revision}") as stream:
                for event in map(json.loads, stream):
                    if event["type"] != "ADDED":
                        raise Failure(f"the watch gets {event}")
                    self.watched.append(version(event["object"]))
                    revision = self.watched[-1][0]

    def stop(self) -> None:
        self.stopped.set()
        for writer in self.writers:
            writer.join()

    def print_times(self, spans: dict[str, list[tuple[float, float]]]) -> None:
        moments = [self.began, *sorted(self.acknowledged.values()), time.monotonic()]
        rate = len(self.acknowledged) / (moments[-1] - self.began)
        print(f"{len(self.acknowledged)} writes were acknowledged, {rate:.0f} a second, and {len(self.errors)} failed")
        for side, name in (("new", "Quorate"), ("old", "etcd")):
            pauses = [
                max(after - before for before, after in itertools.pairwise(moments) if after > start and before < end)
                for start, end in spans[side]
            ]
            print(f"to {name}, the median pause is {statistics.median(pauses):.2f} s and the longest {max(pauses):.2f} s")


def start_stores(pair: Pair) -> None:
    for node in pair.old.listed + pair.new.listed:
        node.flags.append(PROGRESS_FLAG)
    for node in pair.old.listed:
        # A compaction stalls etcd for longer than the lease lasts, if it must read 1 GB that the kernel has dropped from its cache.
        node.flags.append("--experimental-memory-mlock")
    pair.start("old")
    pair.restore(pair.save())
    pair.follow()
    pair.proven()
    pair.spawn(pair.relay, pair.words("relay", "--listen", RELAY))


def stored(pair: Pair, prefix: str) -> list[Json]:
    """The keys in the source itself, where no cache can hide a loss."""
    return list(json.loads(pair.ctl(pair.source, "get", "--prefix", prefix, "--command-timeout=2m", "-w", "json")).get("kvs", []))


def hold_lease(pair: Pair) -> None:
    """Kubernetes renews no lease, so etcd's own client holds a short one through the relay."""
    lease = pair.ctl("old", "lease", "grant", str(LEASE_SECONDS)).split()[1]
    pair.ctl("old", "put", "/held", "yes", "--lease", lease)
    pair.tools.add("holder").spawn(["etcdctl", "--endpoints", RELAY, "lease", "keep-alive", lease], pair.old.variables())


def leased_keys(pair: Pair) -> set[tuple[str, int]]:
    """Keys that go with their leases, each with the revision that created it."""
    keys = set()
    for prefix in ("/held", "/registry/masterleases/", "/registry/events/"):
        found = {(key["key"], key["create_revision"]) for key in stored(pair, prefix) if key.get("lease")}
        if not found:
            raise Failure(f"the {pair.source} cluster has no key with a lease under {prefix}")
        keys |= found
    return keys


def compactions(pair: Pair) -> int:
    return sum(key["version"] for key in stored(pair, "compact_rev_key"))


def cache_builds() -> set[str]:
    """The lines of the metrics that count how often each watch cache was filled."""
    lines = set(re.findall(r"^apiserver_watch_cache_initializations_total.*", call("/metrics"), re.MULTILINE))
    if not lines:
        raise Failure("the API server does not count how often it fills its caches")
    return lines


def switch_under_load(pair: Pair, rounds: int, rate: int) -> list[bool]:
    api_log = pair.folder / "api-server.log"
    first, builds, log_start = pair.proven(), cache_builds(), len(api_log.read_text())
    leased, compacted, load = leased_keys(pair), compactions(pair), Load(rate)
    spans: dict[str, list[tuple[float, float]]] = {"old": [], "new": []}
    for number in range(2 * rounds):
        start = time.monotonic()
        pair.switch()
        print(f"switch {number + 1}, to the {pair.source} cluster, took {time.monotonic() - start:.1f} s", flush=True)
        pair.tools.pause(STAY_SECONDS)
        spans[pair.source].append((start, time.monotonic()))
        pair.proven()
        leased |= leased_keys(pair)
    for count in range(1, COMPACTIONS + 1):
        wait_for_compactions(pair, compacted + count)
    load.stop()
    load.print_times(spans)
    print(f"the API server has compacted {compactions(pair) - compacted} times")
    last = pair.proven()
    print(pair.succeed(*pair.words("compare")), end="")
    written = sorted(
        (key["mod_revision"], base64.b64decode(key["key"]).decode().split("/")[-1])
        for key in stored(pair, "/registry/configmaps/large/w")
    )
    with suppress(Failure):
        pair.tools.wait("the watch", lambda: written[-1] in load.watched or not load.watcher.is_alive())
    return [
        check("no acknowledged write is lost", load.acknowledged.keys() - written),
        check("the watch sees each write once, in order", [(a, b) for a, b in itertools.zip_longest(written, load.watched) if a != b]),
        check("the metrics count no rebuilt cache", cache_builds() - builds),
        check("the log tells of no rebuilt cache", REBUILD.findall(api_log.read_text()[log_start:])),
        check("no lease is lost", leased - leased_keys(pair)),
        check("the clusters were equal throughout", {last["equalSince"]} - {first["equalSince"]}),
        check("both clusters are compacted", [side for side in pair.sides if not pair.is_compacted(side, first["equalRevision"])]),
    ]


def wait_for_compactions(pair: Pair, count: int) -> None:
    pair.tools.wait("a compaction", lambda: compactions(pair) >= count, every=1)


def main(quorate: str, etcd: str, logs: str, megabytes: str, rounds: str, rate: str) -> int:
    secrets, count = f"{API}{NAMESPACE}/secrets", int(megabytes) * 1_000_000 // large_secrets.SECRET_BYTES
    with closing(Pair(Path(quorate), Path(etcd), Path(logs))) as pair:
        start_stores(pair)
        pair.tools.wait("the API server", lambda: call("/readyz"))
        call("/api/v1/namespaces", {"metadata": {"name": "large"}})
        for number in range(count):
            large_secrets.create(secrets, f"s{number}")
        hold_lease(pair)
        results = switch_under_load(pair, int(rounds), int(rate))
        results.append(check("all Secrets are unchanged", count - large_secrets.unchanged(secrets, {"limit": "50"})))
        for cluster in pair.sides.values():
            cluster.check()
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
