"""Fixtures of the mixed-version suite, which runs the previous release and the binary under test in one cluster.

    pytest tests/mixed --old-quorate=PATH
"""

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from launcher import Cluster, Node


@pytest.fixture(scope="session")
def binaries(binary: Path, pytestconfig: pytest.Config) -> dict[str, Path]:
    """The previous release under the key "old", and the binary under test under "new"."""
    if not (old := pytestconfig.getoption("--old-quorate")):
        pytest.skip("needs the binary of the previous release; pass --old-quorate=PATH")
    return {"old": Path(old).resolve(), "new": binary}


@pytest.fixture
def start_mixed(cluster: Cluster, binaries: dict[str, Path]) -> Callable[..., list[Node]]:
    """Starts `cluster` with one voter for each version, as in `start_mixed("old", "new", "new")`.

    The members are returned in that order, and the first one is the leader. The cluster is unmanaged, so only the test
    changes its membership.
    """

    def start(*versions: str, flags: Sequence[str] = (), wrapper: Callable[[Node], list[str]] | None = None) -> list[Node]:
        cluster.is_managed = False
        nodes = cluster.enlist(f"m{number}" for number, _ in enumerate(versions, 1))
        for node, version in zip(nodes, versions, strict=True):
            node.binary = binaries[version]
            node.flags = list(flags)
            node.wrapper = wrapper(node) if wrapper else []

        cluster.start_all()
        cluster.settle()
        cluster.transfer_leadership(nodes[0])
        return list(nodes)

    return start
