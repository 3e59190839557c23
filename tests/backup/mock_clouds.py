"""In-process mocks of S3, Azure Blob Storage and Google Cloud Storage, with fault injection."""

import base64
import html
import json
import re
import secrets
import ssl
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

from backed import BackedCluster, succeed
from backup_checks import require_program
from backup_scenario import Scenario
from stores import Store

Answer = tuple[int, bytes]


class Request(NamedTuple):
    method: str
    name: str
    headers: Message
    body: bytes


def error(status: int, code: str, message: str = "") -> Answer:
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


def keys_to_delete(request: Request) -> list[str]:
    return re.findall("<Key>(.*?)</Key>", request.body.decode())


def deletion(request: Request, outcome: str) -> Answer:
    return 200, f"<DeleteResult>{''.join(map(outcome.format, keys_to_delete(request)))}</DeleteResult>".encode()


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
                self.objects = {
                    name: self.objects[name] for name in self.objects if name not in keys_to_delete(request)
                }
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

    def __init__(self, scenario: Scenario, host: str, tls: ssl.SSLContext | None = None) -> None:
        key = succeed(
            [require_program("openssl"), "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"], {}
        )
        super().__init__(host, tls)
        account = {"type": "service_account", "client_email": "test@example.invalid", "private_key_id": "1"}
        file = scenario.workdir / f"account-{host}.json"
        file.write_text(json.dumps({**account, "private_key": key, "token_uri": f"{self.address}/token"}))
        self.url = "gs://bucket"
        self.environment = {"GOOGLE_BASE_URL": self.address, "GOOGLE_APPLICATION_CREDENTIALS": str(file)}
        self.environment |= dict.fromkeys(("GCE_METADATA_HOST", "GCE_METADATA_IP"), self.address.split("//")[1])

    def answer(self, request: Request, query: dict[str, list[str]]) -> Answer:
        if request.method != "DELETE":
            return super().answer(request, query)
        with self.lock:
            return error(404, "NoSuchKey") if self.objects.pop(request.name, None) is None else (204, b"")


def cluster_with_mock(scenario: Scenario, kind: Callable[[str], Cloud] = Cloud) -> tuple[BackedCluster, Cloud]:
    cluster = scenario.new_cluster()
    cloud = scenario.cleanup.enter_context(closing(kind(f"{cluster.network}.1")))
    cluster.store = cloud
    cluster.url = cloud.url
    return cluster, cloud
