"""What the operator knows about the cluster, and the commands that most steps share."""

import random
import shlex
from pathlib import Path

from installation import Installation
from launcher import Failure, Json, Node, Unanswered
from ledger import Ledger, RestorePoint


class World:
    """The model. Between two steps, the cluster is healthy, and all members and the backup have every write."""

    def __init__(self, cluster: Installation) -> None:
        self.cluster = cluster
        self.layout = cluster.layout
        self.ledger = Ledger(cluster)
        self.rng = random.Random()
        # The roles in the last healthy status, by member name.
        self.roles: dict[str, str] = {}
        # For each user, whether its credentials are current.
        self.users: dict[str, bool] = {}
        # The state after each step since the last recovery. The newest one is the state before the current step.
        self.restore_points: list[RestorePoint] = []
        self.snapshot = cluster.home / "snapshot.db"
        self.begin_step(0)

    def begin_step(self, seed: int) -> None:
        self.rng.seed(seed)
        # If set, the step needs a recovery, which may lose the writes after this point.
        self.fallback: RestorePoint | None = None
        self.is_loss_announced = False
        self.earlier_clusters = set(self.ledger.acknowledged.values())

    def expect_recovery(self, point: RestorePoint | None = None) -> None:
        self.fallback = point or self.restore_points[-1]

    def voters(self) -> list[Node]:
        return [node for node in self.cluster.listed if self.roles.get(node.name) in ("leader", "follower", "witness")]

    def standbys(self) -> list[Node]:
        return [node for node in self.cluster.listed if self.roles.get(node.name) == "standby"]

    def minority(self) -> list[Node]:
        """Chooses at least one member, but not more than the cluster can do without."""
        voters = self.voters()
        tolerated = self.rng.sample(voters, (len(voters) - 1) // 2)
        candidates = [*tolerated, *self.standbys()]
        return self.rng.sample(candidates, self.rng.randint(1, len(candidates)))

    def any_member(self) -> Node:
        """Chooses a running member that stores data."""
        return self.rng.choice(self.cluster.serving())

    def write(self, nodes: list[Node] | None = None) -> set[int]:
        node = self.rng.choice([node for node in nodes or self.cluster.serving() if not node.is_witness])
        return self.cluster.wait(f"a write through {node.name}", lambda: self.ledger.write(node), every=0.5)

    def save_snapshot(self) -> None:
        self.snapshot.unlink(missing_ok=True)
        if self.layout.is_server:
            self.cluster.administer("snapshot", "save", self.snapshot, *self.cluster.admin_flags(self.any_member()))
        else:
            output = self.cluster.run_on(self.any_member(), "snapshot", "save", self.snapshot)
            assert output.code == 0, output.text

    def status(self, node: Node) -> Json:
        output = self.cluster.run_on(node, "status", "-w", "json")
        if not output.stdout:
            raise Unanswered(f"status fails on {node.name}: {output.text}")
        return output.json

    def member_status(self, node: Node) -> Json:
        """The entry for this member in the status of any member."""
        for member in self.status(self.any_member())["members"]:
            if member["name"] == node.name and member["id"]:
                return dict(member)
        raise Unanswered(f"status does not list {node.name}")

    def expect_problem(self, among: list[Node] | None = None, cause: str | None = None) -> None:
        """Waits until `status` has noticed a fault that the step has injected."""
        node = self.rng.choice(among or self.cluster.listed)

        def is_reported() -> bool:
            status = self.status(node)
            if cause:
                return any(problem["cause"] == cause for problem in status["problems"])
            return bool(status["state"] != "healthy")

        self.cluster.wait(f"status on {node.name} to report the fault", is_reported, every=1)

    def recover(self, node: Node, *flags: str | Path) -> Json:
        """Runs the command, confirms its plan, and checks that the step has made that plan necessary."""
        output = self.cluster.run_on(node, "recover", *flags, "--yes", "-w", "json")
        report = output.json
        self.cluster.transcript.append(f"on {node.name}: recover {shlex.join(map(str, flags))} -> {report['result']}")
        print(f"{self.cluster.transcript[-1]}\n{output.stderr}")
        plan = report.get("plan") or {}
        if output.code == 0 and plan.get("action") == "rebuild":
            if not self.fallback:
                raise Failure(f"a second cluster was created: recover on {node.name} replaced an intact cluster")
            self.ledger.rebuilds += 1
        self.is_loss_announced |= bool(plan.get("losses"))
        return report

    def recover_successfully(self, node: Node, *flags: str | Path) -> None:
        """Repeats the command if it fails, because a member of a busy machine can miss a deadline."""

        def attempt() -> bool:
            report = self.recover(node, *flags)
            if report["result"] not in ("recovered", "not_needed"):
                raise Unanswered(report["message"])
            return True

        self.cluster.wait(f"`recover` on {node.name} to succeed", attempt, every=5)

    def wait_for_backup(self, node: Node | None = None) -> None:
        """Waits until the backup has the writes that were acknowledged so far."""
        members = self.cluster.wait("a status", lambda: self.status(node or self.any_member()))["members"]
        revision = max((member["data"] or {}).get("revision") or 0 for member in members)
        revision = max(revision, self.ledger.revision)
        self.cluster.wait("the backup", lambda: self.backed_up_revision() >= revision, every=0.5)

    def backed_up_revision(self) -> int:
        location = [str(self.cluster.backup), f"--key-file={self.cluster.key_file}"] if self.layout.is_server else []
        spans = self.cluster.run("backup", "list", *location, "--output", "json").json["spans"]
        return int(spans[-1]["last"]["revision"]) if spans else 0
