"""Checks that the file of a hibernating database is unchanged since its clean stop (P34).

A reader of a file that is being written sees torn pages without any error. So the file is checked
before the first read and after the last.
"""

from __future__ import annotations

import os

from attrs import astuple, frozen


@frozen
class FileStat:
    """The attributes of a file that change when it is written, and stay the same when it is
    read."""

    inode: int
    size: int
    modified: int
    changed: int

    @classmethod
    def of(cls, path: str) -> FileStat:
        stat = os.stat(path)  # noqa: PTH116 (this is on the path of every read)
        return cls(stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns)


def is_sealed(path: str, stat: tuple[int, ...]) -> bool:
    """Return whether the database at ``path`` still has this ``stat`` (the fields of
    :class:`FileStat`), and its write-ahead log is empty or missing. ``stat`` may omit the last
    field, the ctime, which changes when another hard link to the file is deleted."""
    try:
        current = astuple(FileStat.of(path))
        same = tuple(stat) in (current, current[:3])
    except OSError:
        return False
    try:
        return same and not FileStat.of(f"{path}-wal").size
    except FileNotFoundError:
        return same
