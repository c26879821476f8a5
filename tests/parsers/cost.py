"""The bound on what a parser may cost, and how a short sample becomes a long input.

A quadratic parser shows only on a long input, which neither Hypothesis nor a fuzzer would find by
itself. So a sample marks pieces with ``«`` and ``»``, and all of these are repeated equally often.
Two pieces give deep nesting, or many references to one long value.
"""

from __future__ import annotations

import gc
import re
import time
import tracemalloc
from collections.abc import Callable
from contextlib import suppress

from attrs import field, frozen

OPEN, CLOSE = "«".encode(), "»".encode()
_PIECE = re.compile(rb"%b(.{0,200}?)%b" % (OPEN, CLOSE), re.DOTALL)

SECONDS, SECONDS_PER_BYTE = 0.2, 20e-6
"""The bound on a parser's CPU time. The costliest linear inputs take about a tenth of it."""
MEMORY, MEMORY_PER_BYTE = 1 << 20, 200


@frozen
class Parser:
    """Everything that reads the input of one surface.

    Attributes:
        entries: By the name with which a sample begins, a function of the bytes after its space.
        seeds: Valid samples, and the hostile ones that are known.
        errors: What the functions may raise.
        expands_to: For those that decompress, the bytes that they may take for any input.
    """

    name: str
    entries: dict[str, Callable[[bytes], object]]
    seeds: list[bytes]
    errors: tuple[type[Exception], ...]
    expands_to: dict[str, int] = field(factory=dict)


def expanded(sample: bytes, size: int) -> bytes:
    """The sample with its marked pieces repeated, until they have about ``size`` bytes."""
    times = size // max(1, sum(map(len, _PIECE.findall(sample))))
    return _PIECE.sub(lambda piece: piece[1] * times, sample)


def check(parser: Parser, sample: bytes, size: int, slowdown: float = 1.0) -> None:
    """Fail if the expanded sample costs more than the bound, or raises an unexpected error.
    ``slowdown``: how many times slower than usual the code runs."""
    first_word, _, data = expanded(sample, size).partition(b" ")
    if (entry := parser.entries.get(name := first_word.decode("latin-1"))) is None:
        return

    def run() -> None:
        with suppress(*parser.errors):
            entry(data)

    gc.disable()  # a collection would visit all objects of the test process
    try:
        began = time.thread_time()
        run()
        seconds = time.thread_time() - began
        tracemalloc.start()
        run()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    allowed = slowdown * (SECONDS + SECONDS_PER_BYTE * len(data))
    assert seconds <= allowed, f"{len(data)} bytes took {seconds:.2f} CPU-s"
    allowed = MEMORY + MEMORY_PER_BYTE * len(data) + parser.expands_to.get(name, 0)
    assert peak <= allowed, f"{len(data)} bytes took {peak} bytes of memory"
