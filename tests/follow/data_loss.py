"""Scenarios in which a cutover or a forced end could lose acknowledged writes without saying so."""

import base64
import http.client
import itertools
import json
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress

from faults import Link
from launcher import (
    CLIENT_PORT,
    RELAY_PORT,
    TIMEOUT_SECONDS,
    Json,
    Node,
    Unanswered,
    encode,
)
from pairs import OTHER, Pair
from situations import expect, same

BACKLOG_REVISIONS = 1000


def begin_as_root(pair: Pair) -> None:
    """Starts replication with authentication on. Root is the one user that a fenced etcd still serves."""
    # Each write logs in, so cheap password hashes put more writes into a cutover.
    for member in pair.old.listed + pair.new.listed:
        member.flags = ["--bcrypt-cost", "4"]
    pair.start("old")
    for command in ("user add root:secret", "user grant-role root root", "auth enable"):
        pair.ctl("old", *command.split())
    pair.login = ["--user", "root:secret"]
    pair.begin()


def restart_relay(pair: Pair, new_endpoint: str) -> None:
    """Gives the relay one member of each cluster, as the manual does."""
    pair.relay.kill()
    clusters = ["--old", pair.old.listed[0].client_url, "--endpoints", new_endpoint]
    # With this timeout, a relay that only waits for the new cluster misses the cutover on a machine of any speed.
    flags = ["--listen", f"{pair.relay.host}:{CLIENT_PORT}", "--command-timeout", "30s"]
    pair.spawn(pair.relay, ["ctl", "follow", "relay", *clusters, *flags, *pair.login])
    pair.tools.wait("the relay", lambda: "forwarding client connections to" in pair.relay.log())


def put_through_relay(pair: Pair, key: str) -> bool:
    return pair.run("ctl", "--endpoints", pair.relay.client_url, *pair.login, "put", key, "v").returncode == 0


def expect_keys(pair: Pair, side: str, acknowledged: list[str]) -> None:
    stored = json.loads(pair.ctl(side, "get", "", "--prefix", "-w", "json")).get("kvs", [])
    lost = set(acknowledged) - {base64.b64decode(entry["key"]).decode() for entry in stored}
    expect(f"the {side} cluster has the acknowledged writes {sorted(lost)}", not lost)


@contextmanager
def writing_through_relay(pair: Pair) -> Iterator[list[str]]:
    """Yields the growing list of acknowledged keys."""
    acknowledged: list[str] = []
    stopped = threading.Event()
    prefix = f"from-{pair.source}"

    def write() -> None:
        for number in itertools.count():
            if stopped.wait(0.05):
                return
            if put_through_relay(pair, f"{prefix}/{number}"):
                acknowledged.append(f"{prefix}/{number}")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield acknowledged
    finally:
        stopped.set()
        thread.join()


def cut_over_under_writes(pair: Pair) -> None:
    with writing_through_relay(pair) as acknowledged:
        pair.tools.wait("the cutover", pair.switch)
        if put_through_relay(pair, key := f"after/{pair.source}"):
            acknowledged.append(key)
    expect_keys(pair, pair.source, acknowledged)


def relay_member_down(pair: Pair) -> None:
    """A cutover and a rollback lose nothing while the relay's member of the new cluster is down."""
    begin_as_root(pair)
    member = pair.new.listed[-1]
    restart_relay(pair, member.client_url)
    for _ in OTHER:
        member.kill()
        cut_over_under_writes(pair)
        pair.new.start(member)
        pair.tools.wait("the relay to serve again", lambda: put_through_relay(pair, "again"))
        same(pair)


def relay_partitioned(pair: Pair) -> None:
    """A relay that cannot reach the new cluster serves the old one until the cutover, and no longer."""
    begin_as_root(pair)
    with closing(Link(pair.new.listed)) as link:
        restart_relay(pair, pair.endpoints("new", RELAY_PORT))
        link.is_up.clear()
        # This outlasts the lease that the relay got from the new cluster.
        pair.tools.pause(3)
        pair.tools.wait("a write without the new cluster", lambda: put_through_relay(pair, "before"))
        cut_over_under_writes(pair)
        same(pair)


def relay_paused(pair: Pair) -> None:
    """A relay that was paused throughout a cutover does not pass a waiting request on to the copy."""
    begin_as_root(pair)
    body = json.dumps({"key": encode("late")})
    with socket.create_connection((pair.relay.host, CLIENT_PORT), TIMEOUT_SECONDS) as client:
        # The relay accepts connections in order, so it has accepted this one before it answers the next.
        pair.tools.wait("a write", lambda: put_through_relay(pair, "before"))
        pair.relay.send(signal.SIGSTOP)
        pair.tools.wait("the cutover", pair.switch)
        token = pair.old.call(pair.old.listed[0], "auth/authenticate", {"name": "root", "password": "secret"})["token"]
        headers = f"Host: relay\r\nAuthorization: {token}\r\nContent-Length: {len(body)}"
        client.sendall(f"POST /v3/kv/put HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
        pair.relay.send(signal.SIGCONT)
        with suppress(ConnectionResetError):
            expect("the write is not acknowledged", b" 200 " not in client.recv(100))
    pair.ctl("new", "put", "after", "v")
    same(pair)


def bypassing_client(pair: Pair) -> None:
    """A cutover is refused while root writes to etcd directly, and otherwise warns that it cannot find every client."""
    if not pair.is_etcd:
        return
    begin_as_root(pair)
    member = pair.old.listed[0]
    token = pair.old.call(member, "auth/authenticate", {"name": "root", "password": "secret"})["token"]
    stopped = threading.Event()

    def write() -> None:
        with closing(http.client.HTTPConnection(member.host, CLIENT_PORT, timeout=TIMEOUT_SECONDS)) as client:
            while not stopped.wait(0.01):
                client.request("POST", "/v3/kv/put", json.dumps({"key": encode("direct")}), {"Authorization": token})
                client.getresponse().read()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        pair.refused("a client bypasses the relays", *pair.words("switch", "--to", "new"))
    finally:
        stopped.set()
        thread.join()
    pair.ctl("old", "put", "still", "writable")
    expect("the cutover warns", "cannot verify that every client uses a relay" in pair.switch())
    same(pair)


def status(pair: Pair) -> Json:
    """The output of `follow status`, also if it reports a problem."""
    output = pair.run(*pair.words("status", "-w", "json")).stdout
    if not output.startswith("{"):
        raise Unanswered(output)
    report: Json = json.loads(output)
    return report


def write_backlog(pair: Pair) -> int:
    """Returns the number of revisions that it has added to the source."""
    before = pair.revision(pair.source)
    endpoints = pair.endpoints(pair.source)
    pair.succeed("bench", "put", "--clients", "50", "--total", str(BACKLOG_REVISIONS), "--endpoints", endpoints)
    return pair.revision(pair.source) - before


def lag_of_stalled_copy(pair: Pair) -> None:
    """The lag grows while the old cluster stalls, and a forced end does not claim that the copy is complete."""
    pair.start("old")
    pair.begin()
    pair.switch()
    pair.proven()
    pair.old.listed[0].send(signal.SIGSTOP)
    backlog = write_backlog(pair)
    expect("status has the lag", pair.tools.wait("the status", lambda: status(pair))["lag"] >= backlog)
    metric = f"\nquorate_follow_lag_revisions {backlog}\n"
    pair.tools.wait("the metric", lambda: metric in pair.new.listed[0].probe("/metrics")[1])
    pair.follower.kill()
    backlog += write_backlog(pair)
    expect("status has the lag without a replicator", status(pair)["lag"] == backlog)
    pair.new.kill_all()
    pair.old.listed[0].send(signal.SIGCONT)
    output = pair.succeed(*pair.words("end", "--keep", "old", "--force"))
    expect("the end warns of the loss", "the old cluster may be missing an unknown number of revisions" in output)


def lag_of_full_copy(pair: Pair) -> None:
    """The lag grows while the new cluster refuses to copy, and a forced end counts the writes that it gives up."""
    pair.start("old")
    pair.new.listed[0].flags = ["--quota-backend-bytes", "500000"]
    pair.begin()
    pair.ctl("old", "put", "large", text="x" * 1_000_000)
    backlog = 1 + write_backlog(pair)
    pair.tools.wait("the lag", lambda: status(pair)["lag"] == backlog)
    pair.old.kill_all()
    output = pair.tools.wait("the end", lambda: pair.succeed(*pair.words("end", "--keep", "new", "--force")))
    expect("the end counts the loss", f"the new cluster is missing at least {backlog} revisions" in output)


class WritingLink(Link):
    """A link that writes to its member just before it passes on one chosen message."""

    def __init__(self, member: Node) -> None:
        self.member = member
        self.lock = threading.Lock()
        self.countdown = 0
        self.acknowledged: list[str] = []
        super().__init__([member])

    def hold(self) -> None:
        with self.lock, suppress(Unanswered):
            self.countdown -= 1
            if self.countdown == 0:
                key = f"racing/{len(self.acknowledged)}"
                self.member.call("kv/put", {"key": encode(key)})
                self.acknowledged.append(key)


def force_beside_writes(pair: Pair) -> None:
    """Repeats a forced end with a write at ever later moments, until the write comes after the fence."""
    keep = OTHER[pair.source]
    with closing(WritingLink(pair.sides[pair.source].listed[0])) as link, closing(Link(pair.sides[keep].listed)):
        for message in itertools.count(1, 2):
            pair.proven()
            link.countdown = message
            pair.follower.send(signal.SIGSTOP)
            end = pair.run(*pair.words("end", "--keep", keep, "--force", port=RELAY_PORT))
            if end.returncode == 0:
                break
            expect(f"the refusal names the cause: {end.stdout}", "has unreplicated writes" in end.stdout)
            pair.ctl(pair.source, "put", "still", "open")
            pair.follower.send(signal.SIGCONT)
    pair.source = keep
    expect_keys(pair, keep, link.acknowledged)
    expect("a complete copy needs no warning", "warning" not in end.stdout)


def forced_cutover_beside_writes(pair: Pair) -> None:
    """A forced end that keeps the new cluster loses no write of an old cluster that is still running."""
    pair.start("old")
    pair.begin()
    force_beside_writes(pair)


def forced_rollback_beside_writes(pair: Pair) -> None:
    """A forced end that keeps the old cluster loses no write of a new cluster that is still running."""
    pair.start("old")
    pair.begin()
    pair.switch()
    force_beside_writes(pair)


# Each scenario with the number of members in each cluster.
DATA_LOSS_SCENARIOS: dict[Callable[[Pair], None], int] = {
    relay_member_down: 3,
    relay_partitioned: 1,
    relay_paused: 1,
    bypassing_client: 1,
    lag_of_stalled_copy: 1,
    lag_of_full_copy: 1,
    forced_cutover_beside_writes: 1,
    forced_rollback_beside_writes: 1,
}
