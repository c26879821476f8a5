"""Random number streams, one for each subsystem, all derived from one seed.

A draw in one subsystem never shifts another. So changing a fault or a client leaves the rest of a
run as it was, which makes shrinking possible.
"""

from __future__ import annotations

import random


class Streams:
    """Named streams. They are seeded with strings, which gives the same numbers on every CPython
    since 3.9, whatever PYTHONHASHSEED is. Renaming a stream changes every run."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._streams: dict[str, random.Random] = {}

    def __getitem__(self, name: str) -> random.Random:
        stream = self._streams.get(name)
        if stream is None:
            stream = self._streams[name] = random.Random(f"torpor/{self.seed}/{name}")
        return stream


def between(stream: random.Random, bounds: tuple[int, int]) -> int:
    """A random integer within ``bounds``, inclusive. Ten times faster than ``randint``."""
    low, high = bounds
    return low + int(stream.random() * (high - low + 1))
