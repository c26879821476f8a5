"""Notices that some process has closed a file which it had opened for writing (inotify(7)).

All watches share one instance, because a user may have only 128 instances by default."""

from __future__ import annotations

import ctypes
import os
import struct
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

_CLOSE_WRITE: Final = 8
_EVENT: Final = struct.Struct("=iI8x")
"""The watch and the mask of an event. An event of a file that is watched itself has no name."""
_libc: Final = ctypes.CDLL(None)
_closed: Final[dict[int, bool]] = {}
"""For each watch, whether it has had an event that nobody has taken yet."""


@cache
def _instance() -> int:
    return _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)


class CloseWatch:
    """Watches one file. If the kernel's limits allow no further watch, it notices nothing."""

    def __init__(self, path: Path) -> None:
        self._watch: int = _libc.inotify_add_watch(_instance(), bytes(path), _CLOSE_WRITE)
        _closed[self._watch] = False

    def take(self) -> bool:
        """Return whether the file was closed since the last call."""
        with suppress(OSError):  # A read fails once there are no more events.
            while events := os.read(_instance(), 256 * _EVENT.size):
                for watch, mask in _EVENT.iter_unpack(events):
                    if mask & _CLOSE_WRITE and watch in _closed:
                        _closed[watch] = True
        was_closed = _closed.get(self._watch, False)
        _closed[self._watch] = False
        return was_closed

    def close(self) -> None:
        _libc.inotify_rm_watch(_instance(), self._watch)
        _closed.pop(self._watch, None)
