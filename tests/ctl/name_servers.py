"""Runs a command with mock DNS servers. It must be started in new network and mount namespaces.

Usage: name_servers.py RESOLV_CONF COMMAND...
"""

import socketserver
import struct
import subprocess
import sys
import threading

WORKING = "127.0.0.1"
FAILING = "127.0.0.2"
REFUSING = "127.0.0.3"
SILENT = "127.0.0.4"
# Ignores the queries for one search domain.
PARTLY_SILENT = "127.0.0.5"

# The SRV targets of each domain, in order of priority. The long names do not fit into a UDP response.
ZONES = {
    "small.cluster.local": ["first.test", "second.test"],
    "large.cluster.local": [f"{letter * 60}.{letter * 60}.test" for letter in "abcde"],
}
ERROR_CODES = {FAILING: 2, REFUSING: 5}
NXDOMAIN = 3
SRV = 33
HEADER_BYTES = 12
RESPONSE_FLAGS = 0x8580
TRUNCATED = 0x0200


def encode_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def respond(server: str, query: bytes, max_bytes: int) -> bytes:
    name = query[HEADER_BYTES : query.index(0, HEADER_BYTES) + 1]
    question = query[HEADER_BYTES : HEADER_BYTES + len(name) + 4]

    def message(flags: int, records: list[bytes]) -> bytes:
        header = query[:2] + struct.pack("!5H", RESPONSE_FLAGS | flags, 1, len(records), 0, 0)
        return header + question + b"".join(records)

    zones = {encode_name(f"_etcd-client._tcp.{domain}"): targets for domain, targets in ZONES.items()}
    if server in ERROR_CODES or name not in zones:
        return message(ERROR_CODES.get(server, NXDOMAIN), [])

    records: list[bytes] = []
    for priority, target in enumerate(zones[name]):
        data = struct.pack("!3H", priority, 0, 2379) + encode_name(target)
        records.insert(0, name + struct.pack("!HHIH", SRV, 1, 60, len(data)) + data)
    response = message(0, records)
    return response if len(response) <= max_bytes else message(TRUNCATED, [])


class Udp(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        query, listener = self.request
        server = listener.getsockname()[0]
        is_ignored = server == SILENT or (server == PARTLY_SILENT and encode_name("other.test") in query)
        if not is_ignored:
            listener.sendto(respond(server, query, 512), self.client_address)


class Tcp(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while length := int.from_bytes(self.rfile.read(2), "big"):
            response = respond(WORKING, self.rfile.read(length), 65535)
            self.wfile.write(len(response).to_bytes(2, "big") + response)


def main() -> int:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "--bind", sys.argv[1], "/etc/resolv.conf"], check=True)
    servers = [socketserver.UDPServer((host, 53), Udp) for host in (WORKING, FAILING, REFUSING, SILENT, PARTLY_SILENT)]
    for server in [*servers, socketserver.TCPServer((WORKING, 53), Tcp)]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    return subprocess.run(sys.argv[2:], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
