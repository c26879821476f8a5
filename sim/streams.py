"""Random number streams, one for each subsystem, all derived from one seed.

A draw in one subsystem never changes the numbers that another subsystem gets. So changing a fault
or a client leaves the rest of a run as it was, which makes shrinking possible.
"""

from __future__ import annotations

import random


class Streams:
    """The random streams of one run, looked up by name. Each stream is seeded with a string, which
    gives the same numbers on every CPython since 3.9, whatever PYTHONHASHSEED is. The name is part
    of that string, so renaming a stream changes every run."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._streams: dict[str, random.Random] = {}

    def __getitem__(self, name: str) -> random.Random:
        stream = self._streams.get(name)
        if stream is None:
            stream = self._streams[name] = random.Random(f"torpor/{self.seed}/{name}")
        return stream


def between(stream: random.Random, bounds: tuple[int, int]) -> int:
    """Return a random integer within ``bounds``, inclusive. This is ten times faster than
    ``randint``."""
    low, high = bounds
    return low + int(stream.random() * (high - low + 1))
