"""Shares one SeaweedFS and one Azurite between all pytest workers, because they are expensive to start.

The first worker that needs a service starts it, and publishes its address and credentials in a file. Each test holds a
shared lock while it uses the service. When the owning worker has run out of tests, it takes that lock exclusively and
stops the service. A test that starts later finds no file, so its worker starts a new instance.
"""

import copy
import fcntl
import pickle
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from launcher import claim_network, interrupted
from stores import Service


class SharedService:
    """One worker's access to a service. All workers pass the same private directory."""

    def __init__(self, kind: type[Service], directory: Path) -> None:
        self.kind = kind
        self.client_file = directory / f"{kind.scheme}.client"
        self.startup_lock = directory / f"{kind.scheme}.startup"
        self.usage_lock = directory / f"{kind.scheme}.usage"
        self.is_owner = False
        self.cleanup = ExitStack()

    @contextmanager
    def use(self) -> Iterator[Service]:
        with locked(self.usage_lock, fcntl.LOCK_SH):
            with locked(self.startup_lock, fcntl.LOCK_EX):
                if not self.client_file.exists():
                    self.start()
            yield pickle.loads(self.client_file.read_bytes())

    def start(self) -> None:
        network, claim = claim_network()
        self.cleanup.enter_context(claim)
        directory = self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-service-"))
        service = self.kind(f"{network}.1", Path(directory))
        self.cleanup.enter_context(closing(service))
        service.start()

        # The process and the socket that reserves its ports stay with the owner.
        client = copy.copy(service)
        vars(client).update(process=None, claim=None)
        self.client_file.write_bytes(pickle.dumps(client))
        self.is_owner = True

    def close(self) -> None:
        with self.cleanup:
            # After an interrupt, xdist soon kills this worker. Waiting for other tests could leave the service running.
            if self.is_owner and not interrupted.is_set():
                with locked(self.usage_lock, fcntl.LOCK_EX):
                    self.client_file.unlink()


@contextmanager
def locked(path: Path, mode: int) -> Iterator[None]:
    with path.open("a") as file:
        fcntl.flock(file, mode)
        yield
