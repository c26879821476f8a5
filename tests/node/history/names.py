"""Names of segments of the history ``h``, for tests that plan without files."""

from __future__ import annotations

from protocol.wire.records import EMPTY, LogEnd, Origin, Position
from runtime.node.history.segment import Segment


def writes(after: int, through: int, time: int = 1, generation: int = 1) -> Segment:
    return Segment("h", generation, after, through, "writes", time)


def checkpoint(index: int, own: int, parent: int = 0, time: int = 1) -> Segment:
    ids = {"id": f"{own:032x}", "parent": f"{parent:032x}" if parent else ""}
    return Segment("h", 1, index, index, "checkpoint", time, **ids)


def link(
    number: int, index: int, origin: Origin = EMPTY, end: LogEnd | None = None, time: int = 1
) -> Segment:
    return Segment("h", number, index, index, "link", time, origin=origin, end=end)


def at(index: int, generation: int = 1, term: int = 0) -> Origin:
    return Origin("h", Position(generation, index), term)
