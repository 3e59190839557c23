"""A load like that of Kubernetes, over gRPC: conditional writes, lists, a watch, leases and compactions."""

import itertools
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import grpc  # type: ignore[import-untyped]
from checker import History, Operation
from etcd3 import etcdrpc as rpc  # type: ignore[import-not-found]
from launcher import CLIENT_PORT, Cluster, Failure

CLIENTS = 8
TIMEOUT = 3
# Most objects are small, and a few have the largest size that Kubernetes stores.
SIZES = [8] * 200 + [300] * 700 + [3_000] * 900 + [30_000] * 170 + [300_000] * 25 + [1_500_000] * 5
# All clients compete for a few keys. These change often, because the checker's work grows with a key's history.
HOT_KEYS, HOT_SECONDS = 3, 10
KEPT_SECONDS = 60
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 500), ("grpc.enable_http_proxy", 0)]


class Load:
    def __init__(self, cluster: Cluster, history: History, pause: float, follower_readers: int) -> None:
        self.cluster, self.history = cluster, history
        self.channels = [grpc.insecure_channel(f"{node.host}:{CLIENT_PORT}", OPTIONS) for node in cluster.listed]
        self.stubs = [rpc.KVStub(channel) for channel in self.channels]
        self.numbers = itertools.count(1)
        # The revisions up to which the watch has seen every one, now and at the last compaction.
        self.watched = self.watched_before = 1
        # The member that answered each read of `read_at_follower`.
        self.follower_reads: list[int] = []
        self.stopped = threading.Event()
        jobs = [(self.update, pause)] * CLIENTS + [(self.read_at_follower, 0.05)] * follower_readers
        jobs += [(self.watch, 0.1), (self.list_objects, 10), (self.add_event, 0.5), (self.compact, KEPT_SECONDS)]
        self.threads = [threading.Thread(target=self.repeat, args=job) for job in jobs]
        for thread in self.threads:
            thread.start()

    def close(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def repeat(self, job: Callable[[int], None], pause: float) -> None:
        try:
            while not self.stopped.wait(pause):
                with suppress(grpc.RpcError):
                    job(random.randrange(len(self.stubs)))
        except Exception as error:
            self.cluster.violations.append(f"a client has failed: {error!r}")
            raise

    def progress(self) -> None:
        goal = self.watched + 100
        self.cluster.wait("writes, and their events", lambda: self.watched >= goal)

    def read(self, member: int, key: bytes) -> Any:
        begun = time.monotonic_ns()
        pairs = self.stubs[member].Range(rpc.RangeRequest(key=key), TIMEOUT).kvs
        ended, found = time.monotonic_ns(), number_in(pairs)
        self.history.of_key[key].append(Operation(begun, ended, found, found))
        return pairs

    def read_at_follower(self, member: int) -> None:
        """Reads a contended key. Unlike `update`, this continues while writes are blocked."""
        status = rpc.MaintenanceStub(self.channels[member]).Status(rpc.StatusRequest(), TIMEOUT)
        if status.leader != status.header.member_id:
            self.read(member, hot_prefix(time.monotonic()) + b"%d" % random.randrange(HOT_KEYS))
            self.follower_reads.append(member)

    def update(self, member: int) -> None:
        """Reads a key at one member. Writes or deletes it at any member, unless it has changed since."""
        index = random.randrange(len(SIZES))
        hot = hot_prefix(time.monotonic()) + b"%d" % (index % HOT_KEYS)
        key, size = random.choice([(hot, 100), (b"objects/%d" % index, SIZES[index])])
        pairs = self.read(member, key)
        found, left = number_in(pairs), 0 if pairs and random.random() < 0.05 else next(self.numbers)
        put = {"request_put": {"key": key, "value": value_of(left, size)}}
        request = rpc.TxnRequest(
            compare=[{"key": key, "target": "MOD", "mod_revision": pairs[0].mod_revision if pairs else 0}],
            success=[put if left else {"request_delete_range": {"key": key}}],
            failure=[{"request_range": {"key": key}}],
        )
        begun, ended = time.monotonic_ns(), None
        with suppress(grpc.RpcError):
            response = random.choice(self.stubs).Txn(request, TIMEOUT)
            ended = time.monotonic_ns()
            if not response.succeeded:
                if (left := number_in(response.responses[0].response_range.kvs)) == found:
                    raise Failure(f"the comparison of {key!r} has failed, although the key is unchanged")
                found = left
        self.history.of_key[key].append(Operation(begun, ended, found, left))

    def read_all_objects(self) -> None:
        """Shows the checker whether the last write to each has lasted."""

        def read_object(index: int) -> None:
            while True:
                self.cluster.check()
                with suppress(grpc.RpcError):
                    self.read(index % len(self.stubs), b"objects/%d" % index)
                    break

        # Each read takes a round trip between members, which is slow across regions.
        with ThreadPoolExecutor(4 * CLIENTS) as pool:
            list(pool.map(read_object, range(len(SIZES))))

    def list_objects(self, member: int) -> None:
        request = rpc.RangeRequest(key=b"objects/", range_end=b"objects0", limit=500)
        while (page := self.stubs[member].Range(request, 10 * TIMEOUT)).more:
            request.key, request.revision = page.kvs[-1].key + b"\0", request.revision or page.header.revision

    def watch(self, member: int) -> None:
        request = rpc.WatchRequest(create_request={"key": b"\0", "range_end": b"\0", "start_revision": self.watched + 1})
        for response in rpc.WatchStub(self.channels[member]).Watch(iter([request]), 2 * TIMEOUT):
            for revision, _ in itertools.groupby(event.kv.mod_revision for event in response.events):
                if revision != self.watched + 1:
                    raise Failure(f"the watch got the revision {revision} after {self.watched}")
                self.watched = revision

    def add_event(self, member: int) -> None:
        lease = rpc.LeaseStub(self.channels[member]).LeaseGrant(rpc.LeaseGrantRequest(TTL=20), TIMEOUT).ID
        self.stubs[member].Put(rpc.PutRequest(key=b"events/%d" % lease, value=value_of(0, 500), lease=lease), TIMEOUT)

    def compact(self, member: int) -> None:
        revision, self.watched_before = self.watched_before, self.watched
        unused = rpc.DeleteRangeRequest(key=b"hot/", range_end=hot_prefix(time.monotonic() - KEPT_SECONDS))
        self.stubs[member].DeleteRange(unused, TIMEOUT)
        self.stubs[member].Compact(rpc.CompactionRequest(revision=revision), TIMEOUT)


def hot_prefix(now: float) -> bytes:
    return b"hot/%012d/" % (now // HOT_SECONDS)


def value_of(number: int, size: int) -> bytes:
    """The number, and bytes that follow from it. They compress to about a half."""
    return number.to_bytes(8) + random.Random(number).randbytes(size // 2 - 4).hex().encode()


def number_in(pairs: Any) -> int:
    if not pairs:
        return 0
    value = pairs[0].value
    number = int.from_bytes(value[:8])
    if value != value_of(number, len(value)):
        raise Failure(f"{pairs[0].key!r} has a value that nobody has written")
    return number
