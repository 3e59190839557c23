"""A real API server whose Secrets are twice as large as its store's memory limit.

`--secrets-mb` and `--store-mib` set the sizes. The API server needs about six times `--secrets-mb` of memory.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import large_secrets
import pytest
from guides import first_match
from isolated_machine import API_PROXY, Machine, MachinePid

CGROUP = "/sys/fs/cgroup/memory/store"
SECRETS = f"{API_PROXY}/api/v1/namespaces/large/secrets"


@pytest.fixture
def limited_store(machine: Machine, binary: Path, pytestconfig: pytest.Config) -> MachinePid:
    """A single member in a cgroup with a memory limit and no swap."""
    machine.run("mkdir", CGROUP)
    machine.write(f"{CGROUP}/memory.limit_in_bytes", f"{pytestconfig.getoption('store_mib')}M")
    machine.write(f"{CGROUP}/memory.swappiness", "0")
    in_cgroup = ["sh", "-ec", f'echo $$ >{CGROUP}/cgroup.procs; exec "$@"', "-"]
    return machine.daemon("store", *in_cgroup, binary, "start", "--data-dir", "/var/lib/quorate")


def test_restarted_api_server_lists_secrets_larger_than_store_memory(
    machine: Machine, binary: Path, limited_store: MachinePid, pytestconfig: pytest.Config, record_property: Callable[[str, str], None]
) -> None:
    count = pytestconfig.getoption("secrets_mb") * 1_000_000 // large_secrets.SECRET_BYTES
    api_server = machine.start_api_server()
    machine.start_api_proxy()
    machine.retry("kubectl", "create", "namespace", "large")
    with ThreadPoolExecutor(4) as pool:
        created = list(pool.map(partial(large_secrets.create, SECRETS), [f"s{number}" for number in range(count)]))
    assert len(created) == count

    machine.kill(api_server)
    started = time.monotonic()
    machine.start_api_server()
    record_property("API server restart", f"{time.monotonic() - started:.0f} s")

    started = time.monotonic()
    # kubectl lists in pages. Version 0 is served at once from the watch cache, which must be complete by then.
    assert large_secrets.unchanged(SECRETS, {"limit": "500"}) == count
    assert large_secrets.unchanged(SECRETS, {"resourceVersion": "0"}) == count
    record_property("both lists", f"{time.monotonic() - started:.0f} s")

    assert machine.is_running(limited_store)
    assert "oom_kill 0" in machine.read(f"{CGROUP}/memory.oom_control").splitlines()
    health = machine.attempt(binary, "ctl", "endpoint", "health")
    assert "is healthy" in health.stdout + health.stderr
    peak_kib = int(first_match(r"^VmHWM:\s+(\d+)", machine.read(f"/proc/{limited_store}/status")))
    record_property("peak resident memory of the store", f"{peak_kib // 1024} MiB")
