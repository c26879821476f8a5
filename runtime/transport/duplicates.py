"""Tells whether a broadcast has been here before, however long ago that was (F351).

libp2p forgets a broadcast after two minutes. In an overloaded cluster a copy can be under way for
longer. Each node then takes it for a new one, and passes it on again. So old broadcasts go round
for ever, and keep the cluster overloaded.

An author numbers its broadcasts. The upper half of a number is drawn when its network starts, and
names this series. The lower half counts. So it is enough to remember the last ones of each series:
whatever is older than those is refused."""

from __future__ import annotations

import secrets
from collections import OrderedDict
from typing import Final

from runtime.transport import bounds

_COUNT_BITS: Final = 32
_ALL: Final = (1 << bounds.REORDERED) - 1


def new_series() -> int:
    """The number before the first one of a series. It does not depend on a clock."""
    return secrets.randbits(31) << _COUNT_BITS


class SeenBroadcasts:
    """Of each series the highest number, and one bit for it and for each of those just below."""

    def __init__(self) -> None:
        self._authors: OrderedDict[bytes, OrderedDict[int, tuple[int, int]]] = OrderedDict()

    def has(self, author: bytes, number: int) -> bool:
        series = self._authors.get(author)
        highest, bits = (series or {}).get(number >> _COUNT_BITS, (-1, 0))
        behind = highest - number
        return behind >= bounds.REORDERED or (behind >= 0 and bits >> behind & 1 == 1)

    def add(self, author: bytes, number: int) -> None:
        """Only for a broadcast whose signature is checked, or a forger could silence its author."""
        series = self._authors.pop(author, None) or OrderedDict[int, tuple[int, int]]()
        highest, bits = series.pop(number >> _COUNT_BITS, (number, 0))
        if number > highest:
            highest, bits = number, bits << min(number - highest, bounds.REORDERED)
        bit = 1 << min(highest - number, bounds.REORDERED)
        series[number >> _COUNT_BITS] = highest, (bits | bit) & _ALL
        self._authors[author] = series
        if len(series) > bounds.SERIES:
            series.popitem(last=False)
        if len(self._authors) > bounds.PEERS:
            self._authors.popitem(last=False)
