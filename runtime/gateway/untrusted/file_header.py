"""The header of an SQLite file."""

from __future__ import annotations

from typing import Final

MAGIC: Final = b"SQLite format 3\0"
HEADER: Final = 100
"""Its bytes."""


def plain(file: bytes) -> bytes:
    """The same database, marked as one without a write-ahead log, because the file comes without
    that log. The two bytes at 18 are 2 with such a log, and 1 without."""
    return file[:18] + b"\x01\x01" + file[20:]


def size(header: bytes) -> int:
    """The bytes of the whole file: the size of a page, of which 1 means 65536, times their
    number."""
    page = int.from_bytes(header[16:18])
    return (65536 if page == 1 else page) * int.from_bytes(header[28:32])
