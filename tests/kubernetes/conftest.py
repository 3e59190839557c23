"""Options and fixtures for the scenarios that run a real Kubernetes in an isolated machine.

The chart scenarios of one module share a Kubernetes cluster, so use `--dist loadfile` with pytest-xdist.
Write the options below as `--option=VALUE`, or pytest takes the value for a test path.
KEEP=1 keeps each machine's logs, and `-s` shows where they are.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from chart_cluster import ChartCluster, start_chart_cluster
from chart_steps import install_under_load
from isolated_machine import Machine, start_machine
from load import Load
from release import Release

MACHINE = pytest.StashKey[Machine]()
FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    def path(text: str) -> Path:
        if not Path(text).is_file():
            raise pytest.UsageError(f"no such file: {text}")
        return Path(text).resolve()

    group = parser.getgroup("kubernetes", "Kubernetes scenarios")
    group.addoption("--chart-image", type=path, help="image archive for the chart's pods (default: built from --quorate)")
    group.addoption("--previous-quorate", type=path, help="binary of the release from which the upgrade scenarios start")
    group.addoption("--previous-commit", default="ad03112c", help="commit of that release, for its chart (default: release 0.2.3)")
    group.addoption("--secrets-mb", type=int, default=1000, help="total size of the large Secrets (default: 1000)")
    group.addoption("--store-mib", type=int, default=512, help="memory limit of the store with the large Secrets (default: 512)")
    group.addoption("--switch-rate", type=int, default=100, help="writes per second during the cutovers (default: 100)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chart_cluster(volumes, ipv6): settings of the Kubernetes cluster that a module shares")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when != "teardown":
        item.stash[FAILED] = report.failed
        machine = item.stash.get(MACHINE, None)
        if report.failed and machine and machine.script.poll() is None:
            report.sections.append(("Kubernetes diagnostics", machine.diagnostics()))
    return report


@pytest.fixture(scope="session")
def previous_binary(pytestconfig: pytest.Config) -> Path:
    path: Path | None = pytestconfig.getoption("previous_quorate")
    if path is None:
        pytest.skip("pass --previous-quorate=PATH with the binary of the previous release")
    return path


@pytest.fixture
def machine(request: pytest.FixtureRequest) -> Iterator[Machine]:
    """A new machine with Kubernetes certificates, in which nothing runs yet."""
    with start_machine() as started:
        request.node.stash[MACHINE] = started
        started.provision("make_credentials")
        yield started


class SharedState:
    """What a module's scenarios share to save time. A failure discards it, so that the next scenario starts clean."""

    def __init__(self) -> None:
        self.resources = ExitStack()
        self.cluster: ChartCluster | None = None
        self.load: Load | None = None

    def discard(self) -> None:
        self.cluster = None
        self.load = None
        self.resources.close()


@pytest.fixture(scope="module")
def shared_state() -> Iterator[SharedState]:
    state = SharedState()
    yield state
    state.discard()


@pytest.fixture
def kubernetes(request: pytest.FixtureRequest, binary: Path, shared_state: SharedState) -> Iterator[ChartCluster]:
    """The module's Kubernetes cluster. Scenarios that share it uninstall their own releases before they return."""
    if shared_state.cluster is None:
        marker = request.node.get_closest_marker("chart_cluster")
        settings = marker.kwargs if marker else {}
        starting = start_chart_cluster(binary, request.config.getoption("chart_image"), **settings)
        shared_state.cluster = shared_state.resources.enter_context(starting)
    request.node.stash[MACHINE] = shared_state.cluster.machine
    yield shared_state.cluster
    if request.node.stash.get(FAILED, True):
        shared_state.discard()


@pytest.fixture
def unshared_cluster(shared_state: SharedState) -> Iterator[None]:
    """Discards the Kubernetes cluster after the scenario, which therefore need not clean up."""
    yield
    shared_state.discard()


@pytest.fixture
def start_load(kubernetes: ChartCluster) -> Iterator[Callable[..., Load]]:
    """Starts checked writes to a release, which stop at the end of the scenario."""
    with ExitStack() as loads:

        def start(release: Release, witnesses: tuple[int, ...] = ()) -> Load:
            load = Load(release, witnesses)
            loads.callback(load.stop)
            return load

        yield start


@pytest.fixture
def release(kubernetes: ChartCluster) -> Release:
    """The release `quorate`. Either the scenario or the `load` fixture installs it."""
    return Release(kubernetes.machine, "quorate")


@pytest.fixture
def load(request: pytest.FixtureRequest, release: Release, shared_state: SharedState) -> Iterator[Load]:
    """Installs `release` with three members and a backup, and writes to it throughout the module.

    After each scenario, it checks that no write through a healthy member has failed.
    """
    if shared_state.load is None:
        shared_state.load = shared_state.resources.enter_context(install_under_load(release))
    yield shared_state.load
    failures = list(shared_state.load.failures)
    if failures:
        request.node.stash[FAILED] = True
    assert not failures, "writes through healthy members failed"
