"""The simulator's tests run with the garbage collector's threshold of ``python -m sim``."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

from sim.search.workers import GC_THRESHOLD


@pytest.fixture(autouse=True)
def rare_collections() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(*GC_THRESHOLD)
    yield
    gc.set_threshold(*before)
