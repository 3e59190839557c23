"""The proxy accounts for every address on which etcd listens, and every URL that it advertises."""

import subprocess
from collections.abc import Callable

import pytest
from launcher import CLIENT_PORT
from live_migration import PRIVATE_PORT, Migration, private
from migration_checks import preflight_errors

EXTRA_PORT = PRIVATE_PORT + 1


def test_proxy_refuses_to_omit_an_address(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    etcd, _, proxy = migration.machine(0)
    omitted = f"{proxy.host}:{CLIENT_PORT}"
    etcd.flags += ["--listen-client-urls", f"{etcd.client_url},http://{omitted}"]
    migration.start_etcd()
    migration.evaluate()

    flags = ["--listen", etcd.client_url, "--etcd", private(etcd).client_url, "--data-dir", proxy.data]
    assert f"etcd listens on {omitted}" in migration.migrate("proxy", *flags, code=1).text


def test_separate_http_port_is_a_bypass(single: Migration) -> None:
    etcd = single.etcd.listed[0]
    usage = subprocess.run([single.etcd.binary, "--help"], capture_output=True, text=True, check=False)
    if "--listen-client-http-urls" not in usage.stdout + usage.stderr:
        pytest.skip("this etcd cannot serve HTTP on a separate port")
    etcd.stop()
    etcd.flags += ["--listen-client-http-urls", f"http://{etcd.host}:{EXTRA_PORT}"]
    single.start(etcd)

    def is_reported() -> bool:
        return any("--listen-client-http-urls" in error["fix"] for error in preflight_errors(single))

    single.wait("the bypass to be reported", is_reported)


def test_quorate_lists_the_urls_that_etcd_advertised_last(single: Migration) -> None:
    etcd, _, proxy = single.machine(0)
    url = f"http://{etcd.host}:{EXTRA_PORT}"
    proxy.flags += ["--listen", url]
    etcd.flags += ["--advertise-client-urls", url]
    for node in (proxy, etcd):
        node.stop()
        single.start(node)
    single.wait_for_log(proxy, "registered etcd's new client URLs")
    single.wait_until_ready()

    single.cutover()

    assert [member["clientURLs"] for member in etcd.call("cluster/member/list", {})["members"]] == [[url]]
