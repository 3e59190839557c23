"""Fixtures of the recovery suite, which stages incidents and resolves them as an operator would."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from deployment import Deployment
from launcher import Cluster


@pytest.fixture
def new_deployment(binary: Path, workdir: Path, reported_clusters: list[Cluster]) -> Iterator[Callable[[], Deployment]]:
    """Creates independent deployments. Teardown kills their processes."""
    if not shutil.which("openssl"):
        pytest.skip("needs openssl")

    with ExitStack() as cleanup:

        def create() -> Deployment:
            deployment = Deployment(binary, workdir / f"cluster-{len(reported_clusters) + 1}")
            reported_clusters.append(deployment)
            return cleanup.enter_context(closing(deployment))

        yield create


@pytest.fixture
def deployment(new_deployment: Callable[[], Deployment]) -> Deployment:
    """A deployment without members. Most tests start with `deployment.bootstrap()`."""
    return new_deployment()
