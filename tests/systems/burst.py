"""Sends 300 puts of 1 MiB at once through the JSON gateway: burst.py HOST:PORT CONTROL-GROUP

It fails if one gets no answer, or if the member's own memory and its socket buffers take 60 % of the group.
"""

import base64
import http.client
import json
import os
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

CLIENTS = 300
BODY = json.dumps({"key": "YnVyc3Q=", "value": base64.b64encode(os.urandom(1 << 20)).decode()}).encode()


def put(endpoint: str) -> str:
    with closing(http.client.HTTPConnection(endpoint, timeout=300)) as connection:
        try:
            connection.request("POST", "/v3/kv/put", BODY)
            return str(connection.getresponse().status)
        except OSError as error:
            return type(error).__name__


def main(endpoint: str, group: Path) -> bool:
    sockets = total = 0
    with ThreadPoolExecutor(CLIENTS) as pool:
        puts = [pool.submit(put, endpoint) for _ in range(CLIENTS)]
        while wait(puts, timeout=0.2).not_done:
            used = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
            sockets, total = max(sockets, int(used["sock"])), max(total, int(used["sock"]) + int(used["anon"]))
    outcomes = Counter(it.result() for it in puts)
    print(f"{dict(outcomes)}; at most {total >> 20} MiB in use, and {sockets >> 20} MiB in sockets")
    return {"200"} <= set(outcomes) <= {"200", "429"} and total < 0.6 * int((group / "memory.max").read_text())


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1], Path(sys.argv[2])))
