"""Estimates when the repairs of replicas will be finished, from their recent rate (R44, R68)."""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import Final

from attrs import Factory, define

from protocol.report.advice import Finding, roughly

SAMPLES: Final = 30
"""The number of recent samples from which the pace is computed."""


@define
class Pace:
    """Measures the pace of repairs. Times are in microseconds. In each method, ``left`` holds the
    databases that are still to be repaired or moved, and ``existing`` holds all databases that
    exist. Both hold incarnations."""

    _samples: deque[tuple[int, int]] = Factory(lambda: deque[tuple[int, int]](maxlen=SAMPLES))
    """The recent samples. Each has its time, and the number of databases that had been repaired or
    moved by then."""
    _left: set[str] = Factory(set[str])

    @property
    def under_way(self) -> bool:
        """Whether any database still had to be repaired or moved at the last sample."""
        return bool(self._left)

    def note(self, now: int, left: set[str], existing: Container[str]) -> None:
        self._samples.append((now, self._done(left, existing)))
        self._left = left
        if not left:
            self._samples.clear()

    def _done(self, left: set[str], existing: Container[str]) -> int:
        """Return how many databases are done so far. A dropped database is no longer in ``left``,
        but does not count, because it was not repaired."""
        before = self._samples[-1][1] if self._samples else 0
        return before + sum(incarnation in existing for incarnation in self._left - left)

    def forecast(self, now: int, left: set[str], existing: Container[str]) -> list[Finding]:
        """Return a finding with the estimated time for the remaining repairs, or an empty list if
        none remain or none was finished recently. The wait before the first repair is left out of
        the rate."""
        since, before = min(
            self._samples, key=lambda sample: (sample[1], -sample[0]), default=(now, 0)
        )
        done = self._done(left, existing) - before
        took = now - since
        if not (done and left):
            return []
        summary = (
            f"Databases repaired or moved: {done} in the last {roughly(took)}, {len(left)} to go"
        )
        detail = f"At this pace that takes about {roughly(len(left) * took // done)}."
        return [Finding("info", "repair-progress", summary, detail, databases=len(left))]
