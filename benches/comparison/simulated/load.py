"""Light background loads."""

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from .api import TIMEOUT_SECONDS, Connection, RpcError


@dataclass(frozen=True)
class Call:
    began: float
    ended: float
    failed: bool

    @property
    def milliseconds(self) -> float:
        return 1000 * (self.ended - self.began)


def timed(request: Callable[[], object]) -> Call:
    began = time.monotonic()
    try:
        request()
    except RpcError:
        return Call(began, time.monotonic(), failed=True)
    return Call(began, time.monotonic(), failed=False)


@contextmanager
def repeating(action: Callable[[], object], interval: Callable[[], float]) -> Iterator[None]:
    """Runs an action at intervals in a thread. An exception in the action is raised at the end of the block."""
    stopped = threading.Event()

    def repeat() -> None:
        due = time.monotonic() + interval()
        while not stopped.wait(due - time.monotonic()):
            action()
            due = max(due + interval(), time.monotonic())

    with ThreadPoolExecutor(1) as thread:
        outcome = thread.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
        outcome.result()


@contextmanager
def open_loop(requests: Sequence[Callable[[], object]], per_second: int) -> Iterator[list[Call]]:
    """Sends the requests in turn at random times, without waiting for responses.

    Yields the growing list of finished calls. After the block, the list includes every call that was started.
    """
    calls: list[Call] = []
    started: list[Future[None]] = []
    turns = itertools.cycle(requests)

    def send() -> None:
        calls.append(timed(next(turns)))

    with (
        ThreadPoolExecutor(2 * per_second * TIMEOUT_SECONDS) as pool,
        repeating(lambda: started.append(pool.submit(send)), lambda: random.expovariate(per_second)),
    ):
        yield calls
    for outcome in started:
        outcome.result()


class Session:
    """A lease that is replaced if it expires."""

    def __init__(self, connection: Connection, ttl: int) -> None:
        self.connection = connection
        self.ttl = ttl
        self.lease = connection.grant(ttl)
        self.expired: set[int] = set()

    def renew(self) -> None:
        with suppress(RpcError):
            if not self.connection.keep_alive(self.lease):
                self.expired.add(self.lease)
                self.lease = self.connection.grant(self.ttl)


@contextmanager
def kept_alive(connection: Connection, ttl: int) -> Iterator[Session]:
    """Renews a lease three times per TTL, like etcd's client. The phase is random, as with independent clients."""
    session = Session(connection, ttl)
    intervals = itertools.chain([random.uniform(0, ttl / 3)], itertools.repeat(ttl / 3))
    with repeating(session.renew, lambda: next(intervals)):
        yield session
