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


def page_size(header: bytes) -> int:
    """In bytes. Two bytes cannot say 65536, so 1 stands for it."""
    page = int.from_bytes(header[16:18])
    return page if page > 1 else 65536
