"""Executes the manual's procedures for a kubeadm control plane on one node, whose static pods run under a real kubelet.

The migration scenarios require etcd and etcdutl on PATH, in version 3.5.11 or later, which has /livez.
"""

import re
import shutil
from pathlib import Path

import pytest
from guides import RELEASED_RUNBOOK, code_blocks, first_match, read_guide
from image import image
from isolated_machine import KUBECONFIG, Machine, require_programs

GUIDE = "kubernetes-control-plane.md"
METRICS_PORT = 2381
# Quorate uses this port while it runs next to etcd.
SECOND_METRICS_PORT = 2481


class ControlPlane:
    """A node with a kubelet, the API server's image, and the Quorate image archive in its working directory."""

    def __init__(self, machine: Machine, binary: Path) -> None:
        self.machine = machine
        self.quorate_version = self.etcd_version(binary, "start")
        self.image = first_match(r"localhost/quorate/etcd:[0-9a-z.-]+", read_guide(GUIDE))
        # Commands that run before each step, as if all steps were typed into one shell.
        self.shell_setup = code_blocks(GUIDE, "Preparing for a migration")[0] + code_blocks(GUIDE, "Live migration")[0]
        self.expected_objects: str | None = None

        archive = machine.scratch / first_match(r"quorate_\S+_image\.tar", read_guide(GUIDE))
        archive.write_bytes(image(self.image, str(binary), "quorate", "etcd"))
        (machine.scratch / "bin").mkdir()
        machine.environment["PATH"] = f"{machine.scratch}/bin:{machine.environment['PATH']}"
        self.install_cli(binary)

        machine.provision("start_containerd")
        version = machine.run("kubeadm", "version", "-o", "short").strip().partition("+")[0]
        self.load_program("kube-apiserver", version)
        machine.run("mkdir", "-p", "/etc/kubernetes/manifests")
        machine.provision("start_kubelet", stdin="staticPodPath: /etc/kubernetes/manifests\nenableServer: false\n")

    def install_cli(self, binary: Path) -> None:
        self.machine.run("ln", "-sf", binary, self.machine.scratch / "bin/quorate")

    def load_program(self, name: str, tag: str) -> None:
        path = shutil.which(name, path=self.machine.environment["PATH"])
        assert path, f"{name} is not on PATH"
        self.machine.provision("load_image", f"localhost/{name}:{tag}", path, name)

    def etcd_version(self, *command: str | Path) -> str:
        return first_match(r"^etcd Version: (.*)", self.machine.run(*command, "--version"))

    def start(self, cluster_configuration: str) -> None:
        (self.machine.logs / "cluster.yaml").write_text(cluster_configuration, encoding="utf-8")
        self.machine.provision("kubeadm_phase", "etcd", "local")
        self.machine.provision("kubeadm_phase", "control-plane", "apiserver")
        self.machine.retry("kubectl", "get", "--raw", "/readyz")

    def shell(self, commands: str) -> str:
        """Runs commands from the manual, with its three-node member lists reduced to this node. Each must succeed."""
        script = re.sub(r",b=.*", "", self.shell_setup + commands)
        script = re.sub(r"^(SOURCE=[^,\n]*),.*", r"\1", script, flags=re.MULTILINE)
        return self.machine.run("timeout", "300", "bash", "-ec", script, cwd=self.machine.scratch)

    def follow(self, *steps: str) -> None:
        for step in steps:
            self.shell(step)

    def objects(self) -> str:
        fields = r'{range .items[*]}{.metadata.uid} {.metadata.resourceVersion} {.data}{"\n"}{end}'
        return self.machine.run("kubectl", "get", "secrets,namespaces", "-o", f"jsonpath={fields}")

    def assert_serves(self, stage: str, version: str) -> None:
        """The store reports this etcd version, has the previous stage's objects at their revisions, and accepts a write."""
        status = self.shell("quorate ctl endpoint status -w fields")
        assert f'"Version" : "{version}"' in status
        # After its store has restarted, the API server reconnects with a backoff.
        self.machine.retry("kubectl", "get", "--raw", "/readyz")
        if self.expected_objects is not None:
            assert self.objects() == self.expected_objects
        self.machine.retry("kubectl", "create", "secret", "generic", stage, f"--from-literal=written-to={stage}")
        self.expected_objects = self.objects()

    def wait_for_probes(self, *ports: int) -> None:
        for port in ports:
            for probe in ("livez", "readyz"):
                self.machine.retry("curl", "-fs", f"http://127.0.0.1:{port}/{probe}")

    def assert_runs(self, binary: Path) -> None:
        """Compares the executables, because two releases can report the same version."""
        self.machine.run("cmp", binary, f"/proc/{self.store_pid()}/exe")

    def api_server(self) -> tuple[str, str]:
        """Returns the process ID and the manifest."""
        return self.machine.run("pgrep", "-x", "kube-apiserver"), self.machine.read("/etc/kubernetes/manifests/kube-apiserver.yaml")

    def store_pid(self) -> int:
        return int(self.machine.run("pgrep", "-x", "etcd"))


@pytest.fixture
def node(machine: Machine, binary: Path) -> ControlPlane:
    require_programs("cc", "curl")
    return ControlPlane(machine, binary)


@pytest.fixture
def etcd_version(node: ControlPlane) -> str:
    """Starts the control plane on etcd, loads the Quorate image, and returns etcd's version."""
    require_programs("etcd", "etcdutl")
    version = node.etcd_version("etcd")
    node.load_program("etcd", version)
    configuration = (node.machine.logs / "cluster.yaml").read_text(encoding="utf-8")
    node.start(f"{configuration}etcd: {{local: {{imageTag: {version}}}}}\n")
    node.assert_serves("etcd", version)
    node.follow(*code_blocks(GUIDE, "Loading the image"))
    return version


def test_offline_migration_restore_and_migration_back(node: ControlPlane, etcd_version: str) -> None:
    [variables] = code_blocks(GUIDE, "Preparing for a migration")
    stop_api, save, restore, start_quorate, start_api = code_blocks(GUIDE, "Offline migration")
    node.follow(stop_api, save, restore, start_quorate, start_api)
    node.assert_serves("quorate", node.quorate_version)

    node.follow(save)
    node.machine.retry("kubectl", "create", "secret", "generic", "later")
    recovery = [
        code_blocks(RELEASED_RUNBOOK, "Before you begin")[0],
        variables,
        code_blocks(RELEASED_RUNBOOK, "Kubernetes control plane")[0],
        *(step for step in code_blocks(RELEASED_RUNBOOK, "Restoring a backup") if not step.startswith("# In a managed cluster")),
    ]
    node.follow(stop_api, "".join(recovery), start_api)
    node.assert_serves("restored", node.quorate_version)

    node.follow(save)
    node.machine.retry("kubectl", "create", "secret", "generic", "discarded")
    [recover] = code_blocks(GUIDE, "Recovering a control plane")
    node.follow(stop_api, f"{recover.strip()} --yes", start_api)
    node.assert_serves("recovered", node.quorate_version)

    node.follow(stop_api, save, *code_blocks(GUIDE, "Migrating back to etcd"), start_api)
    node.assert_serves("etcd-again", etcd_version)


def test_live_migration_with_rollback(node: ControlPlane, etcd_version: str) -> None:
    """The source is an etcd that was restored from a Quorate snapshot, as after an earlier migration and its reversal."""
    stop_api, save, restore, start_quorate, start_api = code_blocks(GUIDE, "Offline migration")
    node.follow(stop_api, save, restore, start_quorate, start_api)
    node.assert_serves("quorate", node.quorate_version)
    node.follow(stop_api, save, *code_blocks(GUIDE, "Migrating back to etcd"), start_api)
    node.assert_serves("etcd-again", etcd_version)
    node.follow("test -d /var/lib/etcd.old/member")
    api_server = node.api_server()

    _, replicate, start_proxy, move_etcd, cut_over, roll_back, finish, replace_etcd, _ = code_blocks(GUIDE, "Live migration")
    node.follow(replicate, start_proxy, move_etcd)
    node.assert_serves("proxied-etcd", etcd_version)

    node.follow(cut_over)
    node.assert_serves("proxied-quorate", node.quorate_version)
    node.wait_for_probes(METRICS_PORT, SECOND_METRICS_PORT)

    node.follow(roll_back)
    with pytest.raises(AssertionError, match="Error: .*read-only"):
        node.follow(replace_etcd)
    node.assert_serves("proxied-etcd-again", etcd_version)
    node.wait_for_probes(METRICS_PORT, SECOND_METRICS_PORT)

    node.follow(cut_over, f"{finish.strip()} --yes", replace_etcd)
    node.assert_serves("quorate-in-place", node.quorate_version)
    node.wait_for_probes(METRICS_PORT)
    assert "a, https://10.0.0.1:2380, https://10.0.0.1:2379," in node.shell("quorate ctl member list")
    node.follow("test -d /var/lib/etcd.old/member", "test -d /var/lib/etcd.old.*/member")
    assert node.api_server() == api_server


def test_live_migration_is_canceled_after_losing_quorate(node: ControlPlane, etcd_version: str) -> None:
    api_server = node.api_server()
    manifests = node.shell('cat "$PODS"/*')
    _, replicate, start_proxy, move_etcd, cut_over, *_, cancel = code_blocks(GUIDE, "Live migration")
    node.follow(replicate, start_proxy, move_etcd, cut_over)

    node.follow('rm "$PODS/quorate.yaml"')
    node.machine.retry("bash", "-c", f"! curl -s http://127.0.0.1:{SECOND_METRICS_PORT}/livez")
    node.follow(first_match(r"`(quorate migrate rollback --force.*?)`", read_guide(GUIDE)) + " --yes")
    node.assert_serves("rolled-back", etcd_version)

    node.follow(cancel)
    node.assert_serves("canceled", etcd_version)
    assert node.shell('cat "$PODS"/*') == manifests
    assert node.api_server() == api_server


def test_new_control_plane_passes_probes_and_has_memory_limit(node: ControlPlane, machine: Machine) -> None:
    node.follow(*code_blocks(GUIDE, "Loading the image"))
    patch = code_blocks(GUIDE, "Flags, probes and memory", "yaml")[0]
    (machine.logs / "patches/etcd.yaml").write_text(patch, encoding="utf-8")
    node.start(code_blocks(GUIDE, "Creating a control plane", "yaml")[0])

    node.follow("until quorate ctl endpoint health; do sleep 1; done")
    node.assert_serves("new-quorate", node.quorate_version)
    node.wait_for_probes(METRICS_PORT)
    cgroup = first_match(r"^\d+:memory:(.*)", machine.read(f"/proc/{node.store_pid()}/cgroup"))
    assert int(machine.read(f"/sys/fs/cgroup/memory{cgroup}/memory.limit_in_bytes")) == 1 << 30


def test_documented_kubeadm_upgrade_and_rollback(node: ControlPlane, machine: Machine, binary: Path, previous_binary: Path) -> None:
    repository, new_tag = node.image.split(":")
    old_version = node.etcd_version(previous_binary, "start")
    old_tag = f"{old_version}-quorate.previous"
    [node.shell_setup] = code_blocks(GUIDE, "Connecting to Quorate")
    upgrade = code_blocks(GUIDE, "Upgrading a control plane")

    machine.provision("load_image", f"{repository}:{old_tag}", previous_binary, "quorate", "etcd")
    node.install_cli(previous_binary)
    node.start(code_blocks(GUIDE, "Creating a control plane", "yaml")[0].replace(new_tag, old_tag))
    machine.provision("kubeadm_phase", "upload-config", "kubeadm", f"--kubeconfig={KUBECONFIG}")
    node.assert_runs(previous_binary)
    node.assert_serves("before", old_version)

    # The last step opens the kubeadm configuration in an editor.
    machine.environment["KUBE_EDITOR"] = f"sed -i s/{old_tag}/{new_tag}/"
    node.follow(*upgrade)
    node.install_cli(binary)
    node.assert_runs(binary)
    node.assert_serves("upgraded", node.quorate_version)
    assert f"imageTag: {new_tag}" in machine.run("kubectl", "-n", "kube-system", "get", "configmap", "kubeadm-config", "-o", "yaml")

    stop_member, start_previous = code_blocks(GUIDE, "Rolling back a control plane")
    # These steps share a working directory, so they run in one shell.
    node.follow(stop_member + start_previous)
    node.assert_runs(previous_binary)
    node.assert_serves("rolled-back", old_version)
