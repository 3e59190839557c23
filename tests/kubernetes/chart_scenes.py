#!/usr/bin/env python3
"""chart_scenes.py QUORATE [SCENE...]: what can happen to a release of the Helm chart. chart.sh runs it."""

import json
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

import chart_backups as backups
import chart_ways as ways
from launcher import encode
from load import Load
from release import (
    CHART,
    Pod,
    Release,
    Rendered,
    attempt,
    expect,
    follow,
    run,
    wait_for,
)

RECOVER = re.compile(r"`recover (.*?)`")
# The commit of release 0.2.0.
RELEASED = "172da0d7"
CTL = ["quorate", "ctl", "--dial-timeout=5m", "--command-timeout=5m"]


def install(release: Release, *values: str) -> Load:
    release.install(*backups.SETTINGS, *values)
    release.voters(3)
    status = Path(f"/proc/{release.ready(3)[0].process()}/status").read_text(encoding="utf-8")
    expect("a member runs without root", re.search(r"^Uid:\s+65532\s", status, re.MULTILINE), status)
    answer = release.kubectl("exec", "quorate-0", "--", *CTL, "put", "greeting", "hello")
    expect("the command in the notes works", answer == "OK\n", answer)
    load = Load(release)
    load.check(3)
    return load


def lost_volume(release: Release, load: Load, number: int = 1) -> None:
    before = release.voters(3)
    release.destroy(number)
    changed = [name for name, member in release.voters(3).items() if before[name] != member]
    expect("the member comes back under a new id", changed == [f"{release.name}-{number}"], changed)
    load.check(3)


def grow(release: Release, load: Load) -> None:
    release.upgrade("size=5")
    release.voters(5)
    load.check(5)


def resize(release: Release, load: Load) -> None:
    first = release.ready(3)
    # The second round begins with the volumes that the first has left.
    for is_first in (True, False):
        grow(release, load)
        if is_first:
            release.refuses("shrinking below a majority is refused", "set size to 3 first", "size=1")
            release.refuses("shrinking with a restart is refused", "in a separate upgrade", "size=3", "history=1h")
            with frozen_follower(release, load, 5) as sick:
                release.refuses("shrinking beside a sick pod is refused", f'pods are not ready: "{sick.name}";', "size=3")
        notes = release.upgrade("size=3")
        release.voters(3)
        load.check(3)
    expect("the notes name the unused volumes", "delete pvc data-quorate-3 data-quorate-4" in notes, notes)
    expect("no change of the size has restarted a pod", release.ready(3) == first, release.pods())


def upgrade(release: Release, load: Load) -> None:
    certificates = ["get", "secret", "quorate-peer-tls", "-o", "jsonpath={.data}"]
    before = release.voters(3), release.kubectl(*certificates)
    release.upgrade("image.tag=next")
    fewest = 3

    def has_rolled() -> bool:
        nonlocal fewest
        ready = [pod for pod in release.pods().values() if pod.is_ready]
        fewest = min(fewest, len(ready))
        return sum(pod.image.endswith(":next") for pod in ready) == 3

    wait_for("all pods have the new image", has_rolled)
    expect("two pods were ready throughout", fewest >= 2, fewest)
    expect("the ids and the certificates stay", (release.voters(3), release.kubectl(*certificates)) == before)
    load.check(3)


def sick_pod(release: Release, load: Load) -> None:
    with frozen_follower(release, load, 3) as sick, tempfile.NamedTemporaryFile("w") as file:
        release.refuses("a restart beside a sick pod is refused", f'pods are not ready: "{sick.name}";', "history=2h")
        allowed = ["get", "pdb", "quorate", "-o", "jsonpath={.status.disruptionsAllowed}"]
        wait_for("the budget allows no disruption", lambda: release.kubectl(*allowed) == "0")
        print(json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "quorate-2"}}), file=file, flush=True)
        done = attempt("kubectl", "create", "--raw", "/api/v1/namespaces/default/pods/quorate-2/eviction", "-f", file.name)
        expect("so is an eviction", "disruption budget" in done.stderr, done)


def killed_leader(release: Release, load: Load) -> None:
    before, killed = release.voters(3), release.leader()
    load.excused.add(killed.container)
    os.kill(killed.process(), signal.SIGKILL)
    release.kubectl("delete", "pod", killed.name)
    expect("a killed leader keeps its id", release.voters(3) == before)
    load.check(3)


def deleted_leader(release: Release, load: Load) -> None:
    before = release.voters(3)
    release.kubectl("delete", "pod", release.leader().name)
    expect("a deleted leader keeps its id", release.voters(3) == before)
    load.check(3)


def lost_majority(release: Release, load: Load) -> None:
    survivor = release.ready(3)[0]
    load.excused.add(survivor.container)
    # The survivor has all writes before one that it has acknowledged. Of later ones, it may have only its own.
    safe = len(load.writes)
    load.flows(3)
    earlier = len(release.kubectl("logs", survivor.name))
    release.destroy(1, 2)
    line = wait_for("the survivor logs its line", lambda: RECOVER.search(release.kubectl("logs", survivor.name), earlier))
    load.may_be_lost.update(write for write in load.writes[safe:] if write.through != survivor.name)
    wait_for("no pod is ready", lambda: not any(pod.is_ready for pod in release.pods().values()))
    release.upgrade(f"recover={line[1]}")
    release.voters(3)
    expect("the survivor was not restarted", release.ready(3)[0] == survivor)
    load.check(3)
    backups.catches_up(release, load)
    release.upgrade("recover=")
    load.excused.remove(survivor.container)


def reinstall(release: Release, load: Load) -> None:
    before = release.voters(3)
    load.stop()
    run("helm", "uninstall", release.name)
    wait_for("the pods are gone", lambda: not release.pods())
    release.install(*backups.SETTINGS)
    expect("a new release goes on with the old volumes", release.voters(3) == before)
    load.start()
    load.check(3)


def witness() -> None:
    release = Release("quorate-witness")
    release.install("witness=true")
    status, text = release.ready(3)[2].ask(2379, "/v3/kv/range", {"key": encode("any")})
    expect("the third member is a witness", status != 200 and "is a witness" in text, text)
    load = Load(release, witnesses=(2,))
    load.check(3)
    for number in (0, 2):
        lost_volume(release, load, number)
    no_call_has_failed(load)
    load.stop()
    release.uninstall()


def client_certificates() -> None:
    release = Release("quorate-tls")
    release.install("tls.clients=true", "size=1")
    release.upgrade("size=3")
    release.ready(3)
    answer = release.kubectl("exec", "quorate-tls-2", "--", *CTL, "put", "a", "b")
    expect("a client with the certificate is served", answer == "OK\n", answer)
    with tempfile.NamedTemporaryFile("w") as authority:
        template = '{{index .data "ca.crt" | base64decode}}'
        print(release.kubectl("get", "secret", "quorate-tls-client-tls", "--template", template), file=authority, flush=True)
        route = f"localhost:2379:{release.ready(3)[2].address}"
        done = attempt("curl", "-sS", "--cacert", authority.name, "--resolve", route, "https://localhost:2379/version")
    wait_for("the member logs the refusal", lambda: "did not present a TLS certificate" in release.kubectl("logs", "quorate-tls-2"))
    expect("a client without one is refused", done.returncode != 0, done)
    release.uninstall()
    left = release.kubectl("get", "configmaps,secrets", "--selector", "app.kubernetes.io/instance=quorate-tls", "-o", "name")
    expect("nothing is left that would keep a new release from beginning", not left, left)


def other_values() -> None:
    release = Release("store")
    on_linux = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}
    values = {
        "size": 1,
        "history": "1d",
        "fullnameOverride": release.name,
        "commonLabels": {"team": "data"},
        "extraEnv": [{"name": "QUORATE_MAX_TXN_OPS", "value": "1"}],
        "service": {"type": "NodePort"},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on_linux]}}},
    }
    run("helm", "install", release.name, CHART, *(f"--set-json={key}={json.dumps(it)}" for key, it in values.items()))
    labeled = release.kubectl("get", "pods,services", "--selector", "team=data", "-o", "name").split()
    expect("the objects have the name and the label", labeled == ["pod/store-0", "service/store", "service/store-members"], labeled)
    expect("the Service has a port on the node", release.kubectl("get", "service", "store", "-o", "jsonpath={..nodePort}"))
    puts = [{"request_put": {"key": encode(key)}} for key in "ab"]
    _, text = release.ready(1)[0].ask(2379, "/v3/kv/txn", {"success": puts})
    expect("the member has the variable", "too many operations" in text, text)
    release.refuses("another name is refused", 'set fullnameOverride to "store"', "fullnameOverride=other")
    release.uninstall()


def plain_manifests() -> None:
    release = Release("quorate", namespace="quorate")
    follow("Installing without Helm")
    load = Load(release)
    load.check(3)
    lost_volume(release, load)
    load.stop()
    release.destroy(0, 1, 2)
    backups.waits(release, "--initial-cluster-state existing")


def earlier_chart() -> None:
    release = Release("quorate")
    with tempfile.TemporaryDirectory() as folder:
        run("bash", "-o", "pipefail", "-c", f"git archive {RELEASED} {CHART} | tar -x -C {folder}")
        # The default image of that chart has an earlier tag, which the node does not have.
        run("helm", "install", release.name, f"{folder}/{CHART}", "--set=size=1,tls.clients=true,image.tag=next")
    kept = ["get", "secret/quorate-peer-tls", "secret/quorate-client-tls", "configmap/quorate-begun", "-o", "jsonpath={.items[*].data}"]
    before = release.kubectl(*kept)
    release.upgrade()
    release.upgrade("auth.secret=root")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    expect("the certificates and the guard stay", "existing" in before and release.kubectl(*kept) == before)
    status = release.kubectl("exec", "quorate-0", "--", *CTL, "auth", "status")
    expect("an upgrade turns authentication on", "true" in status, status)
    release.uninstall()


def no_image() -> None:
    release = Release("quorate-none")
    done = attempt("helm", "install", release.name, CHART, "--timeout=15s", "--set=size=1,image.tag=none,image.pullPolicy=Never")
    expect("Helm says where to look", done.returncode != 0 and "image-or-members-see-kubectl-get-pods" in done.stderr, done)
    wait_for("that names the cause", lambda: "ErrImageNeverPull" in release.kubectl("get", "pods"))
    release.uninstall()


def ipv6() -> None:
    """chart.sh gives the pods and Services only IPv6 for this."""
    release = Rendered("quorate", password=os.environ["ROOT_PASSWORD"])
    release.install()
    expect("the pods have IPv6", all(":" in pod.address for pod in release.ready(3).values()))
    load = Load(release)
    load.check(3)
    lost_volume(release, load)
    load.stop()


def no_call_has_failed(load: Load) -> None:
    expect("no call to a living member has failed", not load.failures, load.failures)


@contextmanager
def frozen_follower(release: Release, load: Load, size: int) -> Iterator[Pod]:
    """Freezes one of the first two pods, which Kubernetes would restart last."""
    pods = release.ready(size)
    sick = pods[1] if pods[0] == release.leader(size) else pods[0]
    load.excused.add(sick.container)
    os.kill(sick.process(), signal.SIGSTOP)
    wait_for("the frozen pod is not ready", lambda: sick not in release.pods().values())
    yield sick
    os.kill(sick.process(), signal.SIGCONT)
    load.check(size)
    load.excused.remove(sick.container)


OF_ONE_RELEASE: dict[str, Callable[[Release, Load], None]] = {
    scene.__name__: scene
    for scene in (
        *(lost_volume, resize, upgrade, sick_pod, killed_leader, deleted_leader, backups.dead_bucket, lost_majority, reinstall),
        *(backups.all_lost, backups.all_lost_without_permission, backups.new_release),
    )
}
APART: dict[str, Callable[[], None]] = {
    scene.__name__: scene
    for scene in (
        *(backups.earlier_state, backups.from_a_file, witness, client_certificates),
        *(other_values, plain_manifests, no_image, earlier_chart),
    )
} | {
    f"{scene.__name__}_{way}": partial(scene, kind("quorate", password=os.environ["ROOT_PASSWORD"]))
    for scene in (ways.guarded, ways.staging, ways.back_in_time, ways.without_certificates)
    for way, kind in (("installed", Release), ("rendered", Rendered))
}


def announce(scene: str) -> None:
    print(f"{time.strftime('%T')} {scene}", flush=True)


def short() -> None:
    """A stall of the machine can fail a call or delay the backup, so this asks about neither."""
    announce("install")
    release = Release("quorate")
    # With this retention, the restored cluster waits 20 seconds for its predecessor, instead of 50.
    load = install(release, "backup.retention=100s")
    for scene in (lost_volume, killed_leader, backups.comes_back, grow):
        announce(scene.__name__)
        scene(release, load)
    load.stop()


def main(names: list[str]) -> None:
    if unknown := set(names) - {*OF_ONE_RELEASE, *APART}:
        sys.exit(f"there is no scene {min(unknown)}: name short, or some of {', '.join([*OF_ONE_RELEASE, *APART])}")
    if first := [name for name in names if name in OF_ONE_RELEASE]:
        announce("install")
        release = Release("quorate")
        load = install(release)
        for name in first:
            announce(name)
            OF_ONE_RELEASE[name](release, load)
            no_call_has_failed(load)
        load.stop()
        release.uninstall()
    for name in names:
        if name in APART:
            announce(name)
            APART[name]()


if __name__ == "__main__":
    if sys.argv[2:] == ["short"]:
        short()
    elif sys.argv[2:] == ["ipv6"]:
        ipv6()
    else:
        main(sys.argv[2:] or [*OF_ONE_RELEASE, *APART])
