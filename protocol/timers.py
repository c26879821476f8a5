"""A table of named timers, modelled on that of the Rust library quinn-proto. The engine reads no
clock: each input carries the time, and the driver polls the next deadline.

A timer is named by a pair (kind, key). ``kind`` selects its handler in ``protocol.node``, and
``key`` says what it is about, such as an incarnation or an internal name. Timers that expire at the
same time do so in the order in which they were set.

A *timeout* is a timer at whose expiry the engine assumes that something has failed, which causes
work. It lasts longer on a node that lags (:mod:`protocol.local.overload`).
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
    """A heap of the timers in ``_due``, the soonest first. The entry of a timer that was moved or
    cleared stays until it reaches the top."""

    def __attrs_post_init__(self) -> None:
        self._heap = sorted((at, order, name) for name, (at, order) in self._due.items())

    def set(self, kind: str, key: str, at: int) -> None:
        """Set the timer (kind, key) to expire at the time ``at`` (µs), whether or not it was set
        before."""
        self._timeouts.pop((kind, key), None)
        self._schedule(kind, key, at)

    def set_timeout(self, kind: str, key: str, now: int, length: int) -> None:
        """Set the timer (kind, key) to expire ``length`` µs after ``now``, or later if the node
        lags (see :meth:`expired`)."""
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
        """Move the timer (kind, key) to the time ``at`` (µs), but only if it is set to expire later
        than that."""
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
        """Remove and return the next timer that is due at ``now``, or return None. A timeout is due
        only after ``stretch`` times its length. The factor is applied here, and not when the
        timeout is set, because a lag may begin or end during the wait."""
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
