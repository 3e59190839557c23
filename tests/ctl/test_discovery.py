"""`quorate ctl --discovery-srv` with mock DNS servers in a private network namespace."""

import json
import shutil
import sys

import name_servers
import pytest
from name_servers import FAILING, PARTLY_SILENT, REFUSING, SILENT, WORKING, ZONES
from operator_tools import run_command

pytestmark = [pytest.mark.quick, pytest.mark.skipif(not shutil.which("ip"), reason="needs ip from iproute2")]


@pytest.fixture
def discover(cluster, workdir, mount_namespace):
    """Runs a command that lists the discovered endpoints, none of which exists."""

    def run(domain, servers):
        settings = workdir / "resolv.conf"
        settings.write_text("options ndots:5\nsearch other.test cluster.local\n" + "".join(f"nameserver {it}\n" for it in servers))
        wrapper = [*mount_namespace, "--net", sys.executable, name_servers.__file__, str(settings)]
        ctl = [str(cluster.binary), "ctl", "--discovery-srv", domain, "--command-timeout=1ms"]
        return run_command([*wrapper, *ctl, "endpoint", "health", "-w", "json"], cluster.variables(), code=1)

    return run


@pytest.mark.parametrize(
    ("domain", "servers"),
    [
        pytest.param("large.cluster.local", [WORKING], id="truncated"),
        pytest.param("small", [WORKING], id="search-domain"),
        pytest.param("small.cluster.local", [FAILING, WORKING], id="servfail"),
        pytest.param("small.cluster.local.", [REFUSING, WORKING], id="refused"),
        pytest.param("large", [SILENT, WORKING], id="timeout"),
        pytest.param("small.cluster.local", [PARTLY_SILENT], id="search-domain-timeout"),
        pytest.param("small.cluster.local", [], id="default-server"),
    ],
)
def test_endpoints_are_found_in_order_of_priority(discover, domain, servers):
    output = discover(domain, servers)
    assert output.stdout, output.stderr
    targets = ZONES[domain.split(".")[0] + ".cluster.local"]
    assert [it["endpoint"] for it in json.loads(output.stdout)] == [f"http://{it}:2379" for it in targets]


@pytest.mark.parametrize(
    ("domain", "server", "reason"),
    [
        ("small.", WORKING, "no such host"),
        ("a..b", WORKING, "invalid domain name"),
        ("small", FAILING, f"query to DNS server {FAILING} failed"),
    ],
)
def test_failed_lookup_names_its_cause(discover, domain, server, reason):
    assert f"_etcd-client._tcp.{domain}: {reason}" in discover(domain, [server]).stderr
