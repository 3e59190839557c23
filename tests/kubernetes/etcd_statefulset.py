"""An etcd StatefulSet to migrate from, and a client whose configuration never changes."""

import itertools
import json
import shutil
import threading

from chart_cluster import ROOT_PASSWORD, create_secret
from isolated_machine import Machine, wait_for
from launcher import Json, Unanswered
from operator_tools import create_authority, issue_certificate
from writer import Write, lost_writes

DOMAIN = "default.svc.cluster.local"
SERVICE = f"etcd.{DOMAIN}"
PODS = [f"etcd-{number}.etcd-headless.{DOMAIN}" for number in range(3)]
PAUSE_SECONDS = 0.3
MANIFESTS = """
apiVersion: v1
kind: Service
metadata: {name: etcd}
spec:
  selector: {app: etcd}
  ports: [{name: client, port: 2379, targetPort: etcd-client}]
---
apiVersion: v1
kind: Service
metadata: {name: etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports: [{name: client, port: 2379, targetPort: etcd-client}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 3
  serviceName: etcd-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      enableServiceLinks: false
      securityContext: {fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: tls, secret: {secretName: etcd-server, optional: true}}]
      containers:
      - name: etcd
        image: localhost/etcd:test
        securityContext: {runAsNonRoot: true, runAsUser: 1001, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        ports: [{name: etcd-client, containerPort: 2379}]
        resources: {requests: {cpu: 200m}}
        volumeMounts: [{name: data, mountPath: /var/lib/etcd}, {name: tls, mountPath: /tls}]
        readinessProbe: {httpGet: {path: /health, port: 2381}, periodSeconds: 2, timeoutSeconds: 5}
        livenessProbe: {tcpSocket: {port: etcd-client}, failureThreshold: 10}
        env:
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
"""


class Etcd:
    """Three members in the default namespace. With `https`, they require client certificates and passwords."""

    def __init__(self, machine: Machine, scheme: str) -> None:
        self.machine = machine
        self.scheme = scheme
        self.client_flags = ["--dial-timeout=10s", "--command-timeout=20s"]
        host = f"$(ETCD_NAME).etcd-headless.{DOMAIN}"
        settings = {
            "DATA_DIR": "/var/lib/etcd",
            "LISTEN_CLIENT_URLS": f"{scheme}://0.0.0.0:2379",
            "ADVERTISE_CLIENT_URLS": f"{scheme}://{host}:2379,{scheme}://{SERVICE}:2379",
            "LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "LISTEN_METRICS_URLS": "http://0.0.0.0:2381",
            "INITIAL_ADVERTISE_PEER_URLS": f"http://{host}:2380",
            "INITIAL_CLUSTER": ",".join(f"{pod.partition('.')[0]}=http://{pod}:2380" for pod in PODS),
            "BCRYPT_COST": "4",
        }
        if scheme == "https":
            self.create_secrets()
            settings |= {"CERT_FILE": "/tls/tls.crt", "KEY_FILE": "/tls/tls.key", "TRUSTED_CA_FILE": "/tls/ca.crt", "CLIENT_CERT_AUTH": "true"}
            self.client_flags += ["--cacert=ca.pem", "--cert=etcd-client.pem", "--key=etcd-client.key"]

        machine.provision("load_image", "localhost/etcd:test", str(shutil.which("etcd")), "etcd")
        variables = "".join(f'        - {{name: ETCD_{name}, value: "{value}"}}\n' for name, value in settings.items())
        machine.run("kubectl", "create", "-f", "-", stdin=MANIFESTS + variables)
        self.wait_for_rollout()
        wait_for("etcd's Service answers", lambda: self.ctl("get", "any"))
        if scheme == "https":
            self.ctl("user", "add", f"root:{ROOT_PASSWORD}")
            self.ctl("auth", "enable")
            self.client_flags.append(f"--user=root:{ROOT_PASSWORD}")

    def create_secrets(self) -> None:
        directory = self.machine.scratch
        etcd_names = ["etcd", SERVICE, f"*.etcd-headless.{DOMAIN}"]
        certificates = {
            "etcd-client": [],
            "etcd-server": etcd_names,
            "quorate-server": [*etcd_names, "localhost", f"quorate.{DOMAIN}", f"*.quorate-members.{DOMAIN}"],
        }
        create_authority(directory / "ca")
        for name, hosts in certificates.items():
            issue_certificate(directory / name, directory / "ca", hosts)
            files = {"ca.crt": "ca.pem", "tls.crt": f"{name}.pem", "tls.key": f"{name}.key"}
            create_secret(self.machine, name, {key: (directory / file).read_text() for key, file in files.items()})
        create_secret(self.machine, "etcd-root", {"password": ROOT_PASSWORD})

    def ctl(self, *words: str, host: str = SERVICE) -> str:
        flags = [f"--endpoints={self.scheme}://{host}:2379", "--write-out=json", *self.client_flags]
        done = self.machine.attempt("etcdctl", *flags, *words, cwd=self.machine.scratch)
        if done.returncode != 0:
            raise Unanswered(done.stderr)
        return done.stdout

    def statefulset(self) -> Json:
        return dict(json.loads(self.machine.run("kubectl", "get", "statefulset", "etcd", "-o", "json")))

    def wait_for_rollout(self) -> None:
        self.machine.run("kubectl", "rollout", "status", "statefulset/etcd", "--timeout=5m")


class Client:
    """Writes new keys through etcd's Service with etcdctl."""

    def __init__(self, etcd: Etcd) -> None:
        self.etcd = etcd
        self.writes: list[Write] = []
        self.failures: list[str] = []
        self.numbers = itertools.count()
        self.stopping = threading.Event()
        self.start()

    def start(self) -> None:
        self.stopping.clear()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def close(self) -> None:
        self.stopping.set()
        self.thread.join()

    def write(self) -> None:
        while not self.stopping.wait(PAUSE_SECONDS):
            key = f"load/{next(self.numbers)}"
            try:
                self.writes.append(Write.of(key, key.encode(), SERVICE, json.loads(self.etcd.ctl("put", key, key))))
            except Unanswered as error:
                self.failures.append(str(error))

    def check(self, host: str = SERVICE) -> str:
        """Waits for more writes, checks that `host` has all acknowledged ones, and returns the ID of its cluster."""
        goal = len(self.writes) + 5
        wait_for("writes succeed", lambda: len(self.writes) >= goal)
        writes = list(self.writes)
        answer = json.loads(wait_for(f"{host} answers", lambda: self.etcd.ctl("get", "--prefix", "load/", host=host)))
        assert not lost_writes(writes, answer.get("kvs", [])), "acknowledged writes were lost"
        return str(answer["header"]["cluster_id"])
