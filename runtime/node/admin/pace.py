"""Says when repairs will be done, by how fast they went a moment ago (R44, R68)."""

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
    databases that are still to be repaired or moved, and ``living`` holds all databases."""

    _samples: deque[tuple[int, int]] = Factory(lambda: deque[tuple[int, int]](maxlen=SAMPLES))
    """Pairs of a time and the number of databases that were done by then."""
    _left: set[str] = Factory(set[str])

    @property
    def under_way(self) -> bool:
        """Whether something was left at the last sample. Otherwise there is no forecast."""
        return bool(self._left)

    def note(self, now: int, left: set[str], living: Container[str]) -> None:
        self._samples.append((now, self._done(left, living)))
        self._left = left
        if not left:
            self._samples.clear()

    def _done(self, left: set[str], living: Container[str]) -> int:
        """Return how many databases are done so far. A dropped database is no longer in ``left``,
        but does not count, because it was not repaired."""
        before = self._samples[-1][1] if self._samples else 0
        return before + sum(incarnation in living for incarnation in self._left - left)

    def forecast(self, now: int, left: set[str], living: Container[str]) -> list[Finding]:
        """Return one finding with the expected time, or none while there is no progress. The wait
        before the first repair does not count for the pace."""
        since, before = min(
            self._samples, key=lambda sample: (sample[1], -sample[0]), default=(now, 0)
        )
        done = self._done(left, living) - before
        took = now - since
        if not (done and left):
            return []
        past = f"Databases repaired or moved: {done} in the last {roughly(took)}, {len(left)} to go"
        then = f"At this pace that takes about {roughly(len(left) * took // done)}."
        return [Finding("info", "repair-progress", past, then, databases=len(left))]
