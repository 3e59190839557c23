"""Fixtures of the healing suite. Every scenario ends with a check that no acknowledged write was lost."""

import random
from collections.abc import Generator, Iterator
from contextlib import closing

import pytest
from healing_scenario import Scenario
from launcher import Cluster
from relays import Relays
from writer import Writer


@pytest.fixture
def relays(cluster: Cluster) -> Iterator[Relays]:
    """Relays that partition or throttle peer traffic. To use them, set `cluster.listed_port` to RELAY_PORT."""
    with closing(Relays(cluster)) as relays:
        yield relays


@pytest.fixture
def scenario(
    cluster: Cluster, relays: Relays, writer: Writer, rng: random.Random, pytestconfig: pytest.Config
) -> Scenario:
    """A managed cluster without members. Most tests start with `scenario.bootstrap()`."""
    return Scenario(cluster, writer, relays, rng, pytestconfig.getoption("--megabytes"))


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Verifies all acknowledged writes after a test body has passed.

    In fixture teardown, this check would also run after a failure or a skip, and a test that lost writes would be
    counted as passed, with a separate error.
    """
    result = yield

    scenario = pyfuncitem.funcargs.get("scenario")
    assert isinstance(scenario, Scenario), "every healing test must use the `scenario` fixture"
    scenario.verify_writes()

    checked = sum(map(scenario.writer.must_last, scenario.writer.acknowledged.values()))
    pyfuncitem.user_properties.append(("writes checked", checked))
    return result
