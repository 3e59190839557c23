"""Runs SeaweedFS as an S3 service on a loopback address, and calls it. It needs the program `weed` on the PATH."""

import hashlib
import hmac
import http.client
import json
import os
import random
import secrets
import shutil
import socket
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

BUCKET = "backups"
REGION = "us-east-1"
TIMEOUT_SECONDS = 180
PORT_FLAGS = [f"-{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]


class SeaweedError(Exception):
    """SeaweedFS has not started, or has refused a request."""


class Seaweed:
    """A service with the bucket BUCKET and random credentials, at `host` and `port`. Call `start`, and `close`."""

    scheme = "s3"
    # The variables with the name and the secret of the credentials.
    credentials = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"

    def __init__(self, host: str, folder: Path) -> None:
        self.host = host
        self.folder = folder
        self.port, self.claim = claim_ports()
        self.access_key = secrets.token_hex(10)
        self.secret_key = secrets.token_hex(20)
        self.process: subprocess.Popen[bytes] | None = None

    def environment(self) -> dict[str, str]:
        """The variables with which Quorate reaches this service, and no cloud."""
        return {
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_REGION": REGION,
            "AWS_ENDPOINT_URL": f"http://{self.host}:{self.port}",
        }

    def start(self) -> None:
        """Returns when the bucket stores objects without delay, which takes about 16 seconds."""
        if not (weed := shutil.which("weed")):
            raise SeaweedError("the program weed is not on the PATH; conda-forge has it in the package seaweedfs")
        self.folder.mkdir(parents=True, exist_ok=True)
        credentials = [{"accessKey": self.access_key, "secretKey": self.secret_key}]
        identity = {"name": "quorate", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (self.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        command = [
            *(weed, "-logtostderr", "server", "-dir=.", f"-ip={self.host}", f"-ip.bind={self.host}"),
            *("-master.telemetry=false", "-master.peers=none", "-volume.minFreeSpace=0", "-volume.max=32"),
            *("-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"),
            *(f"{flag}={self.port + number}" for number, flag in enumerate(PORT_FLAGS)),
        ]
        environment = {"HOME": str(self.folder), "PATH": os.defpath}
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not self.stores_objects():
            if self.process.poll() is not None or time.monotonic() > deadline:
                log_end = (self.folder / "log").read_text(errors="replace")[-3000:]
                raise SeaweedError(f"SeaweedFS has not started:\n{log_end}")
            time.sleep(0.1)

    def stores_objects(self) -> bool:
        with suppress(SeaweedError):
            self.request("PUT", "")
        with suppress(SeaweedError):
            # The first write succeeds early. All later ones wait until the service has run for 15 seconds.
            for _ in range(2):
                self.put("started", bytes(10_000))
            self.delete("started")
            return True
        return False

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        for path in socket_files(self.port):
            path.unlink(missing_ok=True)
        self.claim.close()

    def get(self, name: str) -> bytes:
        return self.request("GET", f"/{name}")

    def put(self, name: str, content: bytes) -> None:
        self.request("PUT", f"/{name}", content)

    def delete(self, name: str) -> None:
        self.request("DELETE", f"/{name}")

    def names(self, prefix: str) -> list[str]:
        found: list[str] = []
        query = {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", "", query=query))
            found += [key.text or "" for key in page.iterfind("{*}Contents/{*}Key")]
            if not (token := page.findtext("{*}NextContinuationToken")):
                return sorted(found)
            query["continuation-token"] = token

    def request(self, method: str, name: str, body: bytes = b"", query: dict[str, str] | None = None) -> bytes:
        path = quote(f"/{BUCKET}{name}")
        parameters = urlencode(sorted((query or {}).items()), quote_via=quote)
        try:
            with closing(http.client.HTTPConnection(self.host, self.port, timeout=60)) as connection:
                connection.request(method, f"{path}?{parameters}", body, self.sign(method, path, parameters, body))
                response = connection.getresponse()
                answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise SeaweedError(f"SeaweedFS does not answer {method} {path}: {error}") from error
        if response.status >= 300:
            raise SeaweedError(f"SeaweedFS answers {method} {path} with {response.status}: {answer[:300]!r}")
        return answer

    def sign(self, method: str, path: str, parameters: str, body: bytes) -> dict[str, str]:
        """The headers of AWS Signature Version 4."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        digest = hashlib.sha256(body).hexdigest()
        headers = {"host": f"{self.host}:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now}
        names = ";".join(headers)
        lines = [method, path, parameters, *(f"{name}:{value}" for name, value in headers.items()), "", names, digest]
        scope = f"{now[:8]}/{REGION}/s3/aws4_request"
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
        signature = f"AWS4{self.secret_key}".encode()
        for part in (*scope.split("/"), text):
            signature = hmac.digest(signature, part.encode(), "sha256")
        fields = f"Credential={self.access_key}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


def claim_ports() -> tuple[int, socket.socket]:
    """The first of some ports that no other instance uses, at any address, while the socket is open."""
    claim = socket.socket(socket.AF_UNIX)
    for port in random.SystemRandom().sample(range(27000, 32000, 10), 500):
        if not socket_files(port):
            with suppress(OSError):
                claim.bind(f"\0quorate-seaweed-{port}")
                return port, claim
    claim.close()
    raise SeaweedError("no ports are free for SeaweedFS; remove the old files /tmp/seaweedfs-*.sock")


def socket_files(first_port: int) -> list[Path]:
    """SeaweedFS also listens on files, whose names have only the port and whose folder cannot be chosen."""
    ports = range(first_port, first_port + len(PORT_FLAGS))
    return [path for port in ports for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock")]
