"""Inspects a replica's Raft log on disk, because rqlited reports nothing without a quorum."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages.boltdb import Unreadable, backwards
from runtime.common.pages.snapshot_files import snapshot_end

KEPT: Final = 10_000
"""Entries that a snapshot keeps for members that were away for a moment. A member that lacks older
ones gets the whole database."""
LARGE_LOG: Final = 64 << 20
"""The most bytes that the kept entries may take. Each entry has whole statements, so without this
limit a small database could take ten gigabytes."""
BATCH: Final = 64
LARGE_BATCH: Final = 8 << 20
"""A leader sends ``BATCH`` entries at once, whatever their size, and begins again if that takes
more than ten seconds. The timeout of a snapshot grows with its size instead. So the log keeps no
batch of more bytes than this."""


def end_of(files: ReplicaFiles) -> tuple[int, int]:
    """Return term and index of the last entry, or (0, 0) without data. Of two replicas, the one
    with the larger pair has every entry that the other knows to be committed (Raft, 5.4.1)."""
    try:
        last = [(entry.term, entry.index) for entry in islice(backwards(files.raft_log), 1)]
    except (OSError, Unreadable):
        last = []
    return max([*last, snapshot_end(files)])


def is_blank(files: ReplicaFiles) -> bool:
    """Whether this replica surely has no entry, and so knows no group. rqlited makes the file of
    its log at its first start, before it has joined one. A damaged log is not blank. Raises
    OSError."""
    try:
        return next(backwards(files.raft_log), None) is None and snapshot_end(files) == (0, 0)
    except Unreadable:
        return False


def entries_to_keep(files: ReplicaFiles) -> int:
    """How many of its last entries the next snapshot should keep. This may read the whole log."""
    kept = 0
    total = 0
    batch = deque[int](maxlen=BATCH)
    try:
        for entry in islice(backwards(files.raft_log), KEPT):
            batch.append(len(entry.data))
            total += len(entry.data)
            if total > LARGE_LOG or sum(batch) > LARGE_BATCH:
                return max(1, kept)  # Never return 0, which rqlited takes to mean its default.
            kept += 1
    except (OSError, Unreadable):
        return max(kept, BATCH)
    return KEPT
