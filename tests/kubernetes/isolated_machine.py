"""Starts the `machine` script and runs commands in the isolated machine that it creates.

pytest joins only the machine's network namespace, so that tests can connect to pods and servers directly. File paths and
process IDs in the machine differ from those of the host: use the methods of `Machine`, never `open` or `os.kill`.
The repository and temporary directories are visible on both sides.
"""

import ctypes
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NewType, TypeVar

import pytest
from launcher import Unanswered

T = TypeVar("T")
# A process ID in the machine's PID namespace.
MachinePid = NewType("MachinePid", int)

REPOSITORY = Path(__file__).resolve().parents[2]
KUBECONFIG = "/etc/kubernetes/super-admin.conf"
PKI = "/etc/kubernetes/pki"
API_PROXY = "http://127.0.0.1:8001"
TIMEOUT_SECONDS = 300
CLONE_NEWNET = 0x40000000
# The machine runs until its standard input is closed, which also happens if pytest is killed.
KEEP_ALIVE = "import json, os, sys; print('ready', json.dumps(dict(os.environ)), flush=True); sys.stdin.read()"
# nsenter changes the cgroup namespace, but does not move the process into the machine's cgroups.
JOIN_CGROUPS = 'for group in /sys/fs/cgroup/*/; do echo $$ >"$group/cgroup.procs"; done; cd "$0"; exec "$@"'


def require_programs(*names: str) -> None:
    if missing := [name for name in names if not shutil.which(name)]:
        pytest.skip(f"not on PATH: {', '.join(missing)}")


def wait_for(goal: str, attempt: Callable[[], T | None]) -> T:
    """Retries until the attempt returns a true value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last_error = ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except Unanswered as error:
            last_error = f"; last error: {error}"
        time.sleep(1)
    raise TimeoutError(f"not within {TIMEOUT_SECONDS} s: {goal}{last_error}")


class Machine:
    """A running machine. All processes that it starts are killed when it stops."""

    def __init__(self, script: subprocess.Popen[str], environment: dict[str, str]) -> None:
        self.script = script
        # The script runs `unshare`, which runs the machine's init process.
        self.init_pid = only_child(only_child(script.pid))
        self.logs = Path(environment["LOGS"])
        # The working directory for documented commands. It is deleted with the machine.
        self.scratch = self.logs / "scratch"
        self.scratch.mkdir()
        self.environment = environment | {"KUBECONFIG": KUBECONFIG}
        for name in ("HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME", "KUBECACHEDIR"):
            self.environment[name] = str(self.logs / "cache")

    def attempt(self, *command: str | Path, stdin: str = "", cwd: Path = REPOSITORY) -> subprocess.CompletedProcess[str]:
        """Runs a command that is allowed to fail."""
        # Once the machine has stopped, `init_pid` could be reused by a process of the host.
        assert self.script.poll() is None, "the machine has stopped"
        enter = ["nsenter", f"--target={self.init_pid}", "--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid"]
        return subprocess.run(
            [*enter, "sh", "-ec", JOIN_CGROUPS, cwd, *command],
            input=stdin, env=self.environment, capture_output=True, text=True, errors="replace", check=False,
        )

    def run(self, *command: str | Path, stdin: str = "", cwd: Path = REPOSITORY) -> str:
        """Runs a command that must succeed, and returns its standard output."""
        done = self.attempt(*command, stdin=stdin, cwd=cwd)
        assert done.returncode == 0, f"{' '.join(map(str, command))} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def retry(self, *command: str | Path) -> None:
        """Retries a command until it succeeds."""
        self.provision("retry", *command)

    def provision(self, function: str, *arguments: str | Path, stdin: str = "") -> str:
        """Calls a function of lib.sh or node.sh."""
        script = '. tests/kubernetes/lib.sh; . tests/kubernetes/node.sh; "$@"'
        return self.run("bash", "-euo", "pipefail", "-c", script, "-", function, *arguments, stdin=stdin)

    def daemon(self, name: str, *command: str | Path) -> MachinePid:
        """Starts a background process that logs to NAME.log."""
        return MachinePid(int(self.provision("daemon", name, *command)))

    def start_api_server(self, *flags: str) -> MachinePid:
        """Starts an API server whose store is at $STORE_URLS or 127.0.0.1:2379, and waits until it is ready."""
        return MachinePid(int(self.provision("start_api_server", *flags)))

    def start_controllers(self, *flags: str) -> MachinePid:
        common = [f"--kubeconfig={KUBECONFIG}", "--secure-port=0", f"--root-ca-file={PKI}/ca.crt"]
        pid = self.daemon("controllers", "kube-controller-manager", *common, *flags)
        self.retry("kubectl", "get", "serviceaccount", "default")
        return pid

    def start_api_proxy(self) -> None:
        """Serves the Kubernetes API at API_PROXY, where clients need no credentials."""
        self.daemon("proxy", "kubectl", "proxy", "--port=8001")
        self.retry("kubectl", "--server", API_PROXY, "get", "--raw", "/readyz")

    def read(self, path: str) -> str:
        return self.run("cat", path)

    def write(self, path: str, text: str) -> None:
        self.run("tee", path, stdin=text)

    def send(self, how: signal.Signals, *pids: MachinePid) -> None:
        self.run("kill", "-s", how.name, *map(str, pids))

    def is_running(self, pid: MachinePid) -> bool:
        return self.attempt("kill", "-0", str(pid)).returncode == 0

    def kill(self, pid: MachinePid) -> None:
        self.send(signal.SIGKILL, pid)
        wait_for(f"process {pid} exits", lambda: not self.is_running(pid))

    def diagnostics(self) -> str:
        """The pods, recent warnings and last log lines, for the report of a failed test."""
        return self.provision("print_diagnostics")


@contextmanager
def start_machine() -> Iterator[Machine]:
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/memory").is_dir():
        pytest.skip("Kubernetes scenarios require root and cgroup v1")
    require_programs("ip", "unshare", "nsenter", "pgrep", "kill")

    command = [str(REPOSITORY / "tests/kubernetes/machine"), sys.executable, "-c", KEEP_ALIVE]
    # In its own session, the machine survives Ctrl-C until the fixtures that use it have been torn down.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True) as script:
        assert script.stdout
        ready = next((line for line in script.stdout if line.startswith("ready ")), None)
        if ready is None:
            # The script needs these to download Kubernetes on its first run.
            require_programs("micromamba", "apt-get")
            pytest.fail("the machine did not start; see the captured standard error")
        machine = Machine(script, json.loads(ready.removeprefix("ready ")))
        with joined_network(machine):
            yield machine


@contextmanager
def joined_network(machine: Machine) -> Iterator[None]:
    """Moves this thread, and the threads and processes that it starts, into the machine's network namespace."""
    with (
        open("/proc/thread-self/ns/net", "rb") as original,
        open(f"/proc/{machine.init_pid}/ns/net", "rb") as isolated,
        pytest.MonkeyPatch.context() as patch,
    ):
        assert not os.path.sameopenfile(original.fileno(), isolated.fileno()), "the machine is not isolated"
        # The machine has no route to the host's HTTP proxy.
        for name in ("no_proxy", "NO_PROXY"):
            patch.setenv(name, "*")
        set_network_namespace(isolated.fileno())
        try:
            yield
        finally:
            set_network_namespace(original.fileno())


def set_network_namespace(descriptor: int) -> None:
    # os.setns requires Python 3.12.
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns failed")


def only_child(pid: int) -> int:
    return int(subprocess.check_output(["pgrep", "--parent", str(pid)]))
