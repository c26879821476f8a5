"""The event loop of the simulated world.

Events are ordered by time, then by the order in which they were scheduled, so a seed determines the
whole run. The loop is synchronous: an async scheduler would add an order of its own, and a debugger
could not show one stack.

Pending events are in a sorted list with the next one last, because most are due soon and are
inserted near the end. Times have their own list, since integers compare much faster than tuples.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

Call = Callable[..., object]


class Schedule:
    """The simulated clock and all future events. ``now`` is the time in integer microseconds since
    the world began."""

    __slots__ = ("_calls", "_times", "events", "now")

    def __init__(self) -> None:
        self.now = 0
        self.events = 0
        """The number of events that have run so far."""
        self._times: list[int] = []
        """The times of the pending events. They are negated, so that the next event is the last
        entry."""
        self._calls: list[tuple[Call, tuple[Any, ...]]] = []

    def at(self, time: int, call: Call, *arguments: object) -> None:
        """Call ``call(*arguments)`` at ``time`` µs. If that time is in the past, the call is made
        at the present time, after the events that are already due."""
        key = -time if time > self.now else -self.now
        place = bisect_left(self._times, key)
        self._times.insert(place, key)
        self._calls.insert(place, (call, arguments))

    def after(self, delay: int, call: Call, *arguments: object) -> None:
        """Schedule ``call(*arguments)`` for ``delay`` µs after the present simulated time."""
        key = -self.now - delay
        place = bisect_left(self._times, key)
        self._times.insert(place, key)
        self._calls.insert(place, (call, arguments))

    def run(self, until: int) -> None:
        """Run all events up to and including ``until`` µs. An exception that an event raises ends
        the run, and propagates to the caller."""
        times = self._times
        calls = self._calls
        last = -until
        while times and times[-1] >= last:
            self.now = -times.pop()
            self.events += 1
            call, arguments = calls.pop()
            call(*arguments)
        self.now = max(self.now, until)
