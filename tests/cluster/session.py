"""A client that reuses its connection."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection

from launcher import Node


class Session(Node):
    """One client's view of a member. Like a real client, it keeps its connection until a request fails."""

    kept: HTTPConnection | None = None

    @classmethod
    def to(cls, member: Node) -> "Session":
        return cls(**vars(member))

    @contextmanager
    def connection(self, port: int, timeout: float) -> Iterator[HTTPConnection]:
        self.kept = self.kept or self.connect(port, timeout)
        try:
            yield self.kept
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        if self.kept:
            self.kept.close()
        self.kept = None
