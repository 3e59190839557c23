"""Fixtures of the migration suite, which moves clients between a real etcd and Quorate as an operator would."""

from collections.abc import Callable

import pytest
from live_migration import Migration


@pytest.fixture
def single(new_migration: Callable[..., Migration]) -> Migration:
    """One member on each side, ready for a cutover."""
    return new_migration().begin()


@pytest.fixture
def triple(new_migration: Callable[..., Migration]) -> Migration:
    """Three members on each side, ready for a cutover."""
    return new_migration(3, managed=True).begin()
