"""The scenes of chart_scenes.py that run twice, with authentication on: installed by Helm, and only rendered."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import chart_backups as backups
from launcher import encode
from load import Load
from release import Release, attempt, expect, follow, run, wait_for

PKI = "/etc/kubernetes/pki"
SECOND_API = "https://10.0.0.1:6444"


def backup(release: Release, scene: str) -> tuple[str, ...]:
    """With this retention, a restored cluster waits 20 seconds for its predecessor, instead of 50."""
    return (*backups.SETTINGS, f"backup.url=s3://backups/{scene}-{type(release).__name__}", "backup.retention=100s")


def guarded(release: Release) -> None:
    """There is no continuous backup. The release is made again, gets another image, and loses all volumes twice."""
    release.install()
    load = Load(release)
    load.check(3)
    load.stop()
    status, text = release.ready(3)[0].ask(2379, "/v3/kv/range", {"key": encode("any")})
    expect("a client without a login is refused", status != 200 and "user name is empty" in text, text)
    release.remove()
    wait_for("the pods are gone", lambda: not release.pods())
    release.install()
    certificates = ["get", "secret", "quorate-peer-tls", "-o", "jsonpath={.data}"]
    before = release.kubectl(*certificates)
    release.upgrade()
    release.upgrade("image.tag=next")
    release.kubectl("rollout", "status", "statefulset", release.name, "--timeout=5m")
    expect("the certificates stay", "tls.key" in before and release.kubectl(*certificates) == before)
    with tempfile.TemporaryDirectory() as folder:
        file = f"FILE={folder}/backup.db"
        follow("Saving a snapshot", file, f"PASSWORD={release.password}")
        for _ in range(2):
            release.destroy(0, 1, 2)
            backups.waits(release, "--initial-cluster-state existing")
            follow("Restoring a file", file)
            release.voters(3)
    load.start()
    load.check(3)
    load.stop()
    release.uninstall()


def staging(release: Release) -> None:
    """A copy with production's values runs beside it. Then production loses all volumes, twice."""
    settings = backup(release, "staging")
    release.install(*settings)
    load = Load(release)
    load.check(3)
    load.stop()
    before = backups.catches_up(release, load)
    copy = replace(release, name="quorate-staging")
    copy.install(*settings)
    copy.voters(3)
    pod = copy.ready(3)[0]
    wait_for("the copy takes a write", lambda: pod.call("kv/put", key=encode("staging"), value=encode("yes")))
    wait_for("the copy reports its backup", lambda: 'cause="backup_behind"} 1' in pod.ask(2381, "/metrics")[1])
    load.start()
    load.check(3)
    after = backups.catches_up(release, load)
    expect("production keeps its backup", all(after[key] == before[key] for key in ("lineage", "clusterId")), after)
    for _ in range(2):
        backups.comes_back(release, load)
        expect("production has its own data", "kvs" not in release.ready(3)[0].call("kv/range", key=encode("staging")))
    load.stop()
    copy.uninstall()
    release.uninstall()


def back_in_time(release: Release) -> None:
    """A second control plane stores into the release, which goes back to the same time twice."""

    def ctl(*words: str) -> str:
        return release.kubectl("exec", "quorate-0", "--", "quorate", "ctl", f"--user=root:{release.password}", "--command-timeout=1m", *words)

    def revision() -> int:
        return int(json.loads(ctl("get", "any", "--write-out=json"))["header"]["revision"])

    def second(*words: str) -> str:
        return attempt("kubectl", "--server", SECOND_API, "--request-timeout=5s", *words).stdout

    def deploy(name: str) -> None:
        def is_handled() -> bool:
            second("create", "deployment", name, "--image=none", "--replicas=0")
            return f"/{name}-" in second("get", "replicasets", "-o", "name")

        expect(f"the controller handles the Deployment {name}", wait_for("there is a ReplicaSet", is_handled))

    release.install(*backup(release, "time"), "backup.retention=200s", "backup.autoRestore=false", "tls.clients=true")
    release.ready(3)
    ctl("user", "add", "quorate-client", "--no-password")
    ctl("user", "grant-role", "quorate-client", "root")
    with control_plane(release):
        deploy("first")
        backups.has_revision(release, revision())
        moment = datetime.now().astimezone().isoformat()
        deploy("mistake")
        for number in range(2):
            before = revision()
            backups.has_revision(release, before)
            release.destroy(0, 1, 2)
            backups.waits(release, "because a backup exists")
            follow("Point-in-time recovery with Helm", f"TIME={moment}")
            release.ready(3)
            expect("the revision rises", revision() > before + 10**8, before)
            deploy(f"after{number}")
            names = second("get", "deployments", "-o", "jsonpath={.items[*].metadata.name}")
            expect("later Deployments are gone", names == f"after{number} first", names)
    release.uninstall()


@contextmanager
def control_plane(release: Release) -> Iterator[None]:
    """Runs an API server that logs in with the release's certificate for clients, and the controller of Deployments."""
    with tempfile.TemporaryDirectory() as folder:
        for name in ("ca.crt", "tls.crt", "tls.key"):
            template = f'{{{{index .data "{name}" | base64decode}}}}'
            Path(folder, name).write_text(release.kubectl("get", "secret", "quorate-client-tls", "--template", template), encoding="utf-8")
        members = ",".join(f"https://quorate-{number}.quorate-members.default.svc.cluster.local:2379" for number in range(3))
        api_server = f"""kube-apiserver --etcd-servers={members} --etcd-cafile={folder}/ca.crt --etcd-certfile={folder}/tls.crt
            --etcd-keyfile={folder}/tls.key --secure-port=6444 --advertise-address=10.0.0.1 --service-cluster-ip-range=10.97.0.0/16
            --client-ca-file={PKI}/ca.crt --tls-cert-file={PKI}/apiserver.crt --tls-private-key-file={PKI}/apiserver.key
            --service-account-key-file={PKI}/sa.pub --service-account-signing-key-file={PKI}/sa.key --service-account-issuer=second"""
        controllers = f"""kube-controller-manager --kubeconfig=/etc/kubernetes/super-admin.conf --master={SECOND_API}
            --controllers=deployment --leader-elect=false --secure-port=0"""
        processes = [subprocess.Popen(api_server.split(), stderr=subprocess.DEVNULL)]
        try:
            wait_for("the second API server is ready", lambda: attempt("kubectl", "--server", SECOND_API, "get", "--raw", "/readyz").stdout)
            processes.append(subprocess.Popen(controllers.split(), stderr=subprocess.DEVNULL))
            yield
        finally:
            for process in processes:
                process.kill()
                process.wait()


def without_certificates(release: Release) -> None:
    """Clients use TLS with a password alone. A deleted Secret is made again."""
    release.install("size=1", "tls.clients=true", "tls.clientCertificates=false")
    release.ready(1)
    answer = release.kubectl("exec", "quorate-0", "--", "quorate", "ctl", f"--user=root:{release.password}", "put", "a", "b")
    expect("a client without a certificate is served", answer == "OK\n", answer)
    authority = ["get", "secret", "quorate-server-tls", "-o", r"jsonpath={.data.ca\.crt}"]
    before = release.kubectl(*authority)
    run("kubectl", "delete", "secret", "quorate-server-tls")
    run("kubectl", "delete", "jobs", "--selector", "app.kubernetes.io/instance=quorate")
    release.upgrade("auth.secret=")
    expect("a deleted Secret gets a new CA", wait_for("the Secret is filled", lambda: release.kubectl(*authority)) != before)
    release.uninstall()
