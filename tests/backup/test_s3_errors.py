"""Error handling against a mock S3 server."""

import itertools
import signal
import time

import pytest
from backup_checks import assert_command_fails, assert_reports, restored_revision
from backup_scenario import Scenario
from mock_clouds import (
    Answer,
    Request,
    cluster_with_mock,
    deletion,
    error,
    keys_to_delete,
)

DENIAL = "<Error><Key>{}</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"


def expires(request: Request) -> bool:
    return request.method == "POST" and any("lineage-" in name for name in keys_to_delete(request))


@pytest.mark.quick
def test_s3_errors_are_diagnosed(scenario: Scenario) -> None:
    """Uploads carry the checksums that Object Lock requires, and each documented error has specific advice."""
    cluster, cloud = cluster_with_mock(scenario)
    demand = (
        "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"
    )

    def locked(request: Request) -> Answer | None:
        is_refused = request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers
        return error(400, "InvalidRequest", demand) if is_refused else None

    cloud.fault = locked
    cluster.bootstrap("a")
    cluster.kill_all()
    for answer, words in (
        (error(400, "ExpiredToken"), "credentials have expired"),
        (error(400, "KMS.DisabledException"), "KMS key"),
        (error(403, "InvalidObjectState"), "cold storage"),
        (error(400, "AuthorizationHeaderMalformed"), "AWS_REGION"),
        (error(400, "SomethingNew"), "(SomethingNew): look up the error code"),
        ((407, b""), "HTTPS_PROXY"),
    ):
        cloud.fault = lambda _, answer=answer: answer  # type: ignore[misc]
        assert_command_fails(cluster, cluster.command("list"), words)


@pytest.mark.quick
def test_store_without_conditional_writes_is_rejected(scenario: Scenario) -> None:
    """No backup is written while the service ignores If-None-Match, and no probe object is left behind."""
    cluster, cloud = cluster_with_mock(scenario)
    written: list[str] = []

    def careless(request: Request) -> Answer | None:
        if request.method != "PUT":
            return None
        written.append(request.name)
        cloud.put(request.name, request.body)
        return 200, b""

    cloud.fault = careless
    (node,) = cluster.enlist("a")
    cluster.start(node)
    cluster.settle()
    assert_reports(cluster, node, "ignores the If-None-Match header")
    assert not any("lineage-" in name for name in written), f"these objects were written: {written}"

    cloud.fault = lambda _: None
    cluster.wait_for_backup()
    left = [name for name in cloud.names() if "lineage-" not in name]
    assert not left, f"these objects were left: {left}"


@pytest.mark.quick
def test_denied_s3_deletions_are_reported(scenario: Scenario) -> None:
    """S3 denies each deletion inside a response with status 200. The finding clears once deletions are allowed."""
    cluster, cloud = cluster_with_mock(scenario)
    requests: list[Request] = []

    def denied(request: Request) -> Answer | None:
        requests.append(request)
        return deletion(request, DENIAL) if request.method == "POST" else None

    cloud.fault = denied
    (node,) = cluster.bootstrap("a", "--backup-retention", "4s")
    cluster.wait("a deletion", lambda: cluster.put("next") and any(map(expires, requests)), every=0.3)
    assert_reports(cluster, node, "rejected a request to delete objects (AccessDenied)")
    cluster.wait_for_backup()
    cloud.fault = lambda _: None
    cluster.wait("old objects to go", lambda: cluster.put("next") and cluster.spans()[0].first > 1, every=0.5)
    cluster.wait_for_no_finding()
    claim, second = (f"lineage-000001/log/000000000/{number:012}" for number in (0, 1))
    cluster.wait("the old log to go", lambda: cluster.put("next") and second not in cloud.objects, every=0.5)
    assert claim in cloud.objects, "the object that claims the lineage has expired"


def test_denied_deletions_are_retried_with_backoff(scenario: Scenario) -> None:
    """The retries download no full backup again, and SIGTERM still uploads all writes."""
    cluster, cloud = cluster_with_mock(scenario)
    deletions: list[float] = []
    reads: list[str] = []

    def denied(request: Request) -> Answer | None:
        if request.method == "GET" and ".part-" in request.name:
            reads.append(request.name)
        if not expires(request):
            return None
        deletions.append(time.monotonic())
        return deletion(request, DENIAL)

    cloud.fault = denied
    (node,) = cluster.bootstrap("a", "--backup-retention", "4s")
    cluster.wait("a deletion", lambda: cluster.put("next") and deletions, every=0.3)
    cluster.wait_for_backup()

    # The full backup of the last writes comes within half the retention, and expires the others within the retention.
    cluster.pause(8)
    deletions.clear()
    reads.clear()
    cluster.pause(40)
    pauses = [round(later - earlier, 1) for earlier, later in itertools.pairwise(deletions)]
    scenario.record("in 40 s", f"{len(deletions)} deletions with pauses of {pauses} s, and {len(reads)} downloads")
    assert len(deletions) <= 8, f"deletions were retried after {pauses} s"
    assert len(reads) == len(set(reads)), "a part of a full backup was downloaded twice"
    assert_reports(cluster, node, "rejected a request to delete objects")
    for number in range(20):
        last = cluster.put(f"last {number}")
    node.send(signal.SIGTERM)
    cluster.listed = []
    cluster.wait("the member to stop", node.has_exited)
    found = restored_revision(cluster)
    assert found == last, f"the member has stopped at the revision {last}, and its backup at {found}"


@pytest.mark.quick
def test_restore_retries_server_errors_and_timeouts(scenario: Scenario) -> None:
    """The bucket fails one request in ten, has a short outage, and stalls one request."""
    cluster, cloud = cluster_with_mock(scenario)
    cluster.bootstrap("a")
    for number in range(4):
        cluster.put(f"key {number}")
        last = cluster.wait_for_backup()
    cluster.kill_all()
    reads: list[float] = []

    def flaky(request: Request) -> Answer | None:
        if "/bases/" in request.name:
            reads.append(time.monotonic())
            if len(reads) == 1:
                time.sleep(12)
            if len(reads) > 1 and time.monotonic() < reads[1] + 3:
                return error(503, "SlowDown")
        return error(500, "InternalError") if request.name and scenario.rng.random() < 0.1 else None

    cloud.fault = flaky
    assert restored_revision(cluster) == last


@pytest.mark.quick
def test_restore_retries_throttling_errors(scenario: Scenario) -> None:
    """These errors are temporary although their status is 4xx."""
    cluster, cloud = cluster_with_mock(scenario)
    cluster.bootstrap("a")
    cluster.put("key")
    last = cluster.wait_for_backup()
    cluster.kill_all()
    answers = [
        error(400, "KMS.ThrottlingException"),
        error(400, "ThrottlingException"),
        error(403, "RequestLimitExceeded"),
        error(409, "OperationAborted"),
        error(499, "ClientClosedRequest"),
    ]
    cloud.fault = lambda request: answers.pop() if answers and ".part-" in request.name else None
    assert restored_revision(cluster) == last
    assert not answers
