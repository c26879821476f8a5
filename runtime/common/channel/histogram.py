"""A latency histogram with fixed buckets, so that counts of several workers can be added (R62)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

BOUNDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 0.75, 1, 2, 4, 8, 30)
"""The upper bounds of the buckets, in seconds. They range from a fast read to the default timeout
of a query."""


@define
class Histogram:
    counts: list[int] = Factory(lambda: [0] * (len(BOUNDS) + 1))
    """Observations per bucket, not cumulative. The last bucket has no upper bound."""
    seconds: float = 0.0
    """The sum of all observations."""

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds

    def add(self, counts: Sequence[int], seconds: float) -> None:
        """Add the bucket ``counts`` and the total ``seconds`` of another histogram to this one."""
        self.counts = [ours + theirs for ours, theirs in zip(self.counts, counts, strict=True)]
        self.seconds += seconds
