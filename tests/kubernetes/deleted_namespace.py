#!/usr/bin/env python3
"""Deletes a namespace, brings it back with one command, and checks what Kubernetes and its clients then have.

    deleted_namespace.py QUORATE

`kubectl` must reach a Kubernetes for tests whose controllers run, and `QUORATE ctl` its store. A kubelet is optional.
"""

import base64
import json
import re
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from typing import Any

Json = dict[str, Any]

CONFIG_MAPS = 300
TIMEOUT_SECONDS = 300
KINDS = "all,configmaps,secrets,serviceaccounts,rolebindings,endpointslices,controllerrevisions,carts"
# The keys that Kubernetes writes by itself meanwhile.
BUSY = re.compile(r"/registry/(events|ipaddresses|leases|masterleases|minions|ranges)/|compact_rev_key")
OF_SHOP = re.compile(r"/registry/(.+/shop/[^/]+|namespaces/shop)$")


def run(*words: str, text: str | None = None) -> str:
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(words)} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"not within {TIMEOUT_SECONDS} s: {what}")
        time.sleep(0.5)


def expect(what: str, wrong: object) -> None:
    if wrong:
        sys.exit(f"FAIL  {what}: {wrong}")
    print(f"ok    {what}", flush=True)


def create(*objects: Json) -> None:
    run("kubectl", "create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def in_shop(version: str, kind: str, name: str, **fields: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, **fields}


def workload(kind: str, name: str, replicas: int) -> Json:
    container = {"name": name, "image": "localhost/pause:test", "imagePullPolicy": "Never"}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 0}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return in_shop("apps/v1", kind, name, spec=spec)


def shop() -> dict[str, str]:
    """The uid of each object in the namespace that is not being deleted, by kind and name."""
    items = json.loads(run("kubectl", "get", KINDS, "-n", "shop", "-o", "json"))["items"]
    living = [item for item in items if "deletionTimestamp" not in item["metadata"]]
    return {f"{item['kind']}/{item['metadata']['name']}": item["metadata"]["uid"] for item in living}


def fill() -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "carts", "kind": "Cart"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
    create({**definition, "metadata": {"name": "carts.example.com"}})
    run("kubectl", "wait", "--for=condition=Established", "crd/carts.example.com", f"--timeout={TIMEOUT_SECONDS}s")
    for command in [
        "create namespace shop",
        "create namespace shop2",
        "create clusterrolebinding revoked --clusterrole=cluster-admin --user=former",
        "create -n shop secret generic db --from-literal=password=hunter2",
        "create -n shop rolebinding staff --clusterrole=edit --group=staff",
        "create -n shop service clusterip web --tcp=80",
    ]:
        run("kubectl", *command.split())
    maps = [in_shop("v1", "ConfigMap", f"item-{number}", data={"n": str(number)}) for number in range(CONFIG_MAPS)]
    create(workload("Deployment", "web", 3), workload("StatefulSet", "db", 1), in_shop("example.com/v1", "Cart", "a"))
    create(*maps)
    made = ["Pod/"] * 4 + ["EndpointSlice/", "ConfigMap/kube-root-ca.crt"]

    def is_complete() -> bool:
        names = list(shop())
        return all(sum(name.startswith(start) for name in names) >= made.count(start) for start in made)

    wait_until("the controllers make their objects", is_complete)


def stored(quorate: str) -> dict[str, tuple[int, int]]:
    """The revisions of the creation and of the last write of each key."""
    kvs = json.loads(run(quorate, "ctl", "get", "--prefix", "", "--keys-only", "-w", "json"))["kvs"]
    return {base64.b64decode(kv["key"]).decode(): (kv["create_revision"], kv["mod_revision"]) for kv in kvs}


class Clients:
    """Lists the namespace's ConfigMaps again and again, from the store and from the API server's cache."""

    def __init__(self, proxy: str) -> None:
        self.url = f"{proxy}/api/v1/namespaces/shop/configmaps"
        self.lists: set[tuple[str, frozenset[str]]] = set()
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self.list, args=[query]) for query in ["", "resourceVersion=0"]]
        for thread in self.threads:
            thread.daemon = True
            thread.start()
        wait_until("a first list", lambda: self.lists)

    def list(self, query: str) -> None:
        while not self.stop.is_set():
            with urllib.request.urlopen(f"{self.url}?{query}") as response:
                answer = json.load(response)
            names = frozenset(item["metadata"]["name"] for item in answer["items"])
            self.lists.add((answer["metadata"]["resourceVersion"], names))

    def finish(self) -> None:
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


def await_garbage_collector() -> None:
    """Returns when the collector has dealt with an object that was written after all others."""
    orphan = in_shop("v1", "ConfigMap", "orphan")
    orphan["metadata"]["ownerReferences"] = [{"apiVersion": "v1", "kind": "Pod", "name": "none", "uid": "0"}]
    create(orphan)
    wait_until("the collector deletes an orphan", lambda: "ConfigMap/orphan" not in shop())


def check(quorate: str, proxy: str) -> None:
    fill()
    objects = shop()
    run("kubectl", "delete", "clusterrolebinding", "revoked", "--wait=false")
    run("kubectl", "delete", "namespace", "shop", "--wait=false")
    run("kubectl", "create", "-n", "shop2", "secret", "generic", "newer", "--from-literal=a=b")
    wait_until("the namespace is gone", lambda: "/registry/namespaces/shop" not in stored(quorate))
    before, clients = stored(quorate), Clients(proxy)
    printed = run(quorate, "ctl", "undo", "--namespace", "shop", "--yes")
    clients.finish()
    after = stored(quorate)
    print("\n".join(line for line in printed.splitlines() if not line.startswith("  ")))
    expect("the preview shows no secret, and advises no force", re.findall("hunter2|--force", printed))
    created = [revisions[0] for key, revisions in after.items() if OF_SHOP.match(key)]
    expect(f"each of {len(created)} objects has a revision of its own", len(created) - len(set(created)))
    others = {key for key in before | after if not OF_SHOP.match(key) and not BUSY.match(key)}
    expect(f"none of {len(others)} other keys has changed", [key for key in others if before.get(key) != after.get(key)])
    maps = {name.split("/")[1] for name in objects if name.startswith("ConfigMap/")}
    partial = sum(0 < len(names) < len(maps) for _, names in clients.lists)
    expect(f"{partial} lists were made in the middle of the undo", "" if partial else "none was")
    missed = [(version, len(rest)) for version, names in clients.lists if (rest := clients.missed(version, names, maps))]
    expect(f"each of {len(clients.lists)} lists, with the watch from it, has all ConfigMaps", missed)
    await_garbage_collector()
    expect(f"the namespace has its {len(objects)} objects, and no others", set(objects.items()) ^ set(shop().items()))
    run("kubectl", "scale", "-n", "shop", "deployment/web", "--replicas=4")
    wait_until("the Deployment works", lambda: sum(name.startswith("Pod/web") for name in shop()) == 4)


def main() -> None:
    with subprocess.Popen(["kubectl", "proxy", "--port=0"], stdout=subprocess.PIPE, text=True) as proxy:
        try:
            assert proxy.stdout
            check(sys.argv[1], f"http://{proxy.stdout.readline().split()[-1]}")
        finally:
            proxy.terminate()


if __name__ == "__main__":
    main()
