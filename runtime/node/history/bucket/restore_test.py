"""Restores a database from the bucket alone, to see that it can be done.

The newest position is materialized. The newest checkpoint is also built from what precedes it, by
applying the writes, and both must have the same rows. So pages and writes check each other.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from protocol.wire.records import Origin, Position
from runtime.node.history.bucket.objects import Missing, Unavailable
from runtime.node.history.bucket.prefix import Listing, Prefix
from runtime.node.history.directory import History
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.timeline import Timeline
from runtime.node.rqlited import contents

SCRATCH: Final = "restore-test"
_ROOM: Final = 40
"""A test needs up to this many bytes of disk for each compressed byte in the bucket."""


class Inconclusive(Exception):
    """The bucket is down, or the disk is short. That says nothing about the backup."""


def run(prefix: Prefix, history: str, least: Position, scratch: Path, spare: int) -> Position:
    """Test a history, and return its newest position. It blocks.

    Args:
        least: A position that was uploaded.
        scratch: A directory that does not exist, and is deleted afterwards.
        spare: Bytes that may be written there.

    Raises:
        HistoryError: It cannot be restored.
        Inconclusive: The test could not be made.
    """
    try:
        found = prefix.listing(history)
        whole = Timeline(history, found)
        if (head := whole.head()) is None or head < least:
            whole.plan(Origin(history, least))
            raise Gap(f"history ends before {least}")

        def rows(timeline: Timeline, position: Position) -> bytes:
            return _rows(prefix, found, timeline, Origin(history, position), scratch, spare)

        restored = {head: rows(whole, head)}
        for checkpoint in whole.checkpoints()[-1:]:
            at = checkpoint.position
            before = [
                segment
                for segment in found
                if segment.kind != "checkpoint" or segment.position != at
            ]
            if not (earlier := Timeline(history, before)).holds(Origin(history, at)):
                continue
            if rows(earlier, at) != (restored.get(at) or rows(whole, at)):
                raise HistoryError(f"its checkpoint and its writes give other rows at {at}")
    except contents.Unreadable as error:
        raise HistoryError(str(error)) from None
    except (Unavailable, Missing, OSError) as error:
        # An object can be missing because another member has just pruned it.
        raise Inconclusive(str(error)) from None
    return head


def _rows(
    prefix: Prefix, found: Listing, timeline: Timeline, origin: Origin, scratch: Path, spare: int
) -> bytes:
    needed = timeline.plan(origin).segments
    room = _ROOM * sum(found[segment][0].size for segment in needed)
    if room > spare:
        raise Inconclusive(f"the disk is short of the {(room >> 20) + 1} MiB that it may need")
    history = History(scratch / origin.history)
    try:
        history.create()
        for segment in needed:
            prefix.get(found[segment], history.file(segment))
        history.materialize(origin, file := scratch / "restored.sqlite")
        return contents.digest_of_file(file)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
