"""Fixtures of the migration suite, which moves clients between a real etcd and Quorate as an operator would."""

from collections.abc import Callable
from pathlib import Path

import pytest
from live_migration import Migration, Security


@pytest.fixture
def single(new_migration: Callable[..., Migration]) -> Migration:
    """One member on each side, ready for a cutover."""
    return new_migration().begin()


@pytest.fixture
def triple(new_migration: Callable[..., Migration]) -> Migration:
    """Three members on each side, ready for a cutover."""
    return new_migration(3, managed=True).begin()


@pytest.fixture(params=["etcd", "newer-etcd"])
def with_passwords(request: pytest.FixtureRequest, new_migration: Callable[..., Migration]) -> Migration:
    """A migration with users that has not begun, once for each version of etcd."""
    migration = new_migration(security=Security.PASSWORDS)
    if request.param == "newer-etcd":
        newer = request.config.getoption("--newer-etcd")
        if not newer:
            pytest.skip("needs etcd 3.5 as --newer-etcd")
        migration.etcd.binary = Path(newer).resolve()
    return migration
