"""Runs Azurite as Azure's blob service on a loopback address, and calls it. It needs `azurite-blob` on the PATH."""

import base64
import hmac
import http.client
import os
import secrets
import shutil
import subprocess
import time
from contextlib import closing, suppress
from email.utils import formatdate
from pathlib import Path
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from seaweed import BUCKET, TIMEOUT_SECONDS

ACCOUNT = "quorate"
PORT = 26390


class AzuriteError(Exception):
    """Azurite has not started, or has refused a request."""


class Azurite:
    """A service with the container BUCKET and a random key, at `host` and `port`. Call `start`, and `close`."""

    scheme = "az"
    # The variables with the name and the secret of the credentials.
    credentials = "AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"

    def __init__(self, host: str, folder: Path) -> None:
        self.host = host
        self.folder = folder
        self.port = PORT
        self.key = secrets.token_bytes(64)
        self.process: subprocess.Popen[bytes] | None = None

    def environment(self) -> dict[str, str]:
        """The variables with which Quorate reaches this service, and no cloud."""
        return {
            "AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT,
            "AZURE_STORAGE_ACCOUNT_KEY": base64.b64encode(self.key).decode(),
            "AZURE_STORAGE_ENDPOINT": f"http://{self.host}:{self.port}/{ACCOUNT}",
        }

    def start(self) -> None:
        if not (program := shutil.which("azurite-blob")):
            raise AzuriteError("the program azurite-blob is not on the PATH; npm has it in the package azurite")
        self.folder.mkdir(parents=True, exist_ok=True)
        command = [
            *(program, "--blobHost", self.host, "--blobPort", str(self.port)),
            *("--disableTelemetry", "--inMemoryPersistence", "--silent"),
        ]
        accounts = f"{ACCOUNT}:{base64.b64encode(self.key).decode()}"
        environment = {"HOME": str(self.folder), "PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": accounts}
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            with suppress(AzuriteError):
                self.request("PUT", "", query={"restype": "container"})
                return
            time.sleep(0.2)
        raise AzuriteError(f"Azurite has not started:\n{(self.folder / 'log').read_text(errors='replace')[-3000:]}")

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def get(self, name: str) -> bytes:
        return self.request("GET", f"/{name}")

    def put(self, name: str, content: bytes) -> None:
        self.request("PUT", f"/{name}", content)

    def delete(self, name: str) -> None:
        self.request("DELETE", f"/{name}")

    def names(self, prefix: str) -> list[str]:
        found: list[str] = []
        query = {"restype": "container", "comp": "list", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", "", query=query))
            found += [name.text or "" for name in page.iterfind("Blobs/Blob/Name")]
            if not (marker := page.findtext("NextMarker")):
                return sorted(found)
            query["marker"] = marker

    def request(self, method: str, name: str, body: bytes = b"", query: dict[str, str] | None = None) -> bytes:
        path, query = quote(f"/{ACCOUNT}/{BUCKET}{name}"), query or {}
        try:
            with closing(http.client.HTTPConnection(self.host, self.port, timeout=60)) as connection:
                connection.request(method, f"{path}?{urlencode(query)}", body, self.sign(method, path, query, body))
                response = connection.getresponse()
                answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise AzuriteError(f"Azurite does not answer {method} {path}: {error}") from error
        if response.status >= 300:
            raise AzuriteError(f"Azurite answers {method} {path} with {response.status}: {answer[:300]!r}")
        return answer

    def sign(self, method: str, path: str, query: dict[str, str], body: bytes) -> dict[str, str]:
        """The headers of Azure's Shared Key."""
        headers = {"x-ms-blob-type": "BlockBlob", "x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = [
            # Of the eleven standard headers, only the length is sent.
            *(method, "", "", str(len(body) or ""), *[""] * 8),
            *(f"{name}:{value}" for name, value in headers.items()),
            f"/{ACCOUNT}{path}",
            *(f"{name}:{value}" for name, value in sorted(query.items())),
        ]
        signature = base64.b64encode(hmac.digest(self.key, "\n".join(lines).encode(), "sha256")).decode()
        return {**headers, "authorization": f"SharedKey {ACCOUNT}:{signature}"}
