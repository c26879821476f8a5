"""Notices what other processes do to files and directories (inotify(7)).

All watches share one instance, because a user may have only 128 instances by default. The kernel
queues the events until somebody calls :func:`dispatch`."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

CLOSE_WRITE: Final = 0x8
"""The event that a process has closed a file which it had opened for writing."""
_OVERFLOW: Final = 0x4000
"""The event that the kernel's queue has overflowed, so that events of any watch may have been
lost."""
_UNMOUNT: Final = 0x2000
_MOVE_SELF: Final = 0x800
_DELETE_SELF: Final = 0x400
GONE: Final = _MOVE_SELF | _DELETE_SELF | _UNMOUNT | _OVERFLOW
"""The mask of the events after which a watched directory may no longer be at its path."""
_MODIFY: Final = 0x2
_ATTRIB: Final = 0x4
_OPEN: Final = 0x20
_MOVE: Final = 0xC0
_CREATE: Final = 0x100
_DELETE: Final = 0x200
TOUCHED: Final = GONE | _MODIFY | _ATTRIB | _OPEN | _MOVE | _CREATE | _DELETE
"""The mask of the events in :data:`GONE`, and of those for an entry of the watched directory that
was opened, changed, moved, created or deleted."""

_EVENT: Final = struct.Struct("=iI4xI")
"""The header of an inotify event: its watch descriptor, its mask, and the length of the name that
follows."""
_READ_BYTES: Final = 1 << 14
_libc: Final = ctypes.CDLL(None, use_errno=True)
_watches: Final[dict[int, list[Watch]]] = {}
"""The open watches by their descriptor. All watches of one inode have the same descriptor."""


@cache
def _instance() -> int:
    return _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)


class Watch:
    """Has :func:`dispatch` call ``on_event`` after any of ``events``, until the watch is closed.

    All watches of one path must name the same events. Raises OSError if the path does not exist, or
    if the kernel's limits allow no further watch."""

    def __init__(self, path: Path, events: int, on_event: Callable[[], None]) -> None:
        self.events: Final = events
        self.on_event: Final = on_event
        self._descriptor: int = _libc.inotify_add_watch(_instance(), bytes(path), events)
        if self._descriptor < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), str(path))
        _watches.setdefault(self._descriptor, []).append(self)

    def close(self) -> None:
        _watches[self._descriptor].remove(self)
        if not _watches[self._descriptor]:
            del _watches[self._descriptor]
            _libc.inotify_rm_watch(_instance(), self._descriptor)


def dispatch() -> None:
    """Call the callback of each watch for which the kernel has queued an event. If there are no
    events, this takes one system call."""
    for descriptor, mask in _queued():
        for affected in [*_watches] if mask & _OVERFLOW else [descriptor]:
            # A callback may close watches.
            for watch in [*_watches.get(affected, ())]:
                if mask & watch.events:
                    watch.on_event()


def _queued() -> Iterator[tuple[int, int]]:
    """Yield the watch descriptor and the mask of each queued event."""
    with suppress(OSError):  # A read fails once there are no more events.
        while events := os.read(_instance(), _READ_BYTES):
            offset = 0
            while offset < len(events):
                descriptor, mask, name_bytes = _EVENT.unpack_from(events, offset)
                offset += _EVENT.size + name_bytes
                yield descriptor, mask
