"""An installed release of the Helm chart, as its operator and its clients see it."""

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")

CHART = "packaging/helm/quorate"
PAGES = [Path("docs/3-run/helm.md"), Path("docs/3-run/disaster-recovery.md")]
TIMEOUT_SECONDS = 300
# The token of root, by the id of the container that has issued it.
TOKENS: dict[str, str] = {}


class CallFailed(Exception):
    """A member has not answered, or has answered with an error."""


def attempt(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def run(*words: str) -> str:
    done = attempt(*words)
    if done.returncode != 0:
        sys.exit(f"FAIL  {' '.join(words)}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what: str, look: Callable[[], T | None]) -> T:
    """Returns the first result that is true."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < end:
        try:
            if found := look():
                return found
        except CallFailed:
            pass
        time.sleep(1)
    sys.exit(f"FAIL  not within {TIMEOUT_SECONDS} s: {what}")


def expect(what: str, is_true: object, found: object = "") -> None:
    if not is_true:
        sys.exit(f"FAIL  {what}: {found}")
    print(f"ok    {what}", flush=True)


def follow(heading: str, *variables: str) -> None:
    """Runs the first shell commands below a heading of the manual, in an empty folder."""
    manual = "".join(page.read_text(encoding="utf-8") for page in PAGES)
    commands = re.search(rf"^#+ {heading}\n.*?^```sh\n(.*?)^```", manual, re.MULTILINE | re.DOTALL)
    if not commands:
        sys.exit(f"the manual has no commands below {heading!r}")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "packaging").symlink_to(Path("packaging").resolve())
        run("env", "--chdir", folder, *variables, "timeout", "600", "bash", "-ec", commands[1])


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
            raise CallFailed(f"{self.name}: {error!r}") from error
        finally:
            connection.close()

    def call(self, method: str, **request: object) -> Json:
        token = TOKENS.get(self.container, "")
        if self.password and not token and method != "auth/authenticate":
            token = TOKENS[self.container] = self.call("auth/authenticate", name="root", password=self.password)["token"]
        status, text = self.ask(2379, f"/v3/{method}", request, token)
        if status != 200:
            TOKENS.pop(self.container, None)
            raise CallFailed(f"{self.name}: {status} {text}")
        answer: Json = json.loads(text)
        return answer

    def process(self) -> int:
        tasks = [line.split() for line in run("ctr", "-n", "k8s.io", "tasks", "list").splitlines()]
        return next(int(task[1]) for task in tasks if task[0] == self.container)


@dataclass(frozen=True)
class Release:
    """A release whose name has `quorate` in it, and is therefore the name of its StatefulSet."""

    name: str
    namespace: str = "default"
    # The one in the Secret `root`, if authentication is to be on.
    password: str = ""

    def kubectl(self, *words: str) -> str:
        return run("kubectl", "--namespace", self.namespace, *words)

    def install(self, *settings: str) -> str:
        return run("helm", "install", self.name, CHART, *self.first_flags(settings))

    def first_flags(self, settings: tuple[str, ...]) -> list[str]:
        return [f"--set={setting}" for setting in (*(["auth.secret=root"] if self.password else []), *settings)]

    def upgrade(self, *settings: str) -> str:
        return run(*self.upgrade_command(settings))

    def refuses(self, what: str, sentence: str, *settings: str) -> None:
        done = attempt(*self.upgrade_command(settings))
        expect(what, done.returncode != 0 and sentence in done.stderr, done.stdout + done.stderr)

    def upgrade_command(self, settings: tuple[str, ...]) -> list[str]:
        return ["helm", "upgrade", self.name, CHART, "--reuse-values", *(f"--set={setting}" for setting in settings)]

    def remove(self) -> None:
        """Deletes all but the volumes."""
        run("helm", "uninstall", self.name)

    def uninstall(self) -> None:
        self.remove()
        self.kubectl("delete", "pvc", "--selector", f"app.kubernetes.io/instance={self.name}")

    def pods(self) -> dict[int, Pod]:
        """The pods whose containers run, by their numbers."""
        selector = f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=member"
        pods = {}
        for pod in json.loads(self.kubectl("get", "pods", "--selector", selector, "-o", "json"))["items"]:
            name, is_leaving = pod["metadata"]["name"], "deletionTimestamp" in pod["metadata"]
            for container in pod["status"].get("containerStatuses", []):
                if "running" in container["state"] and "podIP" in pod["status"]:
                    address, image = pod["status"]["podIP"], pod["spec"]["containers"][0]["image"]
                    identity, is_ready = container["containerID"].partition("://")[2], container["ready"] and not is_leaving
                    pods[int(name.rpartition("-")[2])] = Pod(name, address, identity, image, is_ready, is_leaving, self.password)
        return pods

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
        return run("bash", "-o", "pipefail", "-c", 'helm template "$@" | kubectl apply -f -', "-", self.name, CHART, *self.flags)

    def remove(self) -> None:
        kinds = "statefulsets,jobs,services,configmaps,secrets,serviceaccounts,roles,rolebindings,pdb,networkpolicies"
        self.kubectl("delete", kinds, "--selector", f"app.kubernetes.io/instance={self.name}")
