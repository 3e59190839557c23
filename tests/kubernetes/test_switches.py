"""Repeated cutovers between etcd and Quorate under a real API server, its controllers and a kubelet.

Requires etcd and etcdctl 3.5. etcd must commit `--switch-rate` sequential writes per second, so lower it on a busy machine.
"""

import base64
import http.client
import itertools
import json
import re
import shutil
import statistics
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import large_secrets
import pytest
from follow.pairs import Pair
from isolated_machine import (
    API_PROXY,
    KUBECONFIG,
    Machine,
    require_programs,
)
from launcher import Failure, Json, Unanswered

# The duration depends on the options.
pytestmark = pytest.mark.timeout(0)

RELAY = "127.0.0.1:2379"
NAMESPACE = "/api/v1/namespaces/large"
WRITTEN = f"{NAMESPACE}/configmaps?labelSelector=load"
WRITERS = 20
# kubeadm sets this flag. Without it, an idle watch would resume at a revision that is compacted.
PROGRESS_FLAG = "--experimental-watch-progress-notify-interval=5s"
# A cluster stays the source for long enough to send progress to each watch, and for a lease to expire at the other one.
STAY_SECONDS = 12
LEASE_SECONDS = 10
COMPACTIONS = 3
REBUILD = re.compile(r".*(?:unexpected ListAndWatch error|Terminating all watchers|watch chan error).*")


@pytest.fixture(scope="module")
def etcd() -> Path:
    require_programs("etcd", "etcdctl", "cc")
    return Path(str(shutil.which("etcd")))


@pytest.fixture
def pair(machine: Machine, binary: Path, etcd: Path) -> Iterator[Pair]:
    """An etcd cluster that is replicated to a Quorate cluster, behind the relay."""
    with closing(Pair(binary, etcd, machine.logs)) as stores:
        start_stores(stores)
        machine.retry(binary, "ctl", "--endpoints", RELAY, "get", "any")
        yield stores


def test_cutovers_lose_nothing_and_rebuild_no_watch_cache(machine: Machine, pair: Pair, pytestconfig: pytest.Config) -> None:
    megabytes = pytestconfig.getoption("secrets_mb")
    machine.provision("start_containerd")
    with pytest.MonkeyPatch.context() as patch:
        # Go would let the API server grow to twice the size of its caches, leaving too little memory for six members.
        patch.setitem(machine.environment, "GOMEMLIMIT", "8GiB")
        # No event may expire during the run. The lag, and a comparison of all keys, must fit between two compactions.
        machine.start_api_server("--event-ttl=24h", f"--etcd-compaction-interval={30 + megabytes // 20}s")
    machine.provision("start_kubelet", f"--kubeconfig={KUBECONFIG}")
    controllers = machine.start_controllers()
    machine.retry("kubectl", "get", "node/a")
    machine.start_api_proxy()

    secrets = f"{API_PROXY}{NAMESPACE}/secrets"
    count = megabytes * 1_000_000 // large_secrets.SECRET_BYTES
    call("/api/v1/namespaces", {"metadata": {"name": "large"}})
    for number in range(count):
        large_secrets.create(secrets, f"s{number}")
    hold_lease(pair)

    with ExitStack() as cleanup:
        switch_under_load(pair, pytestconfig.getoption("switch_rounds"), pytestconfig.getoption("switch_rate"), cleanup)

    assert large_secrets.unchanged(secrets, {"limit": "50"}) == count
    for cluster in pair.sides.values():
        cluster.check()
    assert machine.is_running(controllers), "the controller manager lost its leader lease"


def switch_under_load(pair: Pair, rounds: int, rate: int, cleanup: ExitStack) -> None:
    api_log = pair.folder / "api-server.log"
    first = pair.proven()
    builds = cache_builds()
    log_start = len(api_log.read_text())
    leased = leased_keys(pair)
    compacted = compactions(pair)
    load = Load(rate)
    cleanup.callback(load.close)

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

    assert not load.acknowledged.keys() - written, "acknowledged writes were lost"
    mismatches = [(write, event) for write, event in itertools.zip_longest(written, load.watched) if write != event]
    assert not mismatches[:10], "the watch did not deliver each write once, in order"
    assert not cache_builds() - builds, "the metrics report a rebuilt watch cache"
    assert not REBUILD.findall(api_log.read_text()[log_start:]), "the log reports a rebuilt watch cache"
    assert not leased - leased_keys(pair), "leases were lost"
    assert last["equalSince"] == first["equalSince"], "the clusters were not equal throughout"
    for side in pair.sides:
        assert pair.is_compacted(side, first["equalRevision"]), f"the {side} cluster was not compacted"


def call(path: str, body: Json | None = None) -> str:
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(API_PROXY + path, data, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=120) as response:
            return str(response.read().decode())
    except (OSError, http.client.HTTPException) as error:
        raise Unanswered(f"{path}: {error}") from error


def version(item: Json) -> tuple[int, str]:
    return int(item["metadata"]["resourceVersion"]), item["metadata"]["name"]


class Load:
    """Creates ConfigMaps at a steady rate, and watches them."""

    def __init__(self, rate: int) -> None:
        self.rate = rate
        # The moment of each acknowledgement, by revision and name.
        self.acknowledged: dict[tuple[int, str], float] = {}
        self.errors: list[str] = []
        self.watched: list[tuple[int, str]] = []
        self.stopped = threading.Event()
        self.closed = threading.Event()
        revision = int(json.loads(call(WRITTEN))["metadata"]["resourceVersion"])
        self.watcher = threading.Thread(target=self.watch_until_closed, args=[revision], daemon=True)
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

    def watch_until_closed(self, revision: int) -> None:
        try:
            self.watch(revision)
        except (OSError, http.client.HTTPException, Failure):
            # The watch always breaks when the machine stops.
            if not self.closed.is_set():
                raise

    def watch(self, revision: int) -> None:
        """The API server may end any watch. This one then resumes, as an informer does, but never lists again."""
        while True:
            with urllib.request.urlopen(f"{API_PROXY}{WRITTEN}&watch=1&resourceVersion={revision}") as stream:
                for event in map(json.loads, stream):
                    if event["type"] != "ADDED":
                        raise Failure(f"the watch gets {event}")
                    self.watched.append(version(event["object"]))
                    revision = self.watched[-1][0]

    def stop(self) -> None:
        self.stopped.set()
        for writer in self.writers:
            writer.join()

    def close(self) -> None:
        self.stop()
        self.closed.set()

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


def wait_for_compactions(pair: Pair, count: int) -> None:
    pair.tools.wait("a compaction", lambda: compactions(pair) >= count, every=1)
