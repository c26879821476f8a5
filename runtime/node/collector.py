"""Keeps the pauses of Python's garbage collector short, however many databases the node has.

A full collection visits every tracked object, which takes 0.3 s with 10,000 databases. So when many
objects survive one, they are frozen, and later collections skip them. Reference counting still
frees a frozen object, and the engine's state has no cycles.

Only a cycle that becomes garbage while it is frozen would leak. That leak is bounded: once there
are far more frozen objects than the number of databases explains, all are unfrozen for one long
collection."""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

SURVIVORS: Final = 20_000
"""If more objects than this survive a full garbage collection, they are frozen (``gc.freeze``).
Each object that is not frozen adds about 1 µs to a full collection."""
PER_DATABASE: Final = 100
"""How many frozen objects are tolerated for each database before all objects are unfrozen and
collected again. A database really needs about a third as many."""
SLACK: Final = 1_000_000
"""How many frozen objects are tolerated in addition to :data:`PER_DATABASE` for each database. They
account for the loaded code and for garbage that has leaked."""
_THRESHOLDS: Final = (700, 10, 2)
"""The arguments for ``gc.set_threshold``. With Python's defaults, about 90,000 new objects
accumulate between two full collections. With these values it is a third as many."""
_OLDEST_GENERATION: Final = 2


@contextmanager
def short_pauses(databases: Callable[[], int]) -> Generator[None]:
    """While the block runs, freeze the survivors of large garbage collections in the whole process,
    so that later collections skip them. ``databases`` returns how many databases the node knows."""
    needed = 0
    """The number of objects that survived the last collection for which all were unfrozen."""
    frozen = 0
    """An upper bound on the number of frozen objects. Counting them exactly takes as long as a
    short collection."""
    thawed = False

    def collected(phase: str, info: dict[str, int]) -> None:
        nonlocal needed, frozen, thawed
        if phase != "stop" or info["generation"] != _OLDEST_GENERATION:
            return
        survivors = len(gc.get_objects(_OLDEST_GENERATION))
        if thawed:
            needed = survivors
            thawed = False
        if survivors <= SURVIVORS:
            return
        gc.freeze()
        frozen += survivors
        max_frozen = max(2 * needed, SLACK + PER_DATABASE * databases())
        if frozen > max_frozen and (frozen := gc.get_freeze_count()) > max_frozen:
            gc.unfreeze()
            frozen = 0
            thawed = True

    before = gc.get_threshold()
    gc.set_threshold(*_THRESHOLDS)
    gc.callbacks.append(collected)
    try:
        yield
    finally:
        gc.callbacks.remove(collected)
        gc.set_threshold(*before)
