"""Parses and formats durations such as ``1h30m``, and sizes such as ``64KiB``.

Commands, settings and requests all write them in this way. A unit is required, because a bare
number would be ambiguous (R13).
"""

from __future__ import annotations

import re
from typing import Final

_UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_MAX_DURATION_CHARACTERS: Final = 128
_DURATION: Final = re.compile(r"(?:\d+(?:\.\d+)?(?:ms|s|m|h|d))+", re.ASCII)
_DURATION_PART: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)", re.ASCII)
_SIZES: Final = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_SIZE: Final = re.compile(r"(\d+) ?(B|KiB|MiB|GiB)")


def seconds(text: str) -> float | None:
    """Return the duration in seconds, or None if ``text`` is not a duration."""
    if len(text) > _MAX_DURATION_CHARACTERS or not _DURATION.fullmatch(text):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in _DURATION_PART.findall(text))


def format_duration(seconds: float) -> str:
    """Format seconds as whole days, hours or minutes if possible, and otherwise as seconds or
    milliseconds with up to three decimals: 7200 is ``2h``, and 0.25 is ``250ms``. As exceptions, 60
    is ``60s``, and 0 has no unit."""
    if seconds == 0:
        return "0"
    for unit, size in (("d", 86400), ("h", 3600), ("m", 60)):
        # One minute is written as 60s, as in the guide.
        if seconds % size == 0 and seconds >= size + (unit == "m"):
            return f"{int(seconds // size)}{unit}"
    number, unit = (seconds, "s") if seconds >= 1 else (seconds * 1000, "ms")
    return f"{number:.3f}".rstrip("0").rstrip(".") + unit


def size(text: str) -> int | None:
    """Return the size in bytes, or None if ``text`` is not a size."""
    match = _SIZE.fullmatch(text)
    return None if match is None else int(match[1]) * _SIZES[match[2]]


def format_size(number: int) -> str:
    """Format bytes in the shortest exact form: 1048576 is ``1MiB``."""
    unit = next(
        unit
        for unit in ("GiB", "MiB", "KiB", "B")
        if number % _SIZES[unit] == 0 and (number or unit == "B")
    )
    return f"{number // _SIZES[unit]}{unit}"
