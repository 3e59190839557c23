"""An etcd client that uses the standard gRPC library for Python."""

import os
import random
import sys
from typing import Any

import grpc  # type: ignore[import-untyped]

from ..process import ROOT

sys.path.append(str(ROOT / "crates/etcd-api/proto"))
messages, services = grpc.protos_and_services("etcdserverpb/rpc.proto")
RpcError = grpc.RpcError

TIMEOUT_SECONDS = 5
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.enable_http_proxy", 0),
]


class Connection:
    def __init__(self, address: str) -> None:
        channel = grpc.insecure_channel(address, OPTIONS)
        self.kv = services.KVStub(channel)
        self.leases = services.LeaseStub(channel)

    def put(self) -> None:
        self.kv.Put(messages.PutRequest(key=b"put/%d" % random.randrange(100), value=os.urandom(256)), TIMEOUT_SECONDS)

    def read(self, key: bytes = b"put/0", **fields: object) -> Any:
        return self.kv.Range(messages.RangeRequest(key=key, **fields), TIMEOUT_SECONDS)

    def revision(self, *, serializable: bool = False) -> int | None:
        """The revision at which the member serves a read, or None if the read fails."""
        try:
            return int(self.read(serializable=serializable).header.revision)
        except RpcError:
            return None

    def grant(self, ttl: int) -> int:
        return int(self.leases.LeaseGrant(messages.LeaseGrantRequest(TTL=ttl), TIMEOUT_SECONDS).ID)

    def keep_alive(self, lease: int) -> bool:
        """Returns whether the lease still exists."""
        (response,) = self.leases.LeaseKeepAlive(iter([messages.LeaseKeepAliveRequest(ID=lease)]), TIMEOUT_SECONDS)
        return bool(response.TTL > 0)
