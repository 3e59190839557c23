#!/usr/bin/env python3
"""Changes the members of a cluster under load, one after the other, from one release to another and back.

    tests/e2e/upgrade.py OLD NEW [--downgrade]     two `quorate` programs; release 0.1.0 needs the flag

Clients write all the while, each a key of its own to whichever member answers. Afterwards every acknowledged write is
there on each member, and their hashes are equal. Needs nothing but Python and a free 127.0.31.1 to 127.0.31.3.
"""

import base64
import http.client
import json
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time

OLD, NEW = sys.argv[1:3]
NAMES = ["a", "b", "c"]
HOSTS = {name: f"127.0.31.{number}" for number, name in enumerate(NAMES, 1)}
CLUSTER = ",".join(f"{name}=http://{host}:2380" for name, host in HOSTS.items())
WRITES_BETWEEN = 300
TIMEOUT = 120

scratch = tempfile.TemporaryDirectory(prefix="quorate-upgrade-")
folder = pathlib.Path(scratch.name)
running = {}
acknowledged = {}
stopping = threading.Event()
results = {"passed": 0, "failed": 0}


def check(what, is_right, found=""):
    results["passed" if is_right else "failed"] += 1
    if not is_right:
        print(f"FAILED {what}: {str(found)[:500]}")


def text(value):
    return base64.b64encode(value.encode()).decode()


def call(name, path, body, timeout=10):
    connection = http.client.HTTPConnection(HOSTS[name], 2379, timeout=timeout)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def start(name, program):
    host = HOSTS[name]
    log = open(folder / f"{name}.log", "ab")
    running[name] = subprocess.Popen(
        [program, "start", "--name", name, "--data-dir", folder / name, "--snapshot-count", "200"]
        + ["--snapshot-catchup-entries", "20"]
        + ["--listen-peer-urls", f"http://{host}:2380", "--listen-client-urls", f"http://{host}:2379"]
        + ["--initial-cluster", CLUSTER],
        stdout=log,
        stderr=log,
    )


def wait_for(what, condition):
    until = time.monotonic() + TIMEOUT
    while time.monotonic() < until:
        try:
            if condition():
                return
        except (OSError, ValueError, KeyError, http.client.HTTPException):
            pass
        time.sleep(0.1)
    check(what, False, f"not within {TIMEOUT} s")
    finish()


def is_serving(name):
    return call(name, "kv/range", {"key": text("none")})[0] == 200


def write(writer):
    """Puts keys, each once: what is not acknowledged may be there or not."""
    number = 0
    while not stopping.is_set():
        number += 1
        key, name = f"{writer}/{number:06}", NAMES[(writer + number) % len(NAMES)]
        try:
            if call(name, "kv/put", {"key": text(key), "value": text(str(number))}, timeout=5)[0] == 200:
                acknowledged[key] = str(number)
        except (OSError, ValueError, http.client.HTTPException):
            time.sleep(0.01)


def read_all(name):
    status, answer = call(name, "kv/range", {"key": text("\0"), "range_end": text("\0")}, timeout=60)
    decode = lambda field: base64.b64decode(field).decode()
    return {decode(kv["key"]): decode(kv.get("value", "")) for kv in answer["kvs"]} if status == 200 else answer


def more_writes():
    before = len(acknowledged)
    wait_for("writes go on", lambda: len(acknowledged) >= before + WRITES_BETWEEN)


def stop(name, successor, how):
    running[name].send_signal(how)
    running[name].wait()
    if successor == OLD and "--downgrade" in sys.argv:
        ended = subprocess.run([NEW, "snapshot", "downgrade", "--data-dir", folder / name], capture_output=True)
        check(f"{name} is prepared for the old release", ended.returncode == 0, ended.stderr)


def replace_all(program, way, how):
    for name in NAMES:
        stop(name, program, how)
        start(name, program)
        wait_for(f"{name} serves, {way}", lambda: is_serving(name))
        more_writes()
        check(f"{name} goes on, {way}", running[name].poll() is None, "it has ended")


def rejoin(name, program, way):
    """Keeps a member away until it needs a snapshot from the others, which run the other release."""
    stop(name, program, signal.SIGKILL)
    log = lambda text: [(folder / f"{other}.log").read_text().count(text) for other in NAMES if other != name]
    saved, delivered = log("a snapshot was saved"), sum(log("a snapshot was delivered"))
    wait_for("the others take snapshots", lambda: all(now >= then + 2 for now, then in zip(log("a snapshot was saved"), saved)))
    start(name, program)
    wait_for(f"{name} gets a snapshot, {way}", lambda: sum(log("a snapshot was delivered")) > delivered)
    wait_for(f"{name} serves, {way}", lambda: is_serving(name))
    compare(way)


def compare(when):
    expected = dict(acknowledged)
    for name in NAMES:
        found = read_all(name)
        lost = [key for key, value in expected.items() if found.get(key) != value]
        check(f"{name} has all {len(expected)} acknowledged writes {when}", not lost, lost[:5])


def same_hashes(when):
    def are_equal():
        revision = call("a", "kv/range", {"key": text("none")})[1]["header"]["revision"]
        answers = [call(name, "maintenance/hashkv", {"revision": revision}) for name in NAMES]
        return len({answer["hash"] for _, answer in answers}) == 1

    wait_for(f"the members' hashes are equal {when}", are_equal)
    check(f"the members' hashes are equal {when}", True)


def finish():
    stopping.set()
    for process in running.values():
        process.kill()
        process.wait()
    if results["failed"]:
        for name in NAMES:
            print(f"-- the end of {name}.log:", *(folder / f"{name}.log").read_text().splitlines()[-5:], sep="\n")
    print(f"{results['passed']} passed, {results['failed']} failed")
    sys.exit(bool(results["failed"]))


for name in NAMES:
    start(name, OLD)
for name in NAMES:
    wait_for(f"{name} serves", lambda: is_serving(name))
writers = [threading.Thread(target=write, args=(writer,), daemon=True) for writer in range(4)]
for writer in writers:
    writer.start()
more_writes()
rejoin("a", NEW, "from the old release to the new one")
replace_all(NEW, "by the new release", signal.SIGTERM)
compare("by the new release")
rejoin("a", OLD, "from the new release to the old one")
replace_all(OLD, "back by the old one", signal.SIGTERM)
compare("back by the old release")
replace_all(NEW, "by the new release after a kill", signal.SIGKILL)
stopping.set()
for writer in writers:
    writer.join()
compare("at the end")
same_hashes("at the end")
finish()
