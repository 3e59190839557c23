"""Trials with a small S3 server of our own, which answers with the errors that the clouds document."""

import html
import itertools
import re
import secrets
import signal
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

from backed import BackedCluster
from honesty import restored_revision
from launcher import Failure
from stores import Store
from trial import Trial, complains, refused

Answer = tuple[int, bytes]
DENIAL = "<Error><Key>{}</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"


class Request(NamedTuple):
    method: str
    name: str
    headers: Message
    body: bytes


def error(status: int, code: str, message: str = "") -> Answer:
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


def doomed(request: Request) -> list[str]:
    return re.findall("<Key>(.*?)</Key>", request.body.decode())


def expires(request: Request) -> bool:
    return request.method == "POST" and any("lineage-" in name for name in doomed(request))


def deletion(request: Request, outcome: str) -> Answer:
    return 200, f"<DeleteResult>{''.join(map(outcome.format, doomed(request)))}</DeleteResult>".encode()


class Cloud(Store):
    """`fault` sees each request first, and may answer it."""

    def __init__(self, host: str, tls: ssl.SSLContext | None = None) -> None:
        self.objects: dict[str, bytes] = {}
        self.lock = threading.Lock()
        self.fault: Callable[[Request], Answer | None] = lambda _: None
        cloud = self

        class Handler(BaseHTTPRequestHandler):
            def serve(self) -> None:
                url = urlsplit(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                name = unquote(url.path).removeprefix("/bucket").lstrip("/")
                request = Request(self.command, name, self.headers, body)
                status, answer = cloud.fault(request) or cloud.answer(request, parse_qs(url.query))
                with suppress(OSError):
                    self.send_response(status)
                    self.send_header("Content-Length", str(len(answer)))
                    if answer.startswith(b"--batch"):
                        self.send_header("Content-Type", "multipart/mixed; boundary=batch")
                    self.send_header("ETag", '"1"')
                    self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
                    self.end_headers()
                    self.wfile.write(answer)

            do_GET = do_PUT = do_POST = do_DELETE = serve

            def log_message(self, *_: object) -> None:
                pass

        ThreadingHTTPServer.request_queue_size = 128
        self.server = ThreadingHTTPServer((host, 0), Handler)
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.address = f"{'https' if tls else 'http'}://{host}:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.url = "s3://bucket"
        self.environment = {
            "AWS_ENDPOINT_URL": self.address,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": secrets.token_hex(20),
        }

    def answer(self, request: Request, query: dict[str, list[str]]) -> Answer:
        with self.lock:
            if request.method == "PUT":
                is_taken = request.name in self.objects
                self.objects.setdefault(request.name, request.body)
                return error(412, "PreconditionFailed") if is_taken else (200, b"")
            if request.method == "POST":
                self.objects = {name: self.objects[name] for name in self.objects if name not in doomed(request)}
                return deletion(request, "<Deleted><Key>{}</Key></Deleted>")
            if request.name:
                return (200, self.objects[request.name]) if request.name in self.objects else error(404, "NoSuchKey")
            return 200, self.listing(query.get("prefix", [""])[0]).encode()

    def listing(self, prefix: str) -> str:
        rests = [name.removeprefix(prefix) for name in self.objects if name.startswith(prefix)]
        folders = {f"{prefix}{rest.split('/')[0]}/" for rest in rests if "/" in rest}
        parts = [
            f"<Contents><Key>{html.escape(prefix + rest)}</Key><Size>{len(self.objects[prefix + rest])}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for rest in rests
            if "/" not in rest
        ]
        parts += [f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>" for folder in folders]
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>"

    def names(self) -> list[str]:
        return sorted(self.objects)

    def get(self, name: str) -> bytes:
        return self.objects[name]

    def put(self, name: str, content: bytes) -> None:
        self.objects[name] = content

    def delete(self, name: str) -> None:
        del self.objects[name]

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()


def in_cloud(trial: Trial, kind: Callable[[str], Cloud] = Cloud) -> tuple[BackedCluster, Cloud]:
    cluster = trial.cluster()
    cloud = trial.cleanup.enter_context(closing(kind(f"{cluster.network}.1")))
    cluster.store, cluster.url = cloud, cloud.url
    return cluster, cloud


def true_causes(trial: Trial) -> None:
    """A bucket with Object Lock gets its checksums, and each documented error gets its own advice."""
    cluster, cloud = in_cloud(trial)
    demand = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"

    def locked(request: Request) -> Answer | None:
        is_refused = request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers
        return error(400, "InvalidRequest", demand) if is_refused else None

    cloud.fault = locked
    cluster.begin("a")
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
        refused(cluster, cluster.command("list"), words)


def overwriting(trial: Trial) -> None:
    """A service that ignores If-None-Match gets no backup and keeps no object, until it is mended."""
    cluster, cloud = in_cloud(trial)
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
    complains(cluster, node, "ignores the If-None-Match header")
    if any("lineage-" in name for name in written):
        raise Failure(f"these objects were written: {written}")
    cloud.fault = lambda _: None
    cluster.wait_until_safe()
    if left := [name for name in cloud.names() if "lineage-" not in name]:
        raise Failure(f"these objects were left: {left}")


def undeletable(trial: Trial) -> None:
    """Deletions are denied with the status 200. That is a finding, which ends when they are allowed."""
    cluster, cloud = in_cloud(trial)
    requests: list[Request] = []

    def denied(request: Request) -> Answer | None:
        requests.append(request)
        return deletion(request, DENIAL) if request.method == "POST" else None

    cloud.fault = denied
    (node,) = cluster.begin("a", "--backup-retention", "4s")
    cluster.wait("a deletion", lambda: cluster.put("next") and any(map(expires, requests)), every=0.3)
    complains(cluster, node, "rejected a request to delete objects (AccessDenied)")
    cluster.wait_until_safe()
    cloud.fault = lambda _: None
    cluster.wait("old objects to go", lambda: cluster.put("next") and cluster.spans()[0].first > 1, every=0.5)
    cluster.wait_for_no_finding()
    claim, second = (f"lineage-000001/log/000000000/{number:012}" for number in (0, 1))
    cluster.wait("the old log to go", lambda: cluster.put("next") and second not in cloud.objects, every=0.5)
    if claim not in cloud.objects:
        raise Failure("the object that claims the lineage has expired")


def backs_off(trial: Trial) -> None:
    """Denied deletions are tried ever more rarely, no full copy is read again, and SIGTERM still ships all writes."""
    cluster, cloud = in_cloud(trial)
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
    (node,) = cluster.begin("a", "--backup-retention", "4s")
    cluster.wait("a deletion", lambda: cluster.put("next") and deletions, every=0.3)
    cluster.wait_until_safe()
    # The full copy of the last writes comes within half the retention, and expires the others within the retention.
    cluster.pause(8)
    deletions.clear()
    reads.clear()
    cluster.pause(40)
    pauses = [round(later - earlier, 1) for earlier, later in itertools.pairwise(deletions)]
    trial.figures.append(f"in 40 s, {len(deletions)} deletions with the pauses {pauses}, and {len(reads)} downloads")
    if len(deletions) > 8 or len(reads) > len(set(reads)):
        raise Failure(trial.figures[-1])
    complains(cluster, node, "rejected a request to delete objects")
    for number in range(20):
        last = cluster.put(f"last {number}")
    node.send(signal.SIGTERM)
    cluster.listed = []
    cluster.wait("the member to stop", node.has_exited)
    if (found := restored_revision(cluster)) != last:
        raise Failure(f"the member has stopped at the revision {last}, and its backup at {found}")


def hiccups(trial: Trial) -> None:
    """A restore outlasts a bucket that fails one request in ten, fails all for a while, and never answers one."""
    cluster, cloud = in_cloud(trial)
    cluster.begin("a")
    for number in range(4):
        cluster.put(f"key {number}")
        last = cluster.wait_until_safe()
    cluster.kill_all()
    reads: list[float] = []

    def flaky(request: Request) -> Answer | None:
        if "/bases/" in request.name:
            reads.append(time.monotonic())
            if len(reads) == 1:
                time.sleep(12)
            if len(reads) > 1 and time.monotonic() < reads[1] + 3:
                return error(503, "SlowDown")
        return error(500, "InternalError") if request.name and trial.chance.random() < 0.1 else None

    cloud.fault = flaky
    if (found := restored_revision(cluster)) != last:
        raise Failure(f"the revision {found} was restored instead of {last}")


def throttled(trial: Trial) -> None:
    """A restore retries the temporary errors whose status is not that of a server error."""
    cluster, cloud = in_cloud(trial)
    cluster.begin("a")
    cluster.put("key")
    last = cluster.wait_until_safe()
    cluster.kill_all()
    answers = [
        error(400, "KMS.ThrottlingException"),
        error(400, "ThrottlingException"),
        error(403, "RequestLimitExceeded"),
        error(409, "OperationAborted"),
        error(499, "ClientClosedRequest"),
    ]
    cloud.fault = lambda request: answers.pop() if answers and ".part-" in request.name else None
    if (found := restored_revision(cluster)) != last or answers:
        raise Failure(f"revision {found} was restored instead of {last}, or these errors were not sent: {answers}")
