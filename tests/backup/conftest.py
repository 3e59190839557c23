"""Fixtures of the continuous backup suite.

    pytest tests/backup -m quick -n 36          the main scenarios, each with one store
    pytest tests/backup -m "not heavy" -n 16    the scenarios with every store that they support
    pytest tests/backup --store=s3              one store; scenarios with a mock server count as `directory`
    pytest tests/backup --long -n 2             more load and enforced time limits, on an idle machine

The scenarios mostly wait, so they can use more workers than there are cores.

S3 needs `weed` (conda-forge package seaweedfs), and Azure needs `azurite-blob` (npm package azurite). Some scenarios
need root, etcd with etcdutl or etcdctl, libfaketime (or its path in $LIBFAKETIME), rclone with FUSE, openssl,
ssh-keygen or --old-quorate. A missing prerequisite skips the scenario, or fails it if $NO_SKIPS is set.
"""

import os
import random
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from azurite import Azurite
from backup_checks import require_program
from backup_scenario import Scenario
from launcher import Cluster
from seaweed import Seaweed
from shared_services import SharedService
from stores import Service

DEFAULT_STORE = "directory"
SERVICE_PROGRAMS = {"s3": "weed", "azure": "azurite-blob"}


@pytest.fixture
def scenario(
    binary: Path,
    workdir: Path,
    service: Service | None,
    rng: random.Random,
    reported_clusters: list[Cluster],
    record_property: Callable[[str, object], None],
    pytestconfig: pytest.Config,
) -> Iterator[Scenario]:
    """Creates clusters with backups, checked writers and relays. Teardown stops all of them."""
    is_long = pytestconfig.getoption("--long")
    restores = pytestconfig.getoption("--restores") or (250 if is_long else 6)
    with ExitStack() as cleanup:
        yield Scenario(binary, workdir, service, rng, is_long, restores, cleanup, record_property, reported_clusters)


@pytest.fixture
def store_kind() -> str:
    """The kind of store to back up to. `with_stores` overrides this fixture."""
    return DEFAULT_STORE


@pytest.fixture
def service(store_kind: str, shared_services: dict[str, SharedService]) -> Iterator[Service | None]:
    """The object storage service for `store_kind`, or None for a directory. Each backup gets its own prefix."""
    if store_kind == "directory":
        yield None
        return

    require_program(SERVICE_PROGRAMS[store_kind])
    with shared_services[store_kind].use() as service:
        yield service


@pytest.fixture(scope="session")
def shared_services(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Iterator[dict[str, SharedService]]:
    """The services by store kind. Each starts on first use."""
    directory = tmp_path_factory.getbasetemp()
    if worker_id != "master":
        # xdist gives each worker a subdirectory of the run's directory.
        directory = directory.parent

    with closing(SharedService(Seaweed, directory)) as s3, closing(SharedService(Azurite, directory)) as azure:
        yield {"s3": s3, "azure": azure}


@pytest.fixture
def old_binary(pytestconfig: pytest.Config) -> Path:
    """The absolute path of the binary of release 0.2.0."""
    path = pytestconfig.getoption("--old-quorate")
    if not path:
        pytest.skip("needs the binary of release 0.2.0; pass --old-quorate=PATH")
    return Path(path).resolve()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Applies --store. The hook also receives the tests of other suites, and keeps them."""
    stores = config.getoption("--store")
    if not stores:
        return

    backup_tests = [item for item in items if item.path.parent == Path(__file__).parent]
    deselected = [item for item in backup_tests if store_of(item) not in stores]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]


def store_of(item: pytest.Item) -> str:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return str(parameters.get("store_kind", DEFAULT_STORE))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turns a skip into a failure if $NO_SKIPS is set, so that CI cannot lose coverage unnoticed."""
    report = yield
    if report.skipped and call.excinfo and os.environ.get("NO_SKIPS"):
        report.outcome = "failed"
        report.longrepr = f"skipped although NO_SKIPS is set: {call.excinfo.value}"
    return report
