"""Says when repairs will be done, by how fast they went a moment ago (R44, R68)."""

from __future__ import annotations

from collections import deque
from typing import Final

from attrs import Factory, define

from protocol.advice import roughly

LOOKS: Final = 30
"""So many looks are remembered."""


@define
class Pace:
    """How many databases were left to repair or to move, at each look. Times are microseconds."""

    _looks: deque[tuple[int, int]] = Factory(lambda: deque[tuple[int, int]](maxlen=LOOKS))

    def note(self, now: int, left: int) -> None:
        self._looks.append((left, now))

    def forecast(self, now: int, left: int) -> list[str]:
        """One sentence, or none while nothing gets done. The pace counts from the last look that
        found the most, so the wait before the first repair does not slow it."""
        most, since = max(self._looks, default=(0, now))
        if not 0 < left < most:
            return []
        done, took = most - left, now - since
        past = f"databases are repaired or moved: {done} in the last {roughly(took)}"
        return [
            f"{past}, {left} to go; at this pace that takes about {roughly(left * took // done)}"
        ]
