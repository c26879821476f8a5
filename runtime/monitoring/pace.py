"""Says when repairs will be done, by how fast they went a moment ago (R44, R68)."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

from attrs import Factory, define

from protocol.advice import roughly

LOOKS: Final = 30
"""So many looks are remembered."""


@define
class Pace:
    """Times are microseconds. ``whole`` says of each database whether nothing is left to repair or
    to move."""

    _looks: deque[tuple[int, int]] = Factory(lambda: deque[tuple[int, int]](maxlen=LOOKS))
    """When, and how many were done by then."""
    _left: set[str] = Factory(set[str])

    @property
    def under_way(self) -> bool:
        """Whether something was left at the last look. Otherwise there is no forecast."""
        return bool(self._left)

    def note(self, now: int, whole: Mapping[str, bool]) -> None:
        self._looks.append((now, self._done(whole)))
        self._left = {one for one, done in whole.items() if not done}
        if not self._left:
            self._looks.clear()

    def _done(self, whole: Mapping[str, bool]) -> int:
        """One that was dropped is not left, but was not repaired either."""
        before = self._looks[-1][1] if self._looks else 0
        return before + sum(whole.get(one, False) for one in self._left)

    def forecast(self, now: int, whole: Mapping[str, bool]) -> list[str]:
        """One sentence, or none while nothing gets done. The wait before the first repair does not
        count for the pace."""
        since, before = min(self._looks, key=lambda one: (one[1], -one[0]), default=(now, 0))
        done, took = self._done(whole) - before, now - since
        left = len(whole) - sum(whole.values())
        if not (done and left):
            return []
        past = f"databases are repaired or moved: {done} in the last {roughly(took)}"
        then = f"at this pace that takes about {roughly(left * took // done)}"
        return [f"{past}, {left} to go; {then}"]
