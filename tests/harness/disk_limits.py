"""Counts how often a node reaches each limit that bounds its disk use, by looking at its files.

Disk use can only level off once every kind of file has reached its limit:

======================  ====================================================  ==================
What grows              What bounds it                                        In the soak
======================  ====================================================  ==================
an awake replica's WAL  a snapshot, after 8 MiB                               128 KiB
its Raft log            the same snapshot, which keeps 10,000 entries         32 entries
a hibernating one's     a rewrite, once in ``history.keep``                   5 minutes
history and the bucket  expiry, after up to twice ``history.keep``            10 minutes
the flight recorder     eight times ``recorder.segment_bytes``                4 MiB
======================  ====================================================  ==================

Three things are not counted. The WAL of the node's own store stops growing at SQLite's default of
1,000 pages. The tenants' rows have no limit, but take less than 100 KiB together. And the soak's
writes store no idempotency keys, which would stay for a day.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import boltdb
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.node.history.segment import parse_all
from runtime.node.recorder import DIRECTORY as RECORDINGS


class DiskLimits:
    """Follows a watermark for each limit, such as the index of the oldest entry of a log, which
    rises only when the limit is enforced.

    Args:
        data: The node's data directory.
        bucket: The directory that is the cluster's bucket.
        busy: The internal name of a database that is written all the time. It must not hibernate,
            because that takes a snapshot too.
    """

    def __init__(self, data: Path, bucket: Path, busy: str) -> None:
        (replica,) = data.joinpath(busy).iterdir()
        self._data = data
        self._bucket = bucket
        self._files = ReplicaFiles(busy, replica.name, replica)
        self._watermarks: dict[str, Callable[[], float | None]] = {
            "snapshot taken": lambda: snapshot_index(self._files),
            "Raft log truncated": self._oldest_entry,
            "hibernating log rewritten": self._last_rewrite,
            "history expired": self._oldest_on_disk,
            "bucket expired": self._oldest_in_bucket,
            "recording deleted": self._oldest_recording,
        }
        self._highest: dict[str, float] = {}
        self.reached = dict.fromkeys(self._watermarks, 0)
        """For each limit, the number of samples in which its watermark had risen."""

    def sample(self) -> None:
        """Read all watermarks. This blocks. One that cannot be read waits for the next sample."""
        for limit, read in self._watermarks.items():
            with suppress(OSError, boltdb.Unreadable):
                watermark = read()
                if watermark is not None and watermark > self._highest.setdefault(limit, watermark):
                    self._highest[limit] = watermark
                    self.reached[limit] += 1

    def _oldest_entry(self) -> int | None:
        return min((entry.index for entry in boltdb.backwards(self._files.raft_log)), default=None)

    def _last_rewrite(self) -> float:
        stamps = self._data.glob(f"*/*/{self._files.compacted.name}")
        return max((stamp.stat().st_mtime for stamp in stamps), default=0.0)

    def _oldest_on_disk(self) -> int | None:
        history = Directories(self._data).histories / self._files.incarnation
        return _oldest_write(path.name for path in history.iterdir())

    def _oldest_in_bucket(self) -> int | None:
        objects = self._bucket.glob(f"*/db/{self._files.incarnation}/*")
        return _oldest_write(path.name.partition("~")[0] for path in objects)

    def _oldest_recording(self) -> int | None:
        recordings = self._data.joinpath(RECORDINGS).glob("*.rec")
        return min((int(path.stem) for path in recordings), default=None)


def _oldest_write(names: Iterable[str]) -> int | None:
    """Return the Raft index at which the writes of these segments begin. A merge keeps it."""
    segments = parse_all(names)
    return min((segment.after for segment in segments if segment.kind == "writes"), default=None)
