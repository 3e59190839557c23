"""Members in separate network namespaces, with the default ports and addresses beyond loopback."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from operator_tools import run_command
from secure_cluster import SecureCluster

# For each machine, the prefix of a command that runs there.
Machines = dict[str, list[str]]


@pytest.fixture
def machines() -> Iterator[Machines]:
    """The machines "a", "b" and "c" at 10.0.0.1 to 10.0.0.3, and "operator". None has a route to the host."""
    if not all(map(shutil.which, ["ip", "unshare", "nsenter"])):
        pytest.skip("needs iproute2 and util-linux")
    if subprocess.run(["unshare", "--net", "true"], check=False, capture_output=True).returncode != 0:
        pytest.skip("network namespaces need root")

    with ExitStack() as cleanup:
        pids = {name: create_namespace(cleanup) for name in ("operator", *"abc")}
        prefixes = {name: ["nsenter", f"--target={pid}", "--net"] for name, pid in pids.items()}

        def ip(machine: str, *commands: str) -> None:
            for command in commands:
                subprocess.run([*prefixes[machine], "ip", *command.split()], check=True)

        ip("operator", "link add lan type bridge", "addr add 10.0.0.100/24 dev lan", "link set lan up")
        for number, name in enumerate("abc", 1):
            ip("operator", f"link add to-{name} type veth peer name eth0 netns {pids[name]}", f"link set to-{name} master lan up")
            ip(name, f"addr add 10.0.0.{number}/24 dev eth0", "link set eth0 up", "link set lo up")
        yield prefixes


def create_namespace(cleanup: ExitStack) -> int:
    """Returns the ID of a process in a new network namespace. The process exits when its standard input is closed."""
    command = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
    holder = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert holder.stdout.readline() == b"ready\n"
    return holder.pid


@pytest.mark.quick
def test_four_commands_deploy_three_machines(machines: Machines, secure: SecureCluster) -> None:
    nodes = secure.enlist("abc")
    # No other program, such as openssl, is on the path.
    programs = secure.folder / "bin"
    programs.mkdir()
    (programs / "quorate").symlink_to(secure.binary)
    environment = ["env", "--ignore-environment", f"--chdir={secure.home}", f"PATH={programs}"]

    init = "quorate init a=10.0.0.1 b=10.0.0.2 c=10.0.0.3"
    start = "quorate start --cluster-file cluster.conf"
    steps = run_command([*machines["operator"], *environment, *init.split()], secure.variables()).text
    assert start in steps
    secure.distribute()
    for node in nodes:
        environment = ["env", "--ignore-environment", f"PATH={programs}"]
        node.spawn([*machines[node.name], *environment, *start.split()], secure.variables(), cwd=node.folder)

    operator = [*machines["operator"], "env", "QUORATE_CREDENTIALS=admin/credentials.conf"]
    secure.retry("ctl", "put", "greeting", "hello", wrapper=operator)
    status = secure.retry("status", "-w", "json", wrapper=operator).json
    assert status["failures_tolerated"] == 1
    assert status["warnings"] == []
    assert not any("this member is insecure" in node.log() for node in nodes)
    nodes[0].kill()
    assert secure.retry("ctl", "get", "greeting", wrapper=operator).stdout == "greeting\nhello\n"


@pytest.mark.parametrize(("host", "causes"), [("10.0.0.1", ["insecure"]), ("127.0.0.1", [])], ids=["network", "loopback"])
def test_open_member_warns_only_beyond_loopback(machines: Machines, secure: SecureCluster, host: str, causes: list[str]) -> None:
    if not shutil.which("curl"):
        pytest.skip("needs curl")
    a = secure.add("a")
    a.host = host
    a.wrapper = machines["a"]
    secure.write_file([a])
    secure.start(a)

    # `retry` waits for exit code 0, which a warning must not change.
    command = ["status", "--endpoints", a.client_url]
    status = secure.retry(*command, "-w", "json", wrapper=a.wrapper).json
    assert [warning["cause"] for warning in status["warnings"]] == causes
    assert ("Warning:" in secure.retry(*command, wrapper=a.wrapper).text) == bool(causes)
    assert ("this member is insecure" in a.log()) == bool(causes)

    request = ["curl", "--silent", "--fail", "--json", "{}", f"{a.client_url}/dashboard/api/status"]
    dashboard = run_command([*a.wrapper, *request], secure.variables()).json
    assert ('"insecure"' in json.dumps(dashboard)) == bool(causes)
