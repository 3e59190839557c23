"""Creates large Secrets through an API server, and verifies their contents."""

import base64
import hashlib
import json
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

SECRET_BYTES = 250_000
ATTEMPTS = 120


def data(name: str) -> dict[str, str]:
    """The contents of a Secret, which cannot be compressed."""
    return {"value": base64.b64encode(hashlib.shake_128(name.encode()).digest(SECRET_BYTES)).decode()}


def call(url: str, body: bytes | None = None) -> Any:
    """Asks again for as long as the API server says so, as it does while it fills its cache."""
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
    for _ in range(ATTEMPTS):
        try:
            with urllib.request.urlopen(request, timeout=600) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != 429:
                raise RuntimeError(f"{url}: {error}: {error.read()[:500]!r}") from error
            time.sleep(1)
    raise TimeoutError(f"{url}: still refused after {ATTEMPTS} attempts")


def create(url: str, name: str) -> None:
    call(url, json.dumps({"metadata": {"name": name}, "data": data(name)}).encode())


def unchanged(url: str, query: dict[str, str]) -> int:
    """The number of Secrets with the right contents, in all pages of a list."""
    names: set[str] = set()
    while True:
        page = call(f"{url}?{urllib.parse.urlencode(query)}")
        names.update(item["metadata"]["name"] for item in page["items"] if item["data"] == data(item["metadata"]["name"]))
        if not page["metadata"].get("continue"):
            return len(names)
        query = {"limit": query["limit"], "continue": page["metadata"]["continue"]}
