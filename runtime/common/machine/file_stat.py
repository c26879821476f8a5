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
        found = os.stat(path)  # noqa: PTH116 (this is on the path of every read)
        return cls(found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)


def is_sealed(path: str, stat: tuple[int, ...]) -> bool:
    """Whether the database at ``path`` has this ``stat``, and an empty write-ahead log. A stat of
    three numbers omits ``changed``, for a file whose other hard link is about to be deleted."""
    try:
        found = astuple(FileStat.of(path))
        same = tuple(stat) in (found, found[:3])
    except OSError:
        return False
    try:
        return same and not FileStat.of(f"{path}-wal").size
    except FileNotFoundError:
        return same
