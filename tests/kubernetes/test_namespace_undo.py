"""`quorate ctl undo` restores a deleted namespace under a real API server and its controllers."""

import base64
import json
import re
import threading
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest
from isolated_machine import (
    API_PROXY,
    TIMEOUT_SECONDS,
    Machine,
    wait_for,
)
from launcher import Json

CONFIG_MAPS = 300
KINDS = "all,configmaps,secrets,serviceaccounts,rolebindings,endpointslices,controllerrevisions,carts"
# The keys that Kubernetes writes by itself meanwhile.
BUSY = re.compile(r"/registry/(events|ipaddresses|leases|masterleases|minions|ranges)/|compact_rev_key")
OF_SHOP = re.compile(r"/registry/(.+/shop/[^/]+|namespaces/shop)$")


@pytest.fixture
def control_plane(machine: Machine, binary: Path) -> None:
    machine.daemon("store", binary, "start", "--data-dir", "/var/lib/quorate")
    machine.start_api_server()
    machine.start_controllers("--leader-elect=false", "--kube-api-qps=200", "--kube-api-burst=400")
    machine.start_api_proxy()


@pytest.mark.usefixtures("control_plane")
def test_undo_restores_deleted_namespace_and_changes_nothing_else(machine: Machine, binary: Path) -> None:
    fill(machine)
    objects = shop(machine)
    machine.run("kubectl", "delete", "clusterrolebinding", "revoked", "--wait=false")
    machine.run("kubectl", "delete", "namespace", "shop", "--wait=false")
    machine.run("kubectl", "create", "-n", "shop2", "secret", "generic", "newer", "--from-literal=a=b")
    wait_for("the namespace is deleted", lambda: "/registry/namespaces/shop" not in stored(machine, binary))

    before = stored(machine, binary)
    with closing(Clients()) as clients:
        printed = machine.run(binary, "ctl", "undo", "--namespace", "shop", "--yes")
    after = stored(machine, binary)
    print("\n".join(line for line in printed.splitlines() if not line.startswith("  ")))
    assert "hunter2" not in printed, "the preview reveals a Secret"
    assert "--force" not in printed

    created = [revisions[0] for key, revisions in after.items() if OF_SHOP.match(key)]
    assert len(created) == len(set(created)), "restored objects share a revision"
    others = {key for key in before | after if not OF_SHOP.match(key) and not BUSY.match(key)}
    assert not [key for key in others if before.get(key) != after.get(key)], "keys outside the namespace changed"

    maps = {name.split("/")[1] for name in objects if name.startswith("ConfigMap/")}
    assert any(0 < len(names) < len(maps) for _, names in clients.lists), "no list request overlapped the undo"
    for version, names in clients.lists:
        assert not clients.missed(version, names, maps), f"a list and watch from version {version} miss ConfigMaps"

    await_garbage_collector(machine)
    assert shop(machine) == objects
    machine.run("kubectl", "scale", "-n", "shop", "deployment/web", "--replicas=4")
    wait_for("the Deployment scales up", lambda: sum(name.startswith("Pod/web") for name in shop(machine)) == 4)


def create(machine: Machine, *objects: Json) -> None:
    machine.run("kubectl", "create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def in_shop(version: str, kind: str, name: str, **fields: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, **fields}


def workload(kind: str, name: str, replicas: int) -> Json:
    container = {"name": name, "image": "localhost/pause:test", "imagePullPolicy": "Never"}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 0}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return in_shop("apps/v1", kind, name, spec=spec)


def shop(machine: Machine) -> dict[str, str]:
    """The uid of each object in the namespace that is not being deleted, by kind and name."""
    items = json.loads(machine.run("kubectl", "get", KINDS, "-n", "shop", "-o", "json"))["items"]
    living = [item for item in items if "deletionTimestamp" not in item["metadata"]]
    return {f"{item['kind']}/{item['metadata']['name']}": item["metadata"]["uid"] for item in living}


def fill(machine: Machine) -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "carts", "kind": "Cart"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
    create(machine, {**definition, "metadata": {"name": "carts.example.com"}})
    machine.run("kubectl", "wait", "--for=condition=Established", "crd/carts.example.com", f"--timeout={TIMEOUT_SECONDS}s")
    for command in [
        "create namespace shop",
        "create namespace shop2",
        "create clusterrolebinding revoked --clusterrole=cluster-admin --user=former",
        "create -n shop secret generic db --from-literal=password=hunter2",
        "create -n shop rolebinding staff --clusterrole=edit --group=staff",
        "create -n shop service clusterip web --tcp=80",
    ]:
        machine.run("kubectl", *command.split())
    maps = [in_shop("v1", "ConfigMap", f"item-{number}", data={"n": str(number)}) for number in range(CONFIG_MAPS)]
    create(machine, workload("Deployment", "web", 3), workload("StatefulSet", "db", 1), in_shop("example.com/v1", "Cart", "a"))
    create(machine, *maps)
    made = ["Pod/"] * 4 + ["EndpointSlice/", "ConfigMap/kube-root-ca.crt"]

    def is_complete() -> bool:
        names = list(shop(machine))
        return all(sum(name.startswith(start) for name in names) >= made.count(start) for start in made)

    wait_for("the controllers make their objects", is_complete)


def stored(machine: Machine, binary: Path) -> dict[str, tuple[int, int]]:
    """The revisions of the creation and of the last write of each key."""
    kvs = json.loads(machine.run(binary, "ctl", "get", "--prefix", "", "--keys-only", "-w", "json"))["kvs"]
    return {base64.b64decode(kv["key"]).decode(): (kv["create_revision"], kv["mod_revision"]) for kv in kvs}


class Clients:
    """Lists the namespace's ConfigMaps again and again, from the store and from the API server's cache."""

    def __init__(self) -> None:
        self.url = f"{API_PROXY}/api/v1/namespaces/shop/configmaps"
        self.lists: set[tuple[str, frozenset[str]]] = set()
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self.list, args=[query]) for query in ["", "resourceVersion=0"]]
        for thread in self.threads:
            thread.daemon = True
            thread.start()
        wait_for("a first list", lambda: self.lists)

    def list(self, query: str) -> None:
        while not self.stop.is_set():
            with urllib.request.urlopen(f"{self.url}?{query}") as response:
                answer = json.load(response)
            names = frozenset(item["metadata"]["name"] for item in answer["items"])
            self.lists.add((answer["metadata"]["resourceVersion"], names))

    def close(self) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def missed(self, version: str, listed: frozenset[str], wanted: set[str]) -> set[str]:
        """The names that neither a list has, nor the watch from its version brings."""
        missing = wanted - listed
        with urllib.request.urlopen(f"{self.url}?watch=1&resourceVersion={version}&timeoutSeconds=60") as events:
            while missing and (line := events.readline()):
                missing.discard(json.loads(line)["object"]["metadata"].get("name"))
        return missing


def await_garbage_collector(machine: Machine) -> None:
    """Returns when the collector has dealt with an object that was written after all others."""
    orphan = in_shop("v1", "ConfigMap", "orphan")
    orphan["metadata"]["ownerReferences"] = [{"apiVersion": "v1", "kind": "Pod", "name": "none", "uid": "0"}]
    create(machine, orphan)
    wait_for("the collector deletes an orphan", lambda: "ConfigMap/orphan" not in shop(machine))
