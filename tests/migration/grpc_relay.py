"""A load balancer that forwards only gRPC, so that clients cannot read `/version`."""

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from launcher import Node

HTTP2_PREFACE = b"PRI "


@contextmanager
def grpc_relay(member: Node) -> Iterator[str]:
    """Yields a URL that leads to the member's plaintext client port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((member.host, member.client_port)) as server:
                if self.request.recv(len(HTTP2_PREFACE), socket.MSG_PEEK | socket.MSG_WAITALL) == HTTP2_PREFACE:
                    forward(self.request, server)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as relay:
        threading.Thread(target=relay.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{relay.server_address[1]}"
        finally:
            relay.shutdown()


def forward(client: socket.socket, server: socket.socket) -> None:
    while True:
        readable, _, _ = select.select([client, server], [], [])
        for sender in readable:
            data = sender.recv(65536)
            if not data:
                return
            receiver = server if sender is client else client
            receiver.sendall(data)
