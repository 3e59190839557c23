"""An installed release of the Helm chart, as its operator and its clients see it."""

import json
import tempfile
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from guides import code_blocks
from isolated_machine import REPOSITORY, Machine, MachinePid, wait_for
from launcher import Json, Unanswered

CHART = "packaging/helm/quorate"
# The root user's token, by the ID of the container that issued it.
TOKENS: dict[str, str] = {}


@dataclass(frozen=True)
class Pod:
    """One run of a member's container."""

    name: str
    address: str
    container: str
    image: str
    is_ready: bool
    is_leaving: bool
    password: str

    def ask(self, port: int, path: str, body: Json | None = None, token: str = "") -> tuple[int, str]:
        connection = HTTPConnection(self.address, port, timeout=60)
        try:
            headers = {"Authorization": token} if token else {}
            connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, HTTPException) as error:
            raise Unanswered(f"{self.name}: {error!r}") from error
        finally:
            connection.close()

    def call(self, method: str, **request: object) -> Json:
        token = TOKENS.get(self.container, "")
        if self.password and not token and method != "auth/authenticate":
            token = TOKENS[self.container] = self.call("auth/authenticate", name="root", password=self.password)["token"]
        status, text = self.ask(2379, f"/v3/{method}", request, token)
        if status != 200:
            TOKENS.pop(self.container, None)
            raise Unanswered(f"{self.name}: {status} {text}")
        answer: Json = json.loads(text)
        return answer


@dataclass(frozen=True)
class Release:
    """A release whose name has `quorate` in it, and is therefore the name of its StatefulSet."""

    machine: Machine = field(repr=False)
    name: str
    namespace: str = "default"
    # The one in the Secret `root`, if authentication is to be on.
    password: str = ""

    def kubectl(self, *words: str) -> str:
        return self.machine.run("kubectl", "--namespace", self.namespace, *words)

    def install(self, *settings: str) -> str:
        return self.machine.run("helm", "install", self.name, CHART, *self.first_flags(settings))

    def follow_guide(self, guide: str, heading: str, *variables: str) -> None:
        """Runs the first shell block of a section of the manual, in an empty directory."""
        commands = code_blocks(guide, heading)[0]
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "packaging").symlink_to(REPOSITORY / "packaging")
            self.machine.run("env", *variables, "timeout", "600", "bash", "-ec", commands, cwd=Path(directory))

    def first_flags(self, settings: tuple[str, ...]) -> list[str]:
        return [f"--set={setting}" for setting in (*(["auth.secret=root"] if self.password else []), *settings)]

    def upgrade(self, *settings: str) -> str:
        return self.machine.run(*self.upgrade_command(settings))

    def rejected_upgrade(self, *settings: str) -> str:
        """Attempts an upgrade that must fail, and returns Helm's error."""
        done = self.machine.attempt(*self.upgrade_command(settings))
        assert done.returncode != 0, f"the upgrade with {settings} was accepted: {done.stdout}"
        return done.stderr

    def upgrade_command(self, settings: tuple[str, ...]) -> list[str]:
        return ["helm", "upgrade", self.name, CHART, "--reuse-values", *(f"--set={setting}" for setting in settings)]

    def remove(self) -> None:
        """Deletes all but the volumes."""
        self.machine.run("helm", "uninstall", self.name)

    def uninstall(self) -> None:
        self.remove()
        self.kubectl("delete", "pvc", "--selector", f"app.kubernetes.io/instance={self.name}")

    def pods(self) -> dict[int, Pod]:
        """The pods whose containers run, by their numbers."""
        selector = f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=member"
        pods = {}
        for pod in json.loads(self.kubectl("get", "pods", "--selector", selector, "-o", "json"))["items"]:
            name = pod["metadata"]["name"]
            is_leaving = "deletionTimestamp" in pod["metadata"]
            for container in pod["status"].get("containerStatuses", []):
                if "running" in container["state"] and "podIP" in pod["status"]:
                    address = pod["status"]["podIP"]
                    image = pod["spec"]["containers"][0]["image"]
                    identity = container["containerID"].partition("://")[2]
                    is_ready = container["ready"] and not is_leaving
                    pods[int(name.rpartition("-")[2])] = Pod(name, address, identity, image, is_ready, is_leaving, self.password)
        return pods

    def pid(self, pod: Pod) -> MachinePid:
        tasks = [line.split() for line in self.machine.run("ctr", "-n", "k8s.io", "tasks", "list").splitlines()]
        return next(MachinePid(int(task[1])) for task in tasks if task[0] == pod.container)

    def ready(self, size: int) -> dict[int, Pod]:
        """Waits until there are exactly this many pods, all ready."""

        def look() -> dict[int, Pod] | None:
            pods = self.pods()
            return pods if sorted(pods) == list(range(size)) and all(pod.is_ready for pod in pods.values()) else None

        return wait_for(f"{size} pods are ready", look)

    def voters(self, size: int) -> dict[str, str]:
        """Waits until the ready pods are exactly the cluster's voters, and returns their ids by name."""

        def look() -> dict[str, str] | None:
            pods = self.ready(size)
            members = pods[0].call("cluster/member/list", linearizable=True)["members"]
            are_pods = sorted(member.get("name", "") for member in members) == sorted(pod.name for pod in pods.values())
            all_vote = not any(member.get("isLearner") for member in members)
            return {member["name"]: member["ID"] for member in members} if are_pods and all_vote else None

        return wait_for(f"{size} members vote", look)

    def leader(self, size: int = 3) -> Pod:
        def leads(pod: Pod) -> bool:
            return "\netcd_server_is_leader 1" in pod.ask(2381, "/metrics")[1]

        return wait_for("a member leads", lambda: next(filter(leads, self.ready(size).values()), None))

    def destroy(self, *numbers: int) -> None:
        """Deletes these pods with their volumes, and waits until they are gone."""
        pods = [f"{self.name}-{number}" for number in numbers]
        self.kubectl("delete", *(f"pvc/data-{pod}" for pod in pods), *(f"pod/{pod}" for pod in pods))


@dataclass(frozen=True)
class Rendered(Release):
    """A release of which Helm knows nothing: `helm template | kubectl apply`."""

    flags: list[str] = field(default_factory=list, init=False)

    def install(self, *settings: str) -> str:
        self.flags[:] = self.first_flags(settings)
        applied = self.upgrade()
        selector = f"app.kubernetes.io/instance={self.name}"
        self.kubectl("wait", "--for=condition=Complete", "jobs", "--selector", selector, "--timeout=5m")
        return applied

    def upgrade(self, *settings: str) -> str:
        self.flags.extend(f"--set={setting}" for setting in settings)
        return self.machine.run("bash", "-o", "pipefail", "-c", 'helm template "$@" | kubectl apply -f -', "-", self.name, CHART, *self.flags)

    def remove(self) -> None:
        kinds = "statefulsets,jobs,services,configmaps,secrets,serviceaccounts,roles,rolebindings,pdb,networkpolicies"
        self.kubectl("delete", kinds, "--selector", f"app.kubernetes.io/instance={self.name}")
