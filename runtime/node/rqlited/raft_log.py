"""Inspects a replica's Raft log on disk, because rqlited reports nothing without a quorum."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages.boltdb import Unreadable, backwards
from runtime.common.pages.snapshot_files import snapshot_end

KEPT: Final = 10_000
"""The most entries that stay in the Raft log after a snapshot, so that a member that was away
briefly can catch up from them. A member that lacks older entries is sent the whole database."""
LARGE_LOG: Final = 64 << 20
"""The most bytes that the entries which stay in the log after a snapshot may take together. One
entry can be very large, so without this limit a small database could take ten gigabytes."""
BATCH: Final = 64
LARGE_BATCH: Final = 8 << 20
"""The most bytes that any ``BATCH`` consecutive entries may take among those that stay in the log
after a snapshot.

A leader sends ``BATCH`` entries at once, whatever their size, and begins again if that takes more
than ten seconds. A member is better sent the snapshot then, whose timeout grows with its size."""


def end_of(files: ReplicaFiles) -> tuple[int, int]:
    """Return term and index of the last entry, or (0, 0) without data. Of two replicas, the one
    with the larger pair has every entry that the other knows to be committed (Raft, 5.4.1)."""
    try:
        last = [(entry.term, entry.index) for entry in islice(backwards(files.raft_log), 1)]
    except OSError, Unreadable:
        last = []
    return max([*last, snapshot_end(files)])


def is_blank(files: ReplicaFiles) -> bool:
    """Return True if the replica certainly has neither a log entry nor a snapshot, and so knows no
    Raft group. The log's file may still exist, because rqlited creates it before it joins a group.
    A damaged log does not count as blank. Raises OSError."""
    try:
        return next(backwards(files.raft_log), None) is None and snapshot_end(files) == (0, 0)
    except Unreadable:
        return False


def entries_to_keep(files: ReplicaFiles) -> int:
    """Return how many of the last entries should stay in the Raft log after the next snapshot,
    within the limits on their number and size. This may read the whole log."""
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
    except OSError, Unreadable:
        return max(kept, BATCH)
    return KEPT
