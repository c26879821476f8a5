"""Keeps the pauses of Python's garbage collector short, however many databases the node has.

A full collection visits every tracked object, which takes 0.3 s with 10,000 databases. So when many
objects survive one, they are frozen, and later collections skip them. Reference counting still
frees a frozen object, and the engine's state has no cycles.

Only a cycle that becomes garbage while it is frozen would leak. That is bounded: once there are far
more frozen objects than the databases explain, all are thawed for one long collection."""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

SURVIVORS: Final = 20_000
"""Objects that may survive a full collection without being frozen. Each costs about 1 µs."""
PER_DATABASE: Final = 100
"""The number of frozen objects that is allowed for each database. A database really has about a
third as many."""
SLACK: Final = 1_000_000
"""The number of frozen objects that is allowed in addition, for the code and for what may have
leaked."""
_THRESHOLDS: Final = (700, 10, 2)
"""By default about 90,000 new objects gather between two full collections, and with these a third
as many."""
_OLDEST: Final = 2


@contextmanager
def short_pauses(databases: Callable[[], int]) -> Generator[None]:
    """Apply this policy to the whole process. ``databases`` returns how many the node knows."""
    needed = 0
    """The objects that survived the last long collection."""
    frozen = 0
    """An upper bound on the number of frozen objects. Counting them exactly takes as long as a
    short collection."""
    thawed = False

    def collected(phase: str, info: dict[str, int]) -> None:
        nonlocal needed, frozen, thawed
        if phase != "stop" or info["generation"] != _OLDEST:
            return
        survivors = len(gc.get_objects(_OLDEST))
        if thawed:
            needed = survivors
            thawed = False
        if survivors <= SURVIVORS:
            return
        gc.freeze()
        frozen += survivors
        most = max(2 * needed, SLACK + PER_DATABASE * databases())
        if frozen > most and (frozen := gc.get_freeze_count()) > most:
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
