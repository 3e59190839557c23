"""Error handling against mocks of Azure Blob Storage and Google Cloud Storage (GCS)."""

import json
from functools import partial

import pytest
from backed import BackedCluster, run
from backup_checks import (
    assert_command_fails,
    assert_output,
    assert_reports,
    restored_revision,
)
from backup_scenario import Scenario
from mock_clouds import (
    Answer,
    Azure,
    Cloud,
    Google,
    Request,
    batch,
    cluster_with_mock,
    error,
)

CREDENTIALS = "was denied"


def test_azure_errors_are_diagnosed(scenario: Scenario, subtests: pytest.Subtests) -> None:
    """Each message names the actual cause, and blames the credentials only if they are wrong."""
    skew = "Request date header too old: 'Thu, 01 Jan 2026 00:00:00 GMT'"
    assert_diagnoses(
        subtests,
        *cluster_with_mock(scenario, Azure),
        (error(403, "AuthenticationFailed"), CREDENTIALS),
        (error(403, "AuthorizationPermissionMismatch"), CREDENTIALS),
        (error(401, "InvalidAuthenticationInfo"), CREDENTIALS),
        (error(403, "AccountIsDisabled"), "account is disabled"),
        (error(403, "KeyVaultEncryptionKeyNotFound"), "key"),
        (error(403, "AuthorizationFailure"), "firewall"),
        (error(404, "ContainerNotFound"), "does not exist"),
        (error(409, "BlobArchived"), "cold storage"),
        (error(409, "ContainerBeingDeleted"), "ContainerBeingDeleted"),
        (error(400, "AccountRequiresHttps"), "AccountRequiresHttps"),
        (error(503, "ServerBusy"), "check the health of the storage service"),
        (detailed(error(403, "AuthenticationFailed"), "AuthenticationErrorDetail", skew), "clock"),
    )


def test_gcs_errors_are_diagnosed(scenario: Scenario, subtests: pytest.Subtests) -> None:
    """Each message names the actual cause, and blames the credentials only if they are wrong."""
    assert_diagnoses(
        subtests,
        *cluster_with_mock(scenario, partial(Google, scenario)),
        (error(403, "AccessDenied"), CREDENTIALS),
        (error(401, "AuthenticationRequired"), CREDENTIALS),
        (error(404, "NoSuchBucket"), "does not exist"),
        (error(403, "RequestTimeTooSkewed"), "clock"),
        (error(400, "ExpiredToken"), "credentials have expired"),
        (error(400, "UserProjectMissing"), "UserProjectMissing"),
        (error(429, "TooManyRequests"), "check the health of the storage service"),
        (error(403, "AccountProblem"), "account"),
        (error(403, "UserProjectAccountProblem"), "account"),
        (error(403, "SecurityPolicyViolated"), "polic"),
    )


def detailed(answer: Answer, tag: str, text: str) -> Answer:
    return answer[0], answer[1].replace(b"</Error>", f"<{tag}>{text}</{tag}></Error>".encode())


def assert_diagnoses(
    subtests: pytest.Subtests, cluster: BackedCluster, cloud: Cloud, *cases: tuple[Answer, str]
) -> None:
    """Writes and restores a backup, and then checks the message for each error response."""
    cluster.bootstrap("a")
    last = cluster.put("key")
    cluster.wait_for_backup()
    cluster.kill_all()
    assert restored_revision(cluster) == last

    for answer, words in cases:
        with subtests.test(answer[1].decode()):
            cloud.fault = lambda _, answer=answer: answer  # type: ignore[misc]
            result = run(cluster.command("list"), cloud.environment)
            assert_output(cluster, result.stderr, words)
            assert result.returncode == 1
            assert len(result.stderr.splitlines()) == 1
            assert (CREDENTIALS in result.stderr) == (words == CREDENTIALS)


def test_denied_azure_deletions_are_reported(scenario: Scenario) -> None:
    """Azure denies each deletion inside a batch response with status 202."""
    cluster, cloud = cluster_with_mock(scenario, Azure)
    status = "409 This operation is not permitted as the blob is immutable due to a policy."
    cloud.fault = lambda request: batch(request, status) if request.method == "POST" else None
    assert_reported_until_unlocked(cluster, cloud, "rejected a request to delete objects", "locks")


def test_gcs_retention_policy_is_reported(scenario: Scenario) -> None:
    cluster, cloud = cluster_with_mock(scenario, partial(Google, scenario))
    cloud.fault = lambda request: error(403, "RetentionPolicyNotMet") if request.method == "DELETE" else None
    assert_reported_until_unlocked(cluster, cloud, "a bucket retention policy locks the objects")


def assert_reported_until_unlocked(cluster: BackedCluster, cloud: Cloud, *words: str) -> None:
    (node,) = cluster.bootstrap("a", "--backup-retention", "4s")
    cluster.wait("a finding", lambda: cluster.put("next") and cluster.finding(node), every=0.5)
    assert_reports(cluster, node, *words)
    cluster.wait_for_backup()
    cloud.fault = lambda _: None
    cluster.wait("old objects to go", lambda: cluster.put("next") and cluster.spans()[0].first > 1, every=0.5)
    cluster.wait_for_no_finding()


def test_gcs_external_account_is_rejected_before_any_request(scenario: Scenario) -> None:
    cluster, cloud = cluster_with_mock(scenario, partial(Google, scenario))
    requests: list[Request] = []
    cloud.fault = requests.append
    account = {
        "type": "external_account",
        "audience": "test",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{cloud.address}/token",
        "service_account_impersonation_url": f"{cloud.address}/impersonation",
        "credential_source": {"url": f"{cloud.address}/subject"},
    }
    (file := scenario.workdir / "external.json").write_text(json.dumps(account))
    cloud.environment["GOOGLE_APPLICATION_CREDENTIALS"] = str(file)
    (node,) = cluster.enlist("a")
    start = [str(scenario.binary), "start", "--data-dir", str(node.data), *node.listen_flags()]
    for command in (cluster.command("list"), [*start, "--backup-url", cloud.url]):
        assert_command_fails(cluster, command, "external account", "use a service account key")
    assert not requests, f"a refused account has made requests: {[request.name for request in requests]}"
