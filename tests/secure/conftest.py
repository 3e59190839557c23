"""Fixtures of the suite for clusters that `quorate init` creates."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from launcher import Cluster
from secure_cluster import SecureCluster


@pytest.fixture
def secure(binary: Path, workdir: Path, reported_clusters: list[Cluster]) -> Iterator[SecureCluster]:
    """A cluster without members. Teardown fails if a member or a command has panicked or printed a secret."""
    with closing(SecureCluster(binary, workdir / "secure")) as cluster:
        reported_clusters.append(cluster)
        yield cluster
    cluster.assert_clean_output()


@pytest.fixture
def foreign(secure: SecureCluster) -> Path:
    """The output directory of another `quorate init`, with the names and addresses of `secure.prepare("abc")`."""
    members = [f"{name}={secure.network}.{number}:{secure.listed_port}" for number, name in enumerate("abc", 1)]
    secure.run("init", *members, "--output-dir", "foreign")
    return secure.home / "foreign"
