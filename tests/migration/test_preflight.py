"""A failed preflight check lists every problem with its fix, and changes nothing."""

import re
import subprocess
from collections.abc import Callable
from contextlib import closing

import pytest
from launcher import CLIENT_PORT, Node
from live_migration import ROOT_PASSWORD, Migration, Security, private
from migration_checks import (
    PREFLIGHT_FAILED,
    assert_read_only,
    assert_served_by_etcd,
    preflight_errors,
    users_and_alarms,
)
from migration_clients import writing
from migration_data import put
from operator_tools import create_authority, issue_certificate, run_command
from session import Session


def test_all_problems_are_listed_and_nothing_changes(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(3, Security.MUTUAL_TLS)
    first, second, _ = migration.etcd.listed
    misnamed, _, stopped = migration.quorate.listed
    usage = subprocess.run([migration.etcd.binary, "--help"], capture_output=True, text=True, check=False)
    has_v2_api = "--enable-v2" in usage.stdout + usage.stderr
    if has_v2_api:
        second.flags.append("--enable-v2=true")
    migration.begin()

    expected = [("bypass", first.name), ("tls", first.host), ("member-unreachable", stopped.name)]
    reissue_certificate(migration, misnamed, [misnamed.host])
    stopped.stop()
    if has_v2_api:
        assert second.request(CLIENT_PORT, "/v2/keys/", None, 60)[0] == 200
        expected.append(("v2-in-use", second.name))
    migration.wait_until_verified()

    with closing(Session.to(private(first))) as bypassing, closing(Session.to(first)) as client:
        before = put(bypassing, "key"), users_and_alarms(client)
        errors = preflight_errors(migration)
        refusal = migration.migrate("cutover", "--yes", code=PREFLIGHT_FAILED)
        # This fails if the client's connection was closed.
        assert before == (migration.revision(first), users_and_alarms(client))

    for kind, subject in expected:
        matching = [error for error in errors if error["kind"] == kind and subject in error["problem"]]
        assert matching, f"no {kind} error names {subject}"
        assert matching[0]["fix"] in refusal.text
    assert "IpAddress" not in refusal.text
    assert_served_by_etcd(migration)
    assert_read_only(misnamed)

    migration.start(stopped)
    reissue_certificate(migration, misnamed, [misnamed.host, first.host])
    if has_v2_api:
        second.stop()
        second.flags.remove("--enable-v2=true")
        migration.start(second)
    migration.wait_until_ready()
    migration.cutover()


def reissue_certificate(migration: Migration, node: Node, hosts: list[str]) -> None:
    node.stop()
    issue_certificate(node.folder / "server", migration.authority, hosts)
    migration.start(node)
    migration.revision(node)


def test_each_missing_preparation_is_reported(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    etcd, _, proxy = migration.machine(0)
    migration.start_etcd()
    migration.evaluate()
    assert "quorate migrate proxy" in migration.migrate("cutover", code=PREFLIGHT_FAILED).text
    migration.migrate("cutover", "--force", "--yes", code=PREFLIGHT_FAILED)

    migration.start(proxy)
    migration.wait_for_log(proxy, "registered as the proxy")
    assert "--listen-client-urls" in migration.migrate("cutover", code=PREFLIGHT_FAILED).text

    migration.move(etcd)
    migration.wait_until_ready()


def test_etcd_may_move_before_its_proxy_starts(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration()
    etcd, _, proxy = migration.machine(0)
    migration.start_etcd()
    migration.evaluate()

    migration.move(etcd)
    migration.start(proxy)

    with writing(migration):
        migration.wait_until_ready()
        migration.cutover()


def test_client_authority_that_only_etcd_trusts_is_reported(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.MUTUAL_TLS).begin()
    etcd = migration.etcd.listed[0]
    create_authority(migration.folder / "second-ca")
    bundle = migration.folder / "bundle.pem"
    bundle.write_text("".join((migration.folder / name).read_text() for name in ("ca.pem", "second-ca.pem")))
    etcd.stop()
    etcd.flags += ["--trusted-ca-file", str(bundle)]
    migration.start(etcd)
    migration.wait_until_verified()

    assert any("second-ca" in error["problem"] for error in preflight_errors(migration))


@pytest.mark.parametrize("victim", ["etcd", "quorate", "proxies"])
def test_cutover_is_refused_while_a_process_is_down(triple: Migration, victim: str) -> None:
    getattr(triple, victim).listed[2].kill()

    with writing(triple, triple.etcd.listed[:2]) as clients:
        triple.wait_until_verified()
        clients.disconnected.clear()
        triple.migrate("cutover", "--yes", code=PREFLIGHT_FAILED)

    assert not clients.disconnected.is_set()
    assert_read_only(triple.quorate.listed[0])


@pytest.mark.parametrize("security", [Security.PASSWORDS, Security.MUTUAL_TLS])
def test_request_limits_are_compared(new_migration: Callable[..., Migration], security: Security) -> None:
    migration = new_migration(security=security)
    migration.etcd.listed[0].flags += ["--max-txn-ops=1000", "--max-request-bytes=3000000"]
    migration.start_etcd()
    migration.evaluate()

    problems = [error["problem"] for error in preflight_errors(migration) if error["kind"] == "request-limit"]

    assert [problem.split(",")[0] for problem in problems] == [
        "--max-request-bytes is 3000000 in etcd and 1572864 in Quorate",
        "--max-txn-ops is 1000 in etcd and 128 in Quorate",
    ]


def test_check_causes_no_failed_handshake(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.MUTUAL_TLS)
    migration.start_etcd()
    for node in migration.quorate.listed:
        migration.start_replica(node)
    # A command that cannot connect diagnoses the endpoint without TLS, which a starting member can log as a failure.
    for node in migration.quorate.listed:
        migration.wait_for_log(node, "ready to serve client requests")

    migration.wait_until_verified()
    migration.prepare()

    assert "TLS handshake failed" not in migration.quorate.listed[0].log()


def test_password_is_read_from_standard_input(new_migration: Callable[..., Migration]) -> None:
    migration = new_migration(security=Security.PASSWORDS).begin()
    quorate = migration.quorate
    command = [str(quorate.binary), "migrate", "check", "--user=root", "--endpoints", quorate.listed[0].client_url]

    run_command(command, quorate.variables(), stdin=f"{ROOT_PASSWORD}\r\n".encode("utf-8-sig"))
    refusal = run_command(command, quorate.variables(), stdin=b"wrong\n", code=1).text

    assert "request to Quorate failed" in refusal
    assert "--cert" not in refusal


@pytest.mark.parametrize("kept", ["etcd", "quorate"])
def test_finish_refers_to_existing_guides(single: Migration, kept: str) -> None:
    if kept == "quorate":
        single.cutover()

    guides = dict(re.findall(r"`quorate docs (\S+) (\S+)`", single.finish().stdout))

    assert list(guides) == ["migration", "migration-helm", "kubernetes-control-plane"]
    for page, section in guides.items():
        single.run("docs", page, section)
