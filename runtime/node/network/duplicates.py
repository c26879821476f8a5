"""Detects duplicate broadcasts of any age, with a sliding window per author.

libp2p forgets a broadcast after two minutes. In an overloaded cluster a duplicate can be in flight
for longer, so old broadcasts would circulate for ever and sustain the overload.

The upper half of a sequence number is a random *series*, drawn at each start of the network. The
lower half counts. Anything older than the window of its series is rejected."""

from __future__ import annotations

import secrets
from typing import Final

from cachetools import FIFOCache

from runtime.node.network import bounds

_COUNT_BITS: Final = 32
_ALL: Final = (1 << bounds.REORDERED) - 1


def new_series() -> int:
    """Begin a random series, and return the sequence number that precedes its first broadcast. The
    number does not depend on a clock."""
    return secrets.randbits(31) << _COUNT_BITS


class SeenBroadcasts:
    """Remembers which broadcasts were received. For each author and series of sequence numbers, it
    keeps the highest number, and a bitmap of which numbers just below it were seen."""

    def __init__(self) -> None:
        self._authors = FIFOCache[bytes, FIFOCache[int, tuple[int, int]]](bounds.PEERS)

    def has(self, author: bytes, number: int) -> bool:
        """Return whether this broadcast was seen already, or is too old for the window to tell."""
        series = self._authors.get(author)
        highest, bits = (series or {}).get(number >> _COUNT_BITS, (-1, 0))
        behind = highest - number
        return behind >= bounds.REORDERED or (behind >= 0 and bits >> behind & 1 == 1)

    def add(self, author: bytes, number: int) -> None:
        """Record a broadcast as seen. Call this only after its signature has been checked, or a
        forger could suppress the author's real broadcasts."""
        series = self._authors.get(author) or FIFOCache[int, tuple[int, int]](bounds.SERIES)
        highest, bits = series.get(number >> _COUNT_BITS, (number, 0))
        if number > highest:
            highest, bits = number, bits << min(number - highest, bounds.REORDERED)
        bit = 1 << min(highest - number, bounds.REORDERED)
        series[number >> _COUNT_BITS] = highest, (bits | bit) & _ALL
        self._authors[author] = series
