"""Repeated cutovers and rollbacks between etcd and Quorate under a real API server, its controllers and a kubelet.

Requires etcd and etcdctl 3.5. etcd must commit `--switch-rate` sequential writes per second, so lower it on a busy machine.
"""

import base64
import http.client
import itertools
import json
import re
import statistics
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import large_secrets
import pytest
from isolated_machine import (
    API_PROXY,
    KUBECONFIG,
    Machine,
    require_programs,
)
from launcher import Failure, Json, Node, Unanswered, encode
from live_migration import Migration, Security, endpoints, private
from migration_data import ALL_KEYS
from operator_tools import Output

# The duration depends on the options.
pytestmark = pytest.mark.timeout(0)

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


@pytest.fixture
def migration(machine: Machine, new_migration: Callable[..., Migration]) -> Migration:
    """Three etcd members that the API server will use, and three Quorate members that have not started yet."""
    require_programs("etcdctl", "cc", "openssl")
    stores = new_migration(members=3, security=Security.MUTUAL_TLS)
    for node in stores.etcd.listed + stores.quorate.listed:
        node.flags.append(PROGRESS_FLAG)
    for node in stores.etcd.listed:
        # A compaction stalls etcd for longer than the lease lasts, if it must read 1 GB that the kernel has dropped from its cache.
        node.flags.append("--experimental-memory-mlock")
    stores.start_etcd()
    machine.environment["STORE_URLS"] = endpoints(stores.etcd.listed)
    return stores


def test_cutovers_lose_nothing_and_rebuild_no_watch_cache(machine: Machine, migration: Migration, pytestconfig: pytest.Config) -> None:
    megabytes = pytestconfig.getoption("secrets_mb")
    files = migration.tls_files
    tls_flags = [f"--etcd-cafile={files['cacert']}", f"--etcd-certfile={files['cert']}", f"--etcd-keyfile={files['key']}"]
    machine.provision("start_containerd")
    with pytest.MonkeyPatch.context() as patch:
        # Go would let the API server grow to twice the size of its caches, leaving too little memory for six members.
        patch.setitem(machine.environment, "GOMEMLIMIT", "8GiB")
        # No event may expire during the run. The lag, and a comparison of all keys, must fit between two compactions.
        machine.start_api_server(*tls_flags, "--event-ttl=24h", f"--etcd-compaction-interval={30 + megabytes // 20}s")
    machine.provision("start_kubelet", f"--kubeconfig={KUBECONFIG}")
    controllers = machine.start_controllers()
    machine.retry("kubectl", "get", "node/a")
    machine.start_api_proxy()

    secrets = f"{API_PROXY}{NAMESPACE}/secrets"
    count = megabytes * 1_000_000 // large_secrets.SECRET_BYTES
    call("/api/v1/namespaces", {"metadata": {"name": "large"}})
    for number in range(count):
        large_secrets.create(secrets, f"s{number}")
    migration.evaluate()
    migration.prepare()
    hold_lease(migration)

    with ExitStack() as cleanup:
        rounds = pytestconfig.getoption("cutovers")
        rate = pytestconfig.getoption("switch_rate")
        cut_over_under_load(migration, machine.logs / "api-server.log", rounds, rate, cleanup)

    assert large_secrets.unchanged(secrets, {"limit": "50"}) == count
    for cluster in migration.clusters:
        cluster.check()
    assert machine.is_running(controllers), "the controller manager lost its leader lease"


def cut_over_under_load(migration: Migration, api_log: Path, rounds: int, rate: int, cleanup: ExitStack) -> None:
    sources = {"cutover": migration.quorate.listed[0], "rollback": private(migration.etcd.listed[0])}
    first = migration.wait_until_verified()
    builds = cache_builds()
    log_start = len(api_log.read_text())
    leased = leased_keys(migration)
    compacted = compactions(migration)
    load = Load(rate)
    cleanup.callback(load.close)

    spans: dict[str, list[tuple[float, float]]] = {"cutover": [], "rollback": []}
    for operation in list(spans) * rounds:
        start = time.monotonic()
        migration.migrate(operation)
        print(f"{operation} {len(spans[operation]) + 1} took {time.monotonic() - start:.1f} s", flush=True)
        migration.quorate.pause(STAY_SECONDS)
        spans[operation].append((start, time.monotonic()))
        serving = {migration.header(member)["cluster_id"] for member in migration.etcd.listed}
        assert serving == {migration.header(sources[operation])["cluster_id"]}
        migration.wait_until_verified()
        leased |= leased_keys(migration)
    for count in range(1, COMPACTIONS + 1):
        wait_for_compactions(migration, compacted + count)
    load.stop()

    load.print_times(spans)
    print(f"the API server has compacted {compactions(migration) - compacted} times")
    last = migration.wait_until_verified()
    quorate_keys, etcd_keys = (key_versions(node, last) for node in sources.values())
    assert quorate_keys == etcd_keys
    written = sorted(
        (key["mod_revision"], base64.b64decode(key["key"]).decode().split("/")[-1])
        for key in stored(migration, "/registry/configmaps/large/w")
    )
    with suppress(Failure):
        migration.wait("the watch", lambda: written[-1] in load.watched or not load.watcher.is_alive())

    assert not load.acknowledged.keys() - written, "acknowledged writes were lost"
    mismatches = [(write, event) for write, event in itertools.zip_longest(written, load.watched) if write != event]
    assert not mismatches[:10], "the watch did not deliver each write once, in order"
    assert not cache_builds() - builds, "the metrics report a rebuilt watch cache"
    assert not REBUILD.findall(api_log.read_text()[log_start:]), "the log reports a rebuilt watch cache"
    assert not leased - leased_keys(migration), "leases were lost"
    logs = "".join(node.whole_log() for node in migration.quorate.listed)
    assert "migration_diverged" not in logs, "the clusters were not equal throughout"
    for node in sources.values():
        with pytest.raises(Unanswered, match="has been compacted"):
            node.call("kv/range", {"key": encode("any"), "revision": first})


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
        for operation, periods in spans.items():
            pauses = [
                max(after - before for before, after in itertools.pairwise(moments) if after > start and before < end)
                for start, end in periods
            ]
            print(f"{operation}: the median pause is {statistics.median(pauses):.2f} s and the longest {max(pauses):.2f} s")


def ctl(migration: Migration, *words: str) -> Output:
    """Runs a command at etcd's original addresses, which lead to the source."""
    return migration.run("ctl", *migration.client_flags(*migration.etcd.listed), "--command-timeout=2m", *words)


def stored(migration: Migration, prefix: str) -> list[Json]:
    """The keys in the source itself, where no cache can hide a loss."""
    return list(ctl(migration, "get", "--prefix", prefix, "-w", "json").json.get("kvs", []))


def key_versions(node: Node, revision: int) -> list[Json]:
    return list(node.call("kv/range", ALL_KEYS | {"revision": revision, "keys_only": True})["kvs"])


def hold_lease(migration: Migration) -> None:
    """Kubernetes renews no lease, so etcd's own client holds a short one through the proxies."""
    lease = ctl(migration, "lease", "grant", str(LEASE_SECONDS)).stdout.split()[1]
    ctl(migration, "put", "/held", "yes", "--lease", lease)
    command = ["etcdctl", *migration.client_flags(*migration.etcd.listed), "lease", "keep-alive", lease]
    migration.etcd.add("holder").spawn(command, migration.etcd.variables())


def leased_keys(migration: Migration) -> set[tuple[str, int]]:
    """Keys that go with their leases, each with the revision that created it."""
    keys = set()
    for prefix in ("/held", "/registry/masterleases/", "/registry/events/"):
        found = {(key["key"], key["create_revision"]) for key in stored(migration, prefix) if key.get("lease")}
        if not found:
            raise Failure(f"the source has no key with a lease under {prefix}")
        keys |= found
    return keys


def compactions(migration: Migration) -> int:
    return sum(key["version"] for key in stored(migration, "compact_rev_key"))


def cache_builds() -> set[str]:
    """The lines of the metrics that count how often each watch cache was filled."""
    lines = set(re.findall(r"^apiserver_watch_cache_initializations_total.*", call("/metrics"), re.MULTILINE))
    if not lines:
        raise Failure("the API server does not count how often it fills its caches")
    return lines


def wait_for_compactions(migration: Migration, count: int) -> None:
    migration.wait("a compaction", lambda: compactions(migration) >= count, every=1)
