"""A table of named timers, after quinn-proto. The engine reads no clock: each input carries the
time, and the driver polls the next deadline.

A timer is (kind, key). ``kind`` names the handler in ``protocol.node``, and ``key`` its subject (an
incarnation, an internal name). Simultaneous timers expire in the order they were set.

A *timeout* is a timer whose expiry takes something for failed, and causes work. It lasts longer on
a node that lags (:mod:`protocol.local.overload`).
"""

from __future__ import annotations

import heapq

from attrs import Factory, define, field

Name = tuple[str, str]


@define
class Timers:
    _due: dict[Name, tuple[int, int]] = Factory(dict[Name, tuple[int, int]])
    """For each timer, when it expires and the order in which it was set."""
    _order: int = 0
    _timeouts: dict[Name, tuple[int, int]] = Factory(dict[Name, tuple[int, int]])
    """For each timer that is a timeout, when it began and its usual length."""
    _heap: list[tuple[int, int, Name]] = field(init=False, eq=False, repr=False)
    """The same timers, soonest first. Entries of moved or cleared timers are removed lazily."""

    def __attrs_post_init__(self) -> None:
        self._heap = sorted((at, order, name) for name, (at, order) in self._due.items())

    def set(self, kind: str, key: str, at: int) -> None:
        """Let (kind, key) expire at ``at`` (µs). An earlier setting is replaced."""
        self._timeouts.pop((kind, key), None)
        self._schedule(kind, key, at)

    def set_timeout(self, kind: str, key: str, now: int, length: int) -> None:
        """Like :meth:`set`, for a timeout that usually lasts ``length`` µs."""
        self._timeouts[kind, key] = now, length
        self._schedule(kind, key, now + length)

    def _schedule(self, kind: str, key: str, at: int) -> None:
        self._order += 1
        self._due[kind, key] = (at, self._order)
        heapq.heappush(self._heap, (at, self._order, (kind, key)))

    def clear(self, kind: str, key: str) -> None:
        self._due.pop((kind, key), None)
        self._timeouts.pop((kind, key), None)

    def is_set(self, kind: str, key: str) -> bool:
        return (kind, key) in self._due

    def bring_forward(self, kind: str, key: str, at: int) -> None:
        """Let (kind, key) expire at ``at`` (µs), if it is set to expire later."""
        if self.is_set(kind, key) and at < self._due[kind, key][0]:
            self.set(kind, key, at)

    def names(self) -> tuple[Name, ...]:
        """Return all timers that are set."""
        return tuple(self._due)

    @property
    def deadline(self) -> int | None:
        """When the next timer expires, or None."""
        heap = self._heap
        while heap:
            at, order, name = heap[0]
            if self._due.get(name) == (at, order):
                return at
            heapq.heappop(heap)
        return None

    def expired(self, now: int, stretch: int = 1) -> Name | None:
        """Remove and return the next timer that is due at ``now``, or return None. A timeout is
        due only after ``stretch`` times its length. That factor applies now and not when it was
        set, because a lag may begin or end during the wait."""
        heap = self._heap
        due = self._due
        while heap and heap[0][0] <= now:
            at, order, name = heapq.heappop(heap)
            if due.get(name) != (at, order):
                continue
            began, length = self._timeouts.get(name, (at, 0))
            if now >= began + stretch * length:
                self.clear(*name)
                return name
            self._schedule(*name, min(now + length, began + stretch * length))
        return None
