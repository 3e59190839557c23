"""Measures recovery from a surviving member. benches/README.md has the command."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from deployment import Deployment
from launcher import encode

VALUE_BYTES = 10_000
PREFIX = "fill/"


@pytest.mark.heavy
def test_recovery_time(deployment: Deployment, pytestconfig: pytest.Config) -> None:
    megabytes = pytestconfig.getoption("--megabytes")
    keys = max(1, megabytes * 1_000_000 // VALUE_BYTES)
    survivor, *lost = deployment.bootstrap()
    # The values are random bytes, which cannot be compressed.
    data = ["--clients", "4", "--key-space", str(keys), "--val-size", str(VALUE_BYTES), "--prefix", PREFIX]
    deployment.run("bench", "fill", *data, *deployment.client_flags(survivor))
    deployment.write(survivor)

    for node in lost:
        node.destroy()
    for node in lost:
        deployment.start(node)
        deployment.wait(f"{node.name} to start", lambda node=node: node.probe("/livez"))
    deployment.wait("quorum loss", lambda: survivor.probe("/readyz")[0] == 503)
    deployment.expect_new_cluster()

    started = time.monotonic()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(deployment.recover, survivor, "--yes")

        def accepts_write() -> bool:
            if command.done():
                command.result()
            return deployment.writer.put(survivor, "small/first", b"value", timeout=1)

        deployment.wait("the first write", accepts_write)
        writable = time.monotonic() - started
        command.result()
    deployment.settle()
    rejoined = time.monotonic() - started

    deployment.verify()
    count = {"key": encode(PREFIX), "range_end": encode(f"{PREFIX}~"), "count_only": True}
    for node in deployment.listed:
        assert int(deployment.call(node, "kv/range", count)["count"]) == keys
    print(f"{megabytes} MB: writes accepted after {writable:.1f} s, all members rejoined after {rejoined:.1f} s")
