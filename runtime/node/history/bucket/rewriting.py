"""Rewrites objects in the bucket: it merges segments and adds checkpoints, so that fewer objects
restore the same positions (H8, H9), and it encrypts objects again with a new key.

The new objects are made from the bucket's own, and not from a member's files: members cut their
segments at other indexes, and have none of an evicted database. A new object is read back before
anything is deleted, because the bucket may have the only copy.

All calls block, and raise :class:`runtime.node.history.errors.HistoryError` and OSError.
``scratch`` is a directory for temporary files, and ``spare`` the bytes that may be written there.

A database's *history* is its archived Raft log, in immutable files called *segments*. A *position*
is a point in that log. A *checkpoint* is a segment with the database's pages at one position.
"""

from __future__ import annotations

import tempfile
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from protocol.wire.records import Origin, Position
from runtime.node.history.bucket.encryption import BLOCK
from runtime.node.history.bucket.objects import Objects, Stored
from runtime.node.history.bucket.prefix import Listing, Prefix
from runtime.node.history.compaction import Merge
from runtime.node.history.directory import History
from runtime.node.history.errors import HistoryError
from runtime.node.history.segment import Segment
from runtime.node.history.timeline import Timeline

SCRATCH: Final = "rewriting"
_SHORT: Final = "this node has too little free disk space to rewrite objects of the bucket"


def merge(
    prefix: Prefix, history: str, listing: Listing, planned: Merge, scratch: Path, spare: int
) -> None:
    """Download the segments of a planned merge, upload the merged segment, and delete the objects
    that it replaces. ``listing`` is the listing of the bucket from which the merge was planned."""
    with _downloaded(prefix, history, listing, planned.sources, scratch, spare) as copy:
        merged = copy.join(planned.sources)
        if merged not in planned.sources:
            prefix.put(history, merged, copy.file(merged), read_back=True)
    prefix.delete(listing, planned.replaced)


def rebase(
    prefix: Prefix, history: str, position: Position, cutoff: int, scratch: Path, spare: int
) -> None:
    """Build a checkpoint of ``position`` from the bucket's segments, and upload it, so that
    segments from before ``cutoff`` (Unix nanoseconds) can expire. See :meth:`History.compact`."""
    listing = prefix.listing(history)
    origin = Origin(history, position)
    needed = Timeline(history, listing).plan(origin).segments
    with _downloaded(prefix, history, listing, needed, scratch, spare) as copy:
        if copy.usage() + 2 * copy.size(origin) > spare:
            raise HistoryError(_SHORT)
        if (checkpoint := copy.compact(position, cutoff, lambda: None)) is not None:
            prefix.put(history, checkpoint, copy.file(checkpoint), read_back=True)


def reencrypt(objects: Objects, stored: Stored, scratch: Path, spare: int) -> None:
    """Replace an object by a copy that is encrypted with the present key."""
    if stored.size > spare:
        raise HistoryError(_SHORT)
    scratch.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=scratch) as file:
        file.writelines(objects.get(stored))
        file.seek(0)
        stem = stored.name.rpartition("~")[0]
        objects.put(stem, iter(partial(file.read, BLOCK), b""), read_back=True)
    objects.delete([stored.name])


@contextmanager
def _downloaded(
    prefix: Prefix,
    history: str,
    listing: Listing,
    wanted: Sequence[Segment],
    scratch: Path,
    spare: int,
) -> Generator[History]:
    if 2 * sum(listing[segment][0].size for segment in wanted) > spare:
        raise HistoryError(_SHORT)
    scratch.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        copy = History(Path(directory, history))
        copy.create()
        for segment in wanted:
            prefix.get(listing[segment], copy.file(segment))
        yield copy
