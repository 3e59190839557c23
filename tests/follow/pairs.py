"""An old and a new cluster of real processes, with the follower and the relay between them."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from launcher import (
    CLIENT_PORT,
    TIMEOUT_SECONDS,
    Cluster,
    Failure,
    Json,
    Node,
    Unanswered,
)

OTHER = {"old": "new", "new": "old"}
# The login of a closed etcd that had no authentication.
FOLLOWER_LOGIN = "quorate-follower:quorate-follower"


class Pair:
    """The old cluster runs `old`, which is an etcd or a Quorate."""

    def __init__(self, quorate: Path, old: Path, folder: Path, members: int = 3) -> None:
        self.quorate, self.folder, self.is_etcd = quorate, folder, old.name.startswith("etcd")
        self.old, self.new = Cluster(old, folder / "old"), Cluster(quorate, folder / "new")
        self.sides = {"old": self.old, "new": self.new}
        for cluster in self.sides.values():
            cluster.is_managed = False
            cluster.enlist("abcde"[:members])
        self.tools = Cluster(quorate, folder / "tools")
        self.follower, self.relay = self.tools.add("follower"), self.tools.add("relay")
        self.source = "old"
        # The flags for the login or TLS that every command gets.
        self.login: list[str] = []
        # The port at which the follower and `switch` reach the members.
        self.port = CLIENT_PORT

    def close(self) -> None:
        for cluster in (self.tools, self.old, self.new):
            cluster.close()

    def endpoints(self, side: str, port: int = CLIENT_PORT) -> str:
        return ",".join(node.client_url.replace(f":{CLIENT_PORT}", f":{port}") for node in self.sides[side].listed)

    def run(self, *words: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(self.quorate), *words], input=text, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            env=self.new.variables(), text=True, errors="replace", timeout=TIMEOUT_SECONDS, check=False,
        )

    def succeed(self, *words: str, text: str = "") -> str:
        done = self.run(*words, text=text)
        if done.returncode:
            raise Unanswered(f"{' '.join(words)}: {done.stdout}")
        return done.stdout

    def refused(self, reason: str, *words: str) -> None:
        done = self.run(*words)
        if done.returncode == 0 or reason not in done.stdout:
            raise Failure(f"{' '.join(words)} must fail with {reason!r}, but ends with {done.returncode}: {done.stdout}")

    def at(self, side: str) -> list[str]:
        return ["ctl", "--endpoints", self.endpoints(side)]

    def ctl(self, side: str, *words: str, text: str = "") -> str:
        """Runs a command as root, also at a closed etcd."""
        is_closed = self.is_etcd and (side, self.source) == ("old", "new") and "--user" not in self.login
        return self.succeed(*self.at(side), *self.login, *["--user", FOLLOWER_LOGIN] * is_closed, *words, text=text)

    def words(self, *words: str, port: int | None = None) -> list[str]:
        """The arguments for a subcommand of `follow`."""
        old = [] if words[0] == "status" else ["--old", self.endpoints("old", port or self.port)]
        return ["ctl", "follow", *words, *old, "--endpoints", self.endpoints("new", port or self.port), *self.login]

    def revision(self, side: str) -> int:
        return int(json.loads(self.ctl(side, "get", "any", "-w", "json"))["header"]["revision"])

    def is_compacted(self, side: str, revision: int) -> bool:
        try:
            self.ctl(side, "get", "any", "--rev", str(revision))
        except Unanswered as error:
            if "has been compacted" in str(error):
                return True
            raise
        return False

    def start(self, side: str) -> None:
        self.sides[side].start_all()
        self.sides[side].wait(f"the {side} cluster", lambda: self.revision(side))

    def save(self, side: str = "old") -> Path:
        backup, first = self.folder / "backup.db", ["--endpoints", self.sides[side].listed[0].client_url, *self.login]
        self.succeed("ctl", "get", "any", *first)
        self.succeed("snapshot", "save", str(backup), *first)
        return backup

    def restore(self, backup: Path, side: str = "new", flags: Sequence[str] = ("--follow",)) -> None:
        """Replaces a cluster by a backup, and starts it."""
        cluster = self.sides[side]
        tools = [cluster.binary.with_name(name) for name in ("etcdutl", "etcdctl") if self.is_etcd and side == "old"]
        tool = next(tool for tool in [*tools, self.quorate] if tool.exists())
        members = ",".join(f"{node.name}={node.peer_url}" for node in cluster.listed)
        for node in cluster.listed:
            node.destroy()
            node.data.rmdir()
            words = [str(tool), "snapshot", "restore", str(backup), *node.restore_flags(), "--initial-cluster", members]
            subprocess.run([*words, *flags], check=True, capture_output=True, env=os.environ | {"ETCDCTL_API": "3"})
        self.start(side)

    def spawn(self, tool: Node, words: list[str]) -> None:
        tool.spawn([str(self.quorate), *words], self.new.variables())

    def follow(self, *flags: str) -> None:
        self.spawn(self.follower, self.words("run", *flags))

    def spawn_relay(self) -> None:
        """Clients find it at `relay.client_url`."""
        self.spawn(self.relay, self.words("relay", "--listen", f"{self.relay.host}:{CLIENT_PORT}", port=CLIENT_PORT))

    def start_relay(self) -> None:
        self.spawn_relay()
        self.tools.wait("the relay", lambda: "forwarding client connections to" in self.relay.log())

    def begin(self) -> None:
        """Makes the new cluster follow the running old one."""
        self.restore(self.save())
        self.follow()
        self.start_relay()
        self.proven()

    def status(self) -> Json:
        status: Json = json.loads(self.succeed(*self.words("status", "-w", "json")))
        return status

    def proven(self) -> Json:
        """Waits until the follower has no problem, and has compared all that the source has now."""
        goal = self.tools.wait("the source's revision", lambda: self.revision(self.source))

        def attempt() -> Json | None:
            if self.follower.has_exited():
                raise Failure("the follower has ended")
            status = self.status()
            return status if status["equalRevision"] >= goal and not status["switching"] else None

        return self.tools.wait("equal clusters", attempt)

    def switch(self) -> str:
        output = self.succeed(*self.words("switch", "--to", OTHER[self.source]))
        self.source = OTHER[self.source]
        return output
