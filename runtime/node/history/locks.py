"""A lock for each history, which exists only while it is held or awaited."""

from __future__ import annotations

from weakref import WeakValueDictionary

import trio


class Locks:
    """Call an instance with the id of a history to get that history's lock."""

    def __init__(self) -> None:
        self._locks = WeakValueDictionary[str, trio.Lock]()

    def __call__(self, history: str) -> trio.Lock:
        return self._locks.setdefault(history, trio.Lock())
