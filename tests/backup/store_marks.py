"""Declares which stores a backup scenario runs with."""

from collections.abc import Iterable

import pytest

BUCKETS = ("s3", "azure")
ALL_STORES = ("directory", *BUCKETS)


def with_stores(stores: Iterable[str], *, quick: str | None = None) -> pytest.MarkDecorator:
    """Runs the test once per store. `pytest -m quick` includes the run with the store named by `quick`."""
    parameters = [pytest.param(store, marks=[pytest.mark.quick] if store == quick else []) for store in stores]
    return pytest.mark.parametrize("store_kind", parameters)
