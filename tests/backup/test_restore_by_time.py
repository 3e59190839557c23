"""Point-in-time recovery with clock skew, gaps in the backup and various time formats."""

import json
import signal
import time
from datetime import UTC, datetime, timedelta, timezone

import pytest
from backed import BackedCluster, run, utc
from backup_checks import (
    assert_command_fails,
    assert_restore_fails,
    restore_and_start,
    restored_revision,
)
from backup_scenario import Scenario
from fake_clock import DAY, LIBFAKETIME, FakeClock
from store_marks import ALL_STORES, with_stores

# A minority of wrong clocks may move a date by one second, and a restore may lack the last quarter of a second.
MARGIN_SECONDS = 1.5


@pytest.mark.parametrize("seconds", [30 * DAY, -2 * DAY], ids=["ahead", "behind"])
@with_stores(ALL_STORES)
def test_leader_clock_skew_affects_neither_retention_nor_timestamps(scenario: Scenario, seconds: int) -> None:
    if not LIBFAKETIME:
        pytest.skip("libfaketime is not installed")
    cluster = scenario.new_cluster()
    clocks = {node: FakeClock(node.folder / "clock") for node in cluster.enlist("abc")}
    for node, clock in clocks.items():
        node.wrapper = clock.wrapper
    cluster.start_and_back_up()
    moments = dated_writes(cluster, 2)
    before = cluster.store.names()
    leader = cluster.leader()
    clocks[leader].set(seconds)
    moments |= dated_writes(cluster, 3)
    cluster.wait_for_finding(leader, "clock_skew")
    scenario.record("the member with the wrong clock stayed leader", cluster.leader() is leader)
    clocks[leader].set(0)
    moments |= dated_writes(cluster, 2)
    cluster.put("last")
    last = cluster.wait_for_backup()
    cluster.wait_for_no_finding()
    gone = set(before) - set(cluster.store.names())
    assert not gone, f"young history has expired: {gone} are gone, and {cluster.spans()} is left"
    assert cluster.spans() == [(1, 1, last)], (
        f"young history has expired: {gone} are gone, and {cluster.spans()} is left"
    )
    check_moments(cluster, moments)
    cluster.backup("verify", "--max-age", "5m")


@with_stores(["directory"], quick="directory")
def test_wrong_clock_of_a_lone_member_deletes_nothing(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    clock = FakeClock(node.folder / "clock")
    node.wrapper = clock.wrapper
    cluster.flags = ["--backup-retention", "1h"]
    cluster.start_and_back_up()
    before = set(cluster.store.names())

    # Each jump makes the previous full backup old. A restart must not make the member trust its own timestamps.
    for jump in range(1, 5):
        bases = {name for name in cluster.store.names() if ".end-" in name}
        clock.set(jump * 30 * DAY)
        if jump == 2:
            node.kill()
            cluster.start_all()
        cluster.put(f"after jump {jump}")
        cluster.wait("a full backup", lambda known=bases: any(".end-" in name for name in set(cluster.store.names()) - known))
    cluster.put("last")
    last = cluster.wait_for_backup()
    assert before <= set(cluster.store.names())
    assert cluster.spans() == [(1, 1, last)]


def dated_writes(cluster: BackedCluster, count: int) -> dict[int, float]:
    """Writes slowly. Returns, for each revision, a time at which it was the latest."""
    moments = {}
    for _ in range(count):
        revision = cluster.put("dated")
        cluster.pause(MARGIN_SECONDS)
        moments[revision] = time.time()
        cluster.pause(MARGIN_SECONDS)
    return moments


def check_moments(cluster: BackedCluster, moments: dict[int, float]) -> None:
    for revision, moment in moments.items():
        found = restored_revision(cluster, "--time", utc(moment))
        assert found == revision, f"the state at {utc(moment)} had the revision {revision}, and {found} was restored"


@with_stores(ALL_STORES)
def test_time_in_gap_is_rejected_with_nearest_revisions(scenario: Scenario) -> None:
    """The cluster is lost with writes that it has not uploaded."""
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    before = dated_writes(cluster, 1)
    kept = cluster.put("kept")
    cluster.wait_for_backup()
    node.kill()
    cluster.url = scenario.missing_url()
    cluster.start(node)
    (lost,) = dated_writes(cluster, 1).values()
    node.destroy()
    cluster.url = cluster.store.url
    assert_restore_fails(cluster, ["--time", utc(lost)], f"revision {kept} ")
    restore_and_start(cluster, "--bump-revision", "1000", "--mark-compacted")
    cluster.wait_for_backup(lineage=2)
    after = dated_writes(cluster, 1)
    cluster.put("last")
    cluster.wait_for_backup(lineage=2)
    assert_restore_fails(cluster, ["--time", utc(lost)], f"revision {kept} ", f"revision {cluster.spans()[-1].first} ")
    check_moments(cluster, before | after)
    report = cluster.backup("verify")
    assert "Gap" in report, f"verify does not name the gap: {report}"


@with_stores(ALL_STORES)
def test_time_while_backup_was_disabled_is_exact_or_rejected(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.bootstrap("a")
    moments: dict[int, float] = {}
    for url in (None, cluster.url):
        moments |= dated_writes(cluster, 2)
        node.send(signal.SIGTERM)
        cluster.listed = []
        cluster.wait("the member to stop", node.has_exited)
        cluster.listed = [node]
        cluster.url = url
        cluster.start(node)
    last = cluster.put("last")
    cluster.wait("the backup to go on", lambda: any(span.last == last for span in cluster.spans()), every=0.4)
    *watched, first, second = moments
    check_moments(cluster, {revision: moments[revision] for revision in watched})
    for revision in (first, second):
        flags = ["--time", utc(moments[revision])]
        file = ["--file", str(scenario.workdir / "state.db")]
        if run(cluster.command("restore", *flags, *file), cluster.store.environment).returncode:
            assert_restore_fails(cluster, flags, f"revision {watched[-1]} ")
            scenario.record("revision that cannot be restored by time", revision)
        else:
            check_moments(cluster, {revision: moments[revision]})


def test_time_formats_are_parsed(scenario: Scenario) -> None:
    """A relative time is rejected for a cluster of three, and the error gives the absolute time to use instead."""
    cluster = scenario.new_cluster()
    nodes = cluster.bootstrap("abc")
    revision = cluster.put("wanted")
    cluster.pause(4)
    second = int(time.time()) - 1
    cluster.pause(2)
    cluster.put("mistake")
    cluster.wait_for_backup()
    cluster.kill_all()

    def local(minutes: int, form: str) -> str:
        return datetime.fromtimestamp(second, timezone(timedelta(minutes=minutes))).strftime(form)

    for text in (
        *(local(0, f"%FT%T{zone}") for zone in ("Z", ".000Z", "+00", "+00:00", "UTC")),
        *(local(0, f"%F %T{zone}") for zone in ("+00", " UTC", ".000000000 +0000 UTC")),
        *(local(60, f"%FT%T{zone}") for zone in ("+01", "+0100", "+01:00")),
        local(60, "%F %T +0100"),
        local(-330, "%FT%T-05:30"),
    ):
        found = restored_revision(cluster, "--time", text)
        assert found == revision, f"--time {text} gives the revision {found} instead of {revision}"
    assert_restore_fails(cluster, ["--time", "1d"], "the earliest restore point is revision 1 ")
    file = ["--file", str(scenario.workdir / "state.db")]
    zoneless = run(cluster.command("restore", "--time", local(0, "%FT%T"), *file), cluster.store.environment)
    assert zoneless.returncode != 0, f"a time without a zone must be refused, but: {zoneless}"
    assert "with a time zone" in zoneless.stderr, f"a time without a zone must be refused, but: {zoneless}"

    members = []
    for node in nodes:
        node.destroy()
        members.append([*node.restore_flags(), *cluster.initial_cluster()])
        assert_command_fails(
            cluster, cluster.command("restore", "--time", "15s", *members[-1]), "use --time 2", "on every member"
        )
        assert not list(node.data.iterdir())
    ago = f"{round((time.time() - second) * 1000)}ms"
    refusal = run(cluster.command("restore", "--time", ago, *members[0]), cluster.store.environment).stderr
    advice = refusal.partition("use --time ")[2].split()[0]
    assert abs(datetime.fromisoformat(advice).astimezone(UTC).timestamp() - second) <= 2, (
        f"the advice for {utc(second)} is {advice}"
    )
    for member in members:
        restored = cluster.backup("restore", "--time", advice, "--bump-revision=0", "--output", "json", *member)
        assert json.loads(restored)["revision"] == revision, f"--time {advice} does not give the revision {revision}"
    cluster.start_all()
    cluster.settle()


@with_stores(["directory"], quick="directory")
def test_verify_fails_for_an_old_backup_by_default(scenario: Scenario) -> None:
    cluster = scenario.new_cluster()
    (node,) = cluster.enlist("a")
    clock = FakeClock(node.folder / "clock")
    clock.set(-DAY)
    node.wrapper = clock.wrapper
    cluster.start_and_back_up()
    node.kill()
    assert_command_fails(cluster, cluster.command("verify"), "older than --max-age")
    cluster.backup("verify", "--max-age", "2d")
