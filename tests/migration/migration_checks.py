"""Observes a migration as its operator and its clients do, without relying on the replicator's own verification."""

import json
import re

import pytest
from launcher import Json, Node, Unanswered
from live_migration import Migration, private
from migration_data import all_keys, lease_ids, put

PREFLIGHT_FAILED = 3


def cluster_id(migration: Migration, node: Node) -> str:
    return str(migration.header(node)["cluster_id"])


def assert_served_by_quorate(migration: Migration) -> None:
    assert_served_by(migration, migration.quorate.listed[0])


def assert_served_by_etcd(migration: Migration) -> None:
    assert_served_by(migration, private(migration.etcd.listed[0]))


def assert_served_by(migration: Migration, source: Node) -> None:
    for member, proxy in zip(migration.etcd.listed, migration.proxies.listed):
        if proxy.process:
            assert cluster_id(migration, member) == cluster_id(migration, source)


def assert_read_only(node: Node) -> None:
    with pytest.raises(Unanswered, match="read-only"):
        put(node, "refused")


def assert_same_data(migration: Migration) -> None:
    """Compares the revisions, keys and leases of both clusters. No client may be writing."""
    migration.wait_until_verified()
    member = migration.etcd.listed[0]
    etcd = private(member) if migration.proxies.listed[0].process else member
    quorate = migration.quorate.listed[0]
    assert migration.revision(etcd) == migration.revision(quorate)
    is_equal = all_keys(etcd) == all_keys(quorate)
    assert is_equal, "the clusters have different keys"
    migration.wait("the same leases in both clusters", lambda: lease_ids(etcd) == lease_ids(quorate))


def assert_application_works(migration: Migration, node: Node) -> None:
    """Checks that the user "app" has exactly its own permissions."""
    ctl = ["ctl", "--endpoints", node.client_url, "--command-timeout", "60s", "--dial-timeout", "60s"]
    migration.run(*ctl, "--user", "app:app-password", "put", "app/key", "value")
    assert "permission denied" in migration.run(*ctl, "--user", "app:app-password", "get", "other", code=1).text
    assert "user name is empty" in migration.run(*ctl, "get", "app/key", code=1).text


def users_and_alarms(node: Node) -> Json:
    names = node.call("auth/user/list", {}).get("users", [])
    return {
        "users": {name: node.call("auth/user/get", {"name": name}).get("roles") for name in names},
        "roles": node.call("auth/role/list", {}).get("roles"),
        "alarms": node.call("maintenance/alarm", {"action": "GET"}).get("alarms"),
    }


def status(migration: Migration) -> Json:
    output = migration.run("status", "--output", "json", *migration.client_flags(), code=None)
    if not output.stdout:
        raise Unanswered(output.stderr)
    return output.json


def wait_for_problem(migration: Migration, cause: str, words: str = "") -> Json:
    """Waits until `quorate status` reports a problem with this cause that contains the words."""

    def attempt() -> Json:
        problems: list[Json] = status(migration)["problems"]
        for problem in problems:
            if problem["cause"] == cause and words in json.dumps(problem):
                return problem
        raise Unanswered(str(problems))

    return migration.wait(f"the problem {cause} with {words!r}", attempt, every=0.5)


def verdict(node: Node) -> Json:
    return dict(json.loads(node.probe("/health?verbose")[1])["verdict"])


def metric(node: Node, pattern: str) -> float:
    """The sum of the samples whose name and labels match the regular expression."""
    values = re.findall(rf"^{pattern} (\S+)$", node.probe("/metrics")[1], re.MULTILINE)
    assert values, f"{node.name} has no metric {pattern}"
    return sum(map(float, values))


def preflight_errors(migration: Migration, *flags: str) -> list[Json]:
    report = migration.migrate("check", "--output", "json", *flags, code=PREFLIGHT_FAILED).json
    assert all(finding["fix"] for finding in report["findings"])
    return [finding for finding in report["findings"] if finding["severity"] == "error"]
