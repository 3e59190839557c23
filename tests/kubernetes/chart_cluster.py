"""A single-node Kubernetes cluster with the images, volumes, bucket and Secrets that the chart scenarios use."""

import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from guides import first_match
from image import image
from isolated_machine import REPOSITORY, Machine, require_programs, start_machine
from release import CHART
from seaweed import Seaweed

# The password in the Secret `root`.
ROOT_PASSWORD = "sesame"
# A second tag of the image under test, which triggers a rolling restart.
NEXT_IMAGE = "localhost/quorate/etcd:next"
IPV6_NETWORK = {
    "NODE_ADDRESS": "fd00:10::1",
    "POD_NETWORK": "fd00:10::/64",
    "API_ADDRESS": "fd00:96::1",
    "SERVICE_NETWORK": "fd00:96::/112",
}


@dataclass(frozen=True)
class ChartCluster:
    machine: Machine
    s3: Seaweed
    image_archive: Path

    def released_chart(self, commit: str) -> Path:
        """Extracts the chart of an earlier release from the Git history."""
        if self.machine.attempt("git", "cat-file", "-e", commit).returncode != 0:
            pytest.skip(f"commit {commit} is not in this checkout")
        directory = self.machine.scratch / commit
        directory.mkdir(exist_ok=True)
        self.machine.run("git", "archive", "--output", directory / "chart.tar", commit, CHART)
        self.machine.run("tar", "-xf", "chart.tar", cwd=directory)
        return directory / CHART


def default_image(chart: Path = REPOSITORY / CHART) -> str:
    return "localhost/quorate/etcd:" + first_match(r"^appVersion: (.*)", (chart / "Chart.yaml").read_text(encoding="utf-8"))


@contextmanager
def start_chart_cluster(binary: Path, image_archive: Path | None, *, volumes: int = 100, ipv6: bool = False) -> Iterator[ChartCluster]:
    """Each volume is used only once, so `volumes` must cover all claims of the scenarios that share the cluster."""
    require_programs("cc", "curl", "weed")
    with start_machine() as machine, closing(Seaweed("10.0.0.1", machine.logs / "s3")) as s3:
        if ipv6:
            machine.environment.update(IPV6_NETWORK)
            machine.run("ip", "address", "add", f"{IPV6_NETWORK['NODE_ADDRESS']}/64", "dev", "node", "nodad")
        with ThreadPoolExecutor() as pool:
            s3_started = pool.submit(s3.start)
            machine.provision("start_whole_kubernetes", binary, str(volumes))
            s3_started.result()

        if image_archive is None:
            image_archive = machine.scratch / "image.tar"
            image_archive.write_bytes(image(default_image(), str(binary), "quorate"))
        machine.run("ctr", "-n", "k8s.io", "images", "import", image_archive)
        machine.run("ctr", "-n", "k8s.io", "images", "tag", default_image(), NEXT_IMAGE)

        machine.run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        create_secret(machine, "bucket", s3.environment() | {"backup.key": secrets.token_hex(32)})
        create_secret(machine, "root", {"password": ROOT_PASSWORD})
        yield ChartCluster(machine, s3, image_archive)


def create_secret(machine: Machine, name: str, data: dict[str, str]) -> None:
    machine.run("kubectl", "create", "secret", "generic", name, *(f"--from-literal={key}={value}" for key, value in data.items()))
