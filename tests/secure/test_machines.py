"""Members in separate network namespaces, with the default ports and addresses beyond loopback."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from launcher import PEER_PORT, Node
from operator_tools import run_command
from secure_cluster import SecureCluster
from secure_procedures import configure_cluster_file, configure_own_authority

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


def run_on(machine: list[str], script: str) -> None:
    subprocess.run([*machine, "sh", "-ec", script], check=True)


def start_alone(secure: SecureCluster, machine: list[str], *init: str) -> Node:
    """Starts member "a" of a new cluster without address flags."""
    a = secure.add("a")
    secure.run("init", *init)
    command = secure.command("start", "--cluster-file", secure.file, "--name", "a", "--data-dir", a.data)
    a.spawn([*machine, *command], secure.variables())
    secure.wait("the member to serve", lambda: "ready to serve" in a.log())
    return a


def put_through(secure: SecureCluster, machine: list[str], host: str) -> None:
    secure.retry("ctl", "put", "key", "value", "--credentials", "admin", "--endpoints", f"https://{host}:2379", wrapper=machine)


def listening_hosts(machine: list[str], port: int) -> set[str]:
    lines = subprocess.check_output([*machine, "ss", "-Hltn", f"sport = {port}"], text=True).splitlines()
    return {line.split()[3].rpartition(":")[0] for line in lines} - {"[::1]"}


@pytest.mark.quick
def test_member_serves_loopback_but_no_unlisted_address(machines: Machines, secure: SecureCluster) -> None:
    start_alone(secure, machines["a"], "a=10.0.0.1")
    for port in (2379, 2380):
        assert listening_hosts(machines["a"], port) == {"10.0.0.1", "127.0.0.1"}
    put_through(secure, machines["a"], "127.0.0.1")


def test_floating_address_is_served_when_it_arrives(machines: Machines, secure: SecureCluster) -> None:
    a = start_alone(secure, machines["a"], "a=10.0.0.1", "--client-host", "10.0.0.50")
    assert "port 2379 is open on all interfaces" in a.log()
    assert listening_hosts(machines["a"], 2380) == {"10.0.0.1", "127.0.0.1"}
    run_on(machines["a"], "ip addr add 10.0.0.50/24 dev eth0")
    put_through(secure, machines["operator"], "10.0.0.50")


def test_member_starts_beside_another_server_on_loopback(machines: Machines, secure: SecureCluster) -> None:
    other = secure.add("other")
    other.spawn([*machines["a"], *secure.command("start", "--data-dir", other.data)], secure.variables())
    secure.wait("the other server", lambda: "ready to serve" in other.log())
    a = start_alone(secure, machines["a"], "a=10.0.0.1", "--client-host", "lb.test")
    assert "listening only on https://10.0.0.1:2379" in a.log()
    put_through(secure, machines["operator"], "10.0.0.1")
    secure.retry("status", "--data-dir", a.data, wrapper=machines["a"])


@pytest.mark.parametrize(
    ("family", "address", "pattern"),
    [("ipv4", "10.0.0.12/24", "10.0.0.1{}"), ("ipv6", "fd00::2/64 nodad", "[fd00::{}]")],
    ids=["ipv4", "ipv6"],
)
def test_name_is_detected_with_nonlocal_bind(machines: Machines, secure: SecureCluster, family, address, pattern) -> None:
    if not Path("/proc/sys/net", family).exists():
        pytest.skip(f"needs {family}")
    run_on(machines["b"], f"echo 1 > /proc/sys/net/{family}/ip_nonlocal_bind; ip addr add dev eth0 {address}")
    secure.run("init", *(f"{name}={pattern.format(number)}" for number, name in enumerate("abc", 1)))
    b = secure.add("b")
    b.spawn([*machines["b"], *secure.command("start", "--cluster-file", secure.file, "--data-dir", b.data)], secure.variables())
    secure.wait("the detected name", lambda: "name=b" in b.log())


def test_member_follows_its_host_name_to_a_new_address(machines: Machines, secure: SecureCluster) -> None:
    hosts = secure.home / "hosts"
    hosts.write_text("10.0.0.1 a.test\n10.0.0.2 b.test\n10.0.0.3 c.test\n")
    with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    secure.run("init", "a=a.test", "b=b.test", "c=c.test")
    nodes = secure.enlist("abc")
    for node in nodes:
        command = secure.command("start", "--cluster-file", secure.file, "--data-dir", node.data)
        node.spawn([*machines[node.name], *with_hosts, *command], secure.variables())
    operator = [*machines["operator"], *with_hosts]
    for name in "abc":
        put_through(secure, operator, f"{name}.test")

    run_on(machines["a"], "ip addr del 10.0.0.1/24 dev eth0; ip addr add 10.0.0.11/24 dev eth0")
    hosts.write_text(hosts.read_text().replace("10.0.0.1 ", "10.0.0.11 "))
    nodes[1].kill()
    put_through(secure, operator, "a.test")


def test_credentials_are_issued_behind_nat(machines: Machines, secure: SecureCluster) -> None:
    # The machine has no route to its advertised address.
    start_alone(secure, machines["a"], "a=192.0.2.1")
    secure.retry("credentials", "issue", "app", "--prefix", "/app/", wrapper=machines["a"])
    assert "endpoints = https://192.0.2.1:2379\n" in (secure.home / "app" / "credentials.conf").read_text()
    secure.retry("secret", "rotate", wrapper=machines["a"])


@pytest.mark.parametrize("host", ["192.0.2.1", "10.0.0.1"], ids=["nat", "firewall"])
def test_local_commands_work_without_the_advertised_address(machines: Machines, secure: SecureCluster, host: str) -> None:
    a = start_alone(secure, machines["a"], f"a={host}")
    put_through(secure, machines["a"], "127.0.0.1")
    # By default, the table of local addresses precedes all other rules.
    run_on(machines["a"], f"ip rule add pref 2 table local; ip rule del pref 0; ip rule add pref 1 to {host} ipproto tcp prohibit")
    save = ["snapshot", "save", "saved.db", "--credentials", "admin", "--endpoints", "https://127.0.0.1:2379"]
    secure.retry(*save, wrapper=machines["a"])
    secure.retry("status", "--data-dir", a.data, wrapper=machines["a"])
    secure.run("recover", "--data-dir", a.data, "--keep", "saved.db", "--yes", wrapper=machines["a"])


@pytest.mark.parametrize(
    ("rule", "reason"),
    [(f"ipproto tcp dport {PEER_PORT} unreachable", "its client port answers"), ("prohibit", "Permission denied")],
    ids=["peer-port", "local-policy"],
)
@pytest.mark.parametrize("deployment", ["cluster-file", "etcd-flags", "own-ca"])
def test_firewall_is_not_quorum_loss(machines: Machines, secure: SecureCluster, deployment: str, rule: str, reason: str) -> None:
    nodes = [secure.add(name) for name in "abc"]
    for number, node in enumerate(nodes, 1):
        node.host = f"10.0.0.{number}"
        node.wrapper = machines[node.name]
    secure.write_file(nodes)
    secure.is_managed = deployment != "etcd-flags"
    if deployment == "cluster-file":
        configure_cluster_file(secure)
    elif deployment == "own-ca":
        configure_own_authority(secure)
    secure.start_all()
    c = nodes[2]
    secure.retry("status", "--data-dir", c.data, wrapper=machines["c"])
    c.stop()
    run_on(machines["c"], f"ip rule add {rule}")

    def is_explained_by(*command: str) -> bool:
        output = secure.run(*command, "--data-dir", c.data, code=None, wrapper=machines["c"])
        return output.code != 0 and reason in output.text

    secure.wait("the refusal", lambda: is_explained_by("recover", "--dry-run"))
    secure.wait("the diagnosis", lambda: is_explained_by("status"))
