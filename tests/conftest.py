"""Fixtures and hooks shared by the scenario tests, which need Linux and keep their files under $TMPDIR.

    pip install -r tests/requirements.txt
    cargo build --release -p quorate-cli
    pytest --collect-only -q        list all scenarios
    pytest -k NAME                  run one scenario
    pytest tests/healing -n 2       run one suite, two scenarios at a time
    pytest --quorate=PATH ...       test another binary; `pytest --help` lists the other options
"""

import os
import random
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from launcher import STOP_SIGNALS, Cluster, interrupted
from live_migration import Migration, Security
from scenario_options import binary_path
from writer import Writer

# Show the compared values when an assertion fails in these support modules, as in test modules.
pytest.register_assert_rewrite("healing_scenario", "backup_scenario", "backup_checks", "history", "restored", "deployment")
pytest.register_assert_rewrite("migration_checks", "secure_cluster")

CLUSTERS = pytest.StashKey[list[Cluster]]()


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> Path:
    """The absolute path of the binary under test."""
    return binary_path(pytestconfig)


@pytest.fixture
def workdir() -> Iterator[Path]:
    """A temporary directory. Unlike `tmp_path`, it has no private parent, so a test can share it with other users."""
    with tempfile.TemporaryDirectory(prefix="quorate-test-") as directory:
        yield Path(directory)


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    """The value of --seed. With --seeds, a parameter overrides this fixture."""
    return int(pytestconfig.getoption("--seed"))


@pytest.fixture
def rng(request: pytest.FixtureRequest, seed: int) -> random.Random:
    """Chooses victims, orders and pauses. It cannot control process timing, so a failure may not recur in every run."""
    parameters = dict(request.node.callspec.params) if hasattr(request.node, "callspec") else {}
    # `--seed N` alone must repeat the choices that seed N made as one of several `--seeds`.
    parameters.pop("seed", None)
    return random.Random(f"{request.node.originalname} {parameters} {seed}")


@pytest.fixture
def reported_clusters(request: pytest.FixtureRequest) -> list[Cluster]:
    """The clusters whose logs are shown if the test fails. A fixture that creates a cluster appends it."""
    clusters: list[Cluster] = []
    request.node.stash[CLUSTERS] = clusters
    return clusters


@pytest.fixture
def cluster(binary: Path, workdir: Path, reported_clusters: list[Cluster]) -> Iterator[Cluster]:
    """A cluster with its own loopback addresses and no members yet. Teardown kills its processes."""
    with closing(Cluster(binary, workdir)) as cluster:
        reported_clusters.append(cluster)
        yield cluster


@pytest.fixture
def writer(cluster: Cluster) -> Iterator[Writer]:
    """The checked writer of `cluster`. `follow` starts writing through a node, and `verify` detects lost writes."""
    with closing(Writer(cluster)) as writer:
        yield writer
        # Killing the members first aborts any request that a writer thread is blocked on.
        cluster.close()


@pytest.fixture(scope="session")
def etcd_binary(pytestconfig: pytest.Config) -> Path:
    """The absolute path that --etcd names."""
    path = shutil.which(pytestconfig.getoption("--etcd"))
    if not path:
        pytest.skip("needs etcd; install it, or pass --etcd=PATH")
    return Path(path).resolve()


@pytest.fixture
def new_migration(
    binary: Path, etcd_binary: Path, workdir: Path, reported_clusters: list[Cluster]
) -> Iterator[Callable[..., Migration]]:
    """Creates a migration from etcd without starting any process. Teardown kills its processes."""
    with ExitStack() as cleanup:

        def create(members: int = 1, security: Security = Security.PLAIN, *, managed: bool = False) -> Migration:
            folder = workdir / f"migration-{len(reported_clusters)}"
            migration = Migration(binary, etcd_binary, folder, members, security, managed=managed)
            reported_clusters.extend(migration.clusters)
            return cleanup.enter_context(closing(migration))

        yield create


@pytest.fixture
def mount_namespace(workdir: Path) -> list[str]:
    """A command prefix that runs a process in a private mount namespace. Its mounts disappear when it exits."""
    if not shutil.which("unshare"):
        pytest.skip("needs unshare from util-linux")

    prefix = ["unshare", "--map-root-user", "--mount"]
    command = [*prefix, "mount", "-t", "tmpfs", "quorate", str(workdir)]
    probe = subprocess.run(command, check=False, capture_output=True, text=True)
    if probe.returncode != 0:
        pytest.skip(f"cannot mount in a user namespace: {probe.stderr.strip()}")
    return prefix


def pytest_configure(config: pytest.Config) -> None:
    listing_options = ("--collect-only", "--help", "--markers", "--fixtures", "--fixtures-per-test", "--setup-plan")
    if any(config.getoption(option) for option in listing_options):
        return

    require_executable(binary_path(config), "run `cargo build --release -p quorate-cli`, or pass --quorate=PATH")
    if old_binary := config.getoption("--old-quorate"):
        require_executable(Path(old_binary), "check --old-quorate")

    for stop in STOP_SIGNALS:
        signal.signal(stop, interrupt)


def require_executable(path: Path, advice: str) -> None:
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise pytest.UsageError(f"{path} is not an executable file; {advice}")


def interrupt(*_: object) -> None:
    """Stops the run through fixture teardown. Further signals are ignored, so that they cannot abort the teardown."""
    if not interrupted.is_set():
        interrupted.set()
        raise KeyboardInterrupt


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    first = metafunc.config.getoption("--seed")
    count = metafunc.config.getoption("--seeds")
    if count > 1 and "seed" in metafunc.fixturenames:
        metafunc.parametrize("seed", range(first, first + count), ids="seed{}".format)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attaches the member logs to a failure before teardown deletes them."""
    report = yield
    if report.failed and report.when != "teardown":
        for number, cluster in enumerate(item.stash.get(CLUSTERS, []), 1):
            report.sections.append((f"last log lines of cluster {number}", cluster.last_lines()))
            if directory := item.config.getoption("--save-logs"):
                cluster.save_logs(Path(directory, item.name, f"cluster-{number}"))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the values that passing tests recorded with `record_property`."""
    reports = [report for report in terminalreporter.getreports("passed") if report.user_properties]
    if reports:
        terminalreporter.section("measurements")
    for report in reports:
        values = "; ".join(f"{name}: {value}" for name, value in report.user_properties)
        terminalreporter.line(f"{report.head_line}: {values}")
