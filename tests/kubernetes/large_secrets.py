#!/usr/bin/env python3
"""large_secrets.py create|list URL COUNT: creates Secrets at an API server, or counts those that it lists unchanged."""

import base64
import hashlib
import json
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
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
                sys.exit(f"{url}: {error}: {error.read()[:500]!r}")
            time.sleep(1)
    sys.exit(f"{url}: still refused after {ATTEMPTS} attempts")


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


def main(action: str, server: str, count: str) -> None:
    url = f"{server}/api/v1/namespaces/large/secrets"
    if action == "create":
        with ThreadPoolExecutor(4) as pool:
            print(len(list(pool.map(lambda number: create(url, f"s{number}"), range(int(count))))))
    else:
        # In pages, as kubectl asks; and all at once from the cache, which is only there once it is complete.
        print(unchanged(url, {"limit": "500"}), unchanged(url, {"resourceVersion": "0"}))


if __name__ == "__main__":
    main(*sys.argv[1:])
