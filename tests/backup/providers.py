"""Trials with small servers of our own that answer as Azure and Google do, and with the errors that they document."""

import base64
import html
import json
import re
import secrets
import ssl
from functools import partial
from urllib.parse import unquote

from backed import BackedCluster, run, succeed
from clouds import Answer, Cloud, Request, error, in_cloud
from honesty import restored_revision
from launcher import Failure
from trial import Trial, check_text, complains, needs, refused

CREDENTIALS = "was denied"


class Azure(Cloud):
    def __init__(self, host: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(host, tls)
        self.url = "az://bucket"
        self.environment = {
            "AZURE_STORAGE_ENDPOINT": self.address,
            "AZURE_STORAGE_ACCOUNT_NAME": "test",
            "AZURE_STORAGE_ACCOUNT_KEY": base64.b64encode(secrets.token_bytes(64)).decode(),
        }

    def answer(self, request: Request, query: dict[str, list[str]]) -> Answer:
        if request.method == "POST":
            with self.lock:
                for name in batch_names(request):
                    self.objects.pop(name, None)
            return batch(request, "202 Accepted")
        status, body = super().answer(request, query)
        if request.method == "PUT":
            return (201, b"") if status == 200 else error(409, "BlobAlreadyExists")
        return error(404, "BlobNotFound") if status == 404 else (status, body)

    def listing(self, prefix: str) -> str:
        rests = [name.removeprefix(prefix) for name in self.objects if name.startswith(prefix)]
        folders = {f"{prefix}{rest.split('/')[0]}/" for rest in rests if "/" in rest}
        parts = [
            f"<Blob><Name>{html.escape(prefix + rest)}</Name><Properties><Content-Type>text/plain</Content-Type>"
            f"<Content-Length>{len(self.objects[prefix + rest])}</Content-Length>"
            "<Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified></Properties></Blob>"
            for rest in rests
            if "/" not in rest
        ]
        parts += [f"<BlobPrefix><Name>{folder}</Name></BlobPrefix>" for folder in folders]
        return f"<EnumerationResults><Prefix>{prefix}</Prefix><Blobs>{''.join(parts)}</Blobs></EnumerationResults>"


def batch_names(request: Request) -> list[str]:
    return [unquote(name) for name in re.findall(r"DELETE /bucket/(\S+) HTTP", request.body.decode())]


def batch(request: Request, status: str) -> Answer:
    """Azure's answer to a deletion of many, with this status line for each."""
    part = "--batch\r\nContent-Type: application/http\r\nContent-ID: {}\r\n\r\nHTTP/1.1 {}\r\n\r\n"
    parts = [part.format(number, status) for number in range(len(batch_names(request)))]
    return 202, f"{''.join(parts)}--batch--\r\n".encode()


class Google(Cloud):
    """A service account signs its own tokens, so nothing but this server is asked."""

    def __init__(self, trial: Trial, host: str, tls: ssl.SSLContext | None = None) -> None:
        key = succeed([needs("openssl"), "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"], {})
        super().__init__(host, tls)
        account = {"type": "service_account", "client_email": "test@example.invalid", "private_key_id": "1"}
        file = trial.folder / f"account-{host}.json"
        file.write_text(json.dumps({**account, "private_key": key, "token_uri": f"{self.address}/token"}))
        self.url = "gs://bucket"
        self.environment = {"GOOGLE_BASE_URL": self.address, "GOOGLE_APPLICATION_CREDENTIALS": str(file)}
        self.environment |= dict.fromkeys(("GCE_METADATA_HOST", "GCE_METADATA_IP"), self.address.split("//")[1])

    def answer(self, request: Request, query: dict[str, list[str]]) -> Answer:
        if request.method != "DELETE":
            return super().answer(request, query)
        with self.lock:
            return error(404, "NoSuchKey") if self.objects.pop(request.name, None) is None else (204, b"")


def azure_errors(trial: Trial) -> None:
    """Each error of Azure gets its true cause, and the credentials are blamed only if they are wrong."""
    skew = "Request date header too old: 'Thu, 01 Jan 2026 00:00:00 GMT'"
    true_causes(
        *in_cloud(trial, Azure),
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


def google_errors(trial: Trial) -> None:
    """The same with Google's."""
    true_causes(
        *in_cloud(trial, partial(Google, trial)),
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


def true_causes(cluster: BackedCluster, cloud: Cloud, *cases: tuple[Answer, str]) -> None:
    """Writes and restores a backup, and then reports all errors that do not get their words."""
    cluster.begin("a")
    last = cluster.put("key")
    cluster.wait_until_safe()
    cluster.kill_all()
    if (found := restored_revision(cluster)) != last:
        raise Failure(f"the revision {found} was restored instead of {last}")
    wrong = []
    for answer, words in cases:
        cloud.fault = lambda _, answer=answer: answer  # type: ignore[misc]
        result = run(cluster.command("list"), cloud.environment)
        check_text(cluster, text := result.stderr)
        is_one_line = result.returncode == 1 and len(text.splitlines()) == 1
        if not is_one_line or words not in text or (CREDENTIALS in text) != (words == CREDENTIALS):
            wrong.append(f"\n  instead of {words!r}: {text.strip()}")
    if wrong:
        raise Failure(f"errors without their true cause:{''.join(wrong)}")


def azure_deletions(trial: Trial) -> None:
    """Azure refuses each deletion of a batch, whose own status is 202. That is a finding until it allows them."""
    cluster, cloud = in_cloud(trial, Azure)
    status = "409 This operation is not permitted as the blob is immutable due to a policy."
    cloud.fault = lambda request: batch(request, status) if request.method == "POST" else None
    locked_until_mended(cluster, cloud, "rejected a request to delete objects", "locks")


def google_locked(trial: Trial) -> None:
    """The same with a retention policy of Google."""
    cluster, cloud = in_cloud(trial, partial(Google, trial))
    cloud.fault = lambda request: error(403, "RetentionPolicyNotMet") if request.method == "DELETE" else None
    locked_until_mended(cluster, cloud, "a bucket retention policy locks the objects")


def locked_until_mended(cluster: BackedCluster, cloud: Cloud, *words: str) -> None:
    (node,) = cluster.begin("a", "--backup-retention", "4s")
    cluster.wait("a finding", lambda: cluster.put("next") and cluster.finding(node), every=0.5)
    complains(cluster, node, *words)
    cluster.wait_until_safe()
    cloud.fault = lambda _: None
    cluster.wait("old objects to go", lambda: cluster.put("next") and cluster.spans()[0].first > 1, every=0.5)
    cluster.wait_for_no_finding()


def federated(trial: Trial) -> None:
    """The file of an external account of Google is refused as what it is, before any request."""
    cluster, cloud = in_cloud(trial, partial(Google, trial))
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
    (file := trial.folder / "external.json").write_text(json.dumps(account))
    cloud.environment["GOOGLE_APPLICATION_CREDENTIALS"] = str(file)
    (node,) = cluster.enlist("a")
    start = [str(trial.binary), "start", "--data-dir", str(node.data), *node.listen_flags()]
    for command in (cluster.command("list"), [*start, "--backup-url", cloud.url]):
        refused(cluster, command, "external account", "use a service account key")
    if requests:
        raise Failure(f"a refused account has made requests: {[request.name for request in requests]}")
