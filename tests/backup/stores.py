"""Backup locations in a directory or a bucket, and a relay that makes the bucket dead, hanging or slow."""

import os
import re
import secrets
import socket
import threading
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from enum import Enum
from pathlib import Path

from azurite import Azurite
from seaweed import BUCKET, Seaweed

Service = Seaweed | Azurite

CRAWLING_BYTES_A_SECOND = 2000
REQUEST_LINE = re.compile(rb"(?:GET|PUT|POST|HEAD|DELETE) /\S* HTTP/1\.1\r\n")


class Store(ABC):
    """The location of one backup. The names of objects are relative to `url`."""

    url: str
    environment: dict[str, str]

    @abstractmethod
    def names(self) -> list[str]: ...

    @abstractmethod
    def get(self, name: str) -> bytes: ...

    @abstractmethod
    def put(self, name: str, content: bytes) -> None: ...

    @abstractmethod
    def delete(self, name: str) -> None: ...

    def contents(self) -> dict[str, bytes]:
        return {name: self.get(name) for name in self.names()}


class Folder(Store):
    def __init__(self, path: Path) -> None:
        path.mkdir()
        self.path = path
        self.url = str(path)
        self.environment = {}

    def names(self) -> list[str]:
        paths = (Path(parent, name) for parent, _, names in os.walk(self.path) for name in names)
        return sorted(str(path.relative_to(self.path)) for path in paths)

    def get(self, name: str) -> bytes:
        return (self.path / name).read_bytes()

    def put(self, name: str, content: bytes) -> None:
        (self.path / name).write_bytes(content)

    def delete(self, name: str) -> None:
        (self.path / name).unlink()


class Bucket(Store):
    def __init__(self, service: Service) -> None:
        self.service = service
        self.prefix = f"{secrets.token_hex(6)}/"
        self.url = f"{service.scheme}://{BUCKET}/{self.prefix[:-1]}"
        self.environment = service.environment()

    def names(self) -> list[str]:
        return [name.removeprefix(self.prefix) for name in self.service.names(self.prefix)]

    def get(self, name: str) -> bytes:
        return self.service.get(self.prefix + name)

    def put(self, name: str, content: bytes) -> None:
        self.service.put(self.prefix + name, content)

    def delete(self, name: str) -> None:
        self.service.delete(self.prefix + name)


class Fault(Enum):
    DEAD = "resets every connection"
    HANGING = "takes requests, and delivers them only when the fault ends"
    CRAWLING = "carries few bytes a second"


class BucketRelay:
    """Stands between the members and a bucket, and notes their requests."""

    def __init__(self, host: str, service: Service) -> None:
        self.target = service.host, service.port
        self.listener = socket.create_server((host, 0))
        direct, relayed = f"{service.host}:{service.port}", f"{host}:{self.listener.getsockname()[1]}"
        self.environment = {name: value.replace(direct, relayed) for name, value in service.environment().items()}
        self.changed = threading.Condition()
        self.fault: Fault | None = None
        self.requests: list[str] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def set(self, fault: Fault | None) -> None:
        with self.changed:
            self.fault = fault
            self.changed.notify_all()

    def close(self) -> None:
        self.set(Fault.DEAD)
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self.relay, args=(self.listener.accept()[0],), daemon=True).start()

    def relay(self, member: socket.socket) -> None:
        with suppress(OSError), member, socket.create_connection(self.target) as bucket:
            answers = threading.Thread(target=self.copy, args=(bucket, member), daemon=True)
            answers.start()
            self.copy(member, bucket)
            answers.join()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(200 if self.fault is Fault.CRAWLING else 1 << 16):
                if line := REQUEST_LINE.match(data):
                    self.requests.append(line[0].decode().strip())
                with self.changed:
                    self.changed.wait_for(lambda: self.fault is not Fault.HANGING)
                if self.fault is Fault.DEAD:
                    break
                if self.fault is Fault.CRAWLING:
                    time.sleep(len(data) / CRAWLING_BYTES_A_SECOND)
                sink.sendall(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
