"""Restores a database from the bucket alone into a temporary file, to check that the backup works.

The newest position is materialized. The newest checkpoint is also built from what precedes it, by
applying the writes, and both must have the same rows. So pages and writes check each other.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from protocol.wire.records import Origin, Position
from runtime.common.machine.reserve import DiskReserve, Reservation
from runtime.node.history.bucket.objects import Missing
from runtime.node.history.bucket.prefix import Listing, Prefix
from runtime.node.history.bucket.s3 import Unavailable
from runtime.node.history.directory import History
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.timeline import Timeline
from runtime.node.rqlited import contents

SCRATCH: Final = "restore-test"


class Inconclusive(Exception):
    """A restore test could not be completed, for example because the bucket is down or the disk is
    too full. That says nothing about whether the backup is intact."""


def run(
    prefix: Prefix, history: str, least: Position, scratch: Path, reserve: DiskReserve
) -> Position:
    """Check that a database can be restored from the bucket, and return the newest position that
    the bucket has of it. This blocks.

    Args:
        least: A position that was uploaded. The test fails if the bucket ends before it.
        scratch: A directory that does not exist, and is deleted afterwards.
        reserve: That of the disk which has ``scratch``.

    Raises:
        HistoryError: The database cannot be restored.
        Inconclusive: The test could not be made.
    """
    try:
        listing = prefix.listing(history)
        whole = Timeline(history, listing)
        if (head := whole.head()) is None or head < least:
            whole.plan(Origin(history, least))
            raise Gap(f"history ends before {least}")

        def rows(timeline: Timeline, position: Position) -> bytes:
            with Reservation(reserve, "background") as room:
                return _rows(prefix, listing, timeline, Origin(history, position), scratch, room)

        restored = {head: rows(whole, head)}
        for checkpoint in whole.checkpoints()[-1:]:
            at = checkpoint.position
            before = [
                segment
                for segment in listing
                if segment.kind != "checkpoint" or segment.position != at
            ]
            if not (earlier := Timeline(history, before)).holds(Origin(history, at)):
                continue
            if rows(earlier, at) != (restored.get(at) or rows(whole, at)):
                raise HistoryError(f"its checkpoint at {at} differs from a replay of its writes")
    except contents.Unreadable as error:
        raise HistoryError(str(error)) from None
    except (Unavailable, Missing, OSError) as error:
        # An object can be missing because another member has just pruned it.
        raise Inconclusive(str(error)) from None
    return head


def _rows(
    prefix: Prefix,
    listing: Listing,
    timeline: Timeline,
    origin: Origin,
    scratch: Path,
    room: Reservation,
) -> bytes:
    """Restore the database at ``origin`` from the bucket into ``scratch``, and return a digest of
    its contents."""
    needed = timeline.plan(origin).segments
    room.claim(sum(listing[segment][0].size for segment in needed))
    history = History(scratch / origin.history)
    try:
        history.create()
        prefix.get_all(listing, needed, history.path)
        history.materialize(origin, file := scratch / "restored.sqlite", room)
        return contents.digest_of_file(file)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
