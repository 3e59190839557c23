"""Runs the commands that an archive has stored, and reads the contents of the nodes, for data.py and make.py."""

import hashlib
import http.client
import json
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from launcher import Cluster, Failure, Json, Node, Unanswered, encode, temporary_folder

HOST = "127.0.0.1"
# The peer addresses are part of the stored data, so they cannot be chosen. Each peer port follows its client port.
CLIENT_PORTS = {"a": 25900, "b": 25902, "c": 25904, "d": 25906, "restored": 25908}
ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


def peer_url(name: str) -> str:
    return f"http://{HOST}:{CLIENT_PORTS[name] + 1}"


def start_command(name: str, members: list[str]) -> str:
    return (
        f"quorate start --name {name} --data-dir {name} --listen-peer-urls {peer_url(name)}"
        f" --listen-client-urls http://{HOST}:{CLIENT_PORTS[name]}"
        f" --initial-cluster {','.join(f'{member}={peer_url(member)}' for member in members)}"
        " --snapshot-count 300 --snapshot-catchup-entries 100"
    )


class StoredCluster(Cluster):
    """Its commands begin with the word `quorate`, and run as they are in the cluster's folder."""

    def node(self, name: str) -> Node:
        return next((node for node in self.nodes if node.name == name), None) or self.add(name)

    def spawn(self, name: str, command: str) -> Node:
        node = self.node(name)
        node.spawn([str(self.binary), *command.split()[1:]], self.variables(), cwd=self.folder)
        return node

    def run(self, command: str) -> None:
        node = self.spawn("command", command)
        if node.wait_for_exit() != 0:
            raise Failure(f"{command} has failed: {node.log()}")

    def serve(self, name: str, command: str) -> None:
        """Starts a member, which must not end by itself."""
        self.listed.append(self.spawn(name, command))


@contextmanager
def temporary_cluster(binary: Path) -> Iterator[StoredCluster]:
    """A cluster in a new folder. Its processes and files are removed at the end, also after SIGTERM."""
    for port in range(min(CLIENT_PORTS.values()), max(CLIENT_PORTS.values()) + 2):
        try:
            socket.create_server((HOST, port)).close()
        except OSError as error:
            sys.exit(f"port {port} must be free: {error}")
    with temporary_folder("released") as folder, closing(StoredCluster(binary.resolve(), folder)) as cluster:
        try:
            yield cluster
        except Failure as failure:
            raise Failure(f"{failure}\n{cluster.last_lines()}") from failure


class Client:
    """A client of one node, logged in as `user` if one is given."""

    def __init__(self, cluster: Cluster, name: str, user: str | None = None) -> None:
        self.cluster = cluster
        self.name = name
        self.headers: dict[str, str] = {}
        if user:
            login = {"name": user, "password": f"{user}-password"}
            self.headers["Authorization"] = self.call("auth/authenticate", login)["token"]

    @contextmanager
    def request(self, path: str, body: Json | None = None) -> Iterator[http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection(HOST, CLIENT_PORTS[self.name], timeout=20)) as connection:
            method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
            connection.request(method, path, text, self.headers)
            yield connection.getresponse()

    def ask(self, method: str, body: Json) -> tuple[int, Json]:
        """The HTTP status and the answer. The call is repeated while the node is unavailable."""

        def attempt() -> tuple[int, Json] | None:
            self.cluster.check()
            try:
                with self.request(f"/v3/{method}", body) as response:
                    return None if response.status in (408, 503, 504) else (response.status, json.load(response))
            except (OSError, http.client.HTTPException) as error:
                raise Unanswered(error) from error

        return self.cluster.wait(f"an answer of {self.name} to {method}", attempt)

    def call(self, method: str, body: Json) -> Json:
        status, answer = self.ask(method, body)
        if status != 200:
            raise Failure(f"{self.name} has refused {method}: {answer}")
        return answer

    def put(self, key: str | bytes, value: str | bytes, lease: int = 0) -> int:
        """Returns the revision of the write."""
        answer = self.call("kv/put", {"key": encode(key), "value": encode(value), "lease": lease})
        return int(answer["header"]["revision"])

    def keys(self, revision: int | str, serializable: bool = False) -> list[Json]:
        request = {**ALL_KEYS, "revision": revision, "serializable": serializable}
        return list(self.call("kv/range", request).get("kvs", []))

    def events(self, watch: Json, last_revision: int) -> list[Json]:
        events: list[Json] = []
        with self.request("/v3/watch", {"create_request": watch}) as response:
            while not events or int(events[-1]["kv"]["mod_revision"]) < last_revision:
                answer = json.loads(response.readline() or "{}")
                if "result" not in answer or answer["result"].get("canceled"):
                    raise Failure(f"a watch at {self.name} has ended: {answer}")
                events += answer["result"].get("events", [])
        return [event for event in events if int(event["kv"]["mod_revision"]) <= last_revision]

    def lease(self, lease: str) -> Json:
        answer = self.call("lease/timetolive", {"ID": lease, "keys": True})
        is_live = 0 < int(answer.get("TTL", 0)) <= int(answer.get("grantedTTL", 0))
        return {"granted": answer["grantedTTL"], "keys": sorted(answer.get("keys", []))} if is_live else answer

    def contents(self, like: Json) -> Json:
        """What the node has, in the form of expected.json. `like` names the revisions, leases, users and roles."""
        watched = {"key": encode("watched/"), "range_end": encode("watched0"), "prev_kv": True}
        history = self.events({**ALL_KEYS, "start_revision": like["compacted"] + 1}, like["revision"])
        digest = hashlib.sha256(json.dumps(history, sort_keys=True).encode()).hexdigest()
        members = self.call("cluster/member/list", {})["members"]
        return {
            "kvs": self.keys(0),
            "old": {revision: self.keys(revision) for revision in like["old"]},
            "events": self.events({**watched, "start_revision": like["watch_from"]}, like["backup_revision"]),
            "history": {"events": len(history), "sha256": digest},
            "leases": {lease: self.lease(lease) for lease in like["leases"]},
            "users": {user: sorted(self.call("auth/user/get", {"name": user})["roles"]) for user in like["users"]},
            "roles": {role: self.call("auth/role/get", {"role": role})["perm"] for role in like["roles"]},
            "members": sorted([member["name"], member["ID"], member["peerURLs"]] for member in members),
        }
