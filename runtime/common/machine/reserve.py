"""Keeps disk space free, so that no write of rqlited or of the node meets a full disk (P37).

Below the reserve, this node leaves writes to healthy members. Those still reach its replicas, so
below half of the reserve the replicas are killed. They catch up when there is space again.

A database without a healthy majority *needs the reserve*
(:func:`protocol.cluster.health.needs_reserve`). It accepts no write but the deletes that end the
shortage, so its replicas may use most of the reserve, for those and for reads:

    below 1/2 of the reserve     deletes that take pages are rejected
    below 1/8                    all deletes are rejected
    below 1/16                   no replica starts, and sealed ones are still read
    below 1/32                   the replicas are killed

A file that is built from history can be larger than the whole reserve, so its space is claimed in
advance, by a :class:`Reservation`.
"""

from __future__ import annotations

import errno
import math
import os
import threading
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final, Literal, Self

import trio
from attrs import field, frozen

GUARD_S: Final = 0.1
_START_PART: Final = 16
_RUN_PART: Final = 32

Priority = Literal["background", "client", "required"]
"""How much of the disk a :class:`Reservation` may take.

``background``: Only what is free beyond the reserve.

``client``: The same, so it never stops the writes of other databases. But if a shortage has stopped
them already, it may take half of the reserve, because databases must stay readable.

``required``: It is never rejected, and only keeps others from taking its space. This is for a
restore or a repair that has been decided. Its files replace others, and its database could neither
be read nor made smaller without them."""


class InsufficientSpace(OSError):
    """A file was not written, because it would have taken the disk's reserve."""

    def __init__(self, detail: str) -> None:
        super().__init__(errno.ENOSPC, detail)

    def __str__(self) -> str:
        return str(self.strerror)


@frozen
class DiskReserve:
    """Keeps ``wanted`` bytes free on the disk of ``path``; 0 disables the reserve."""

    path: Path
    wanted: int
    is_needed_by: Callable[[str], bool] = lambda _incarnation: False
    """A function that returns whether the database with this incarnation may use the reserved
    space, because it has no majority of healthy nodes."""
    reserved: dict[Reservation, int] = field(factory=dict["Reservation", int], init=False, eq=False)
    """The bytes that each reservation has yet to write. Only :class:`Reservation` uses this."""
    lock: threading.Lock = field(factory=threading.Lock, init=False, eq=False)
    """Protects ``reserved``, because files are built in threads."""

    def free(self) -> int:
        """Return how many bytes this user may still write to the disk. Raises OSError."""
        disk = os.statvfs(self.path)
        return disk.f_bavail * disk.f_frsize

    def spare(self) -> int:
        """Bytes that are free beyond the reserve. Raises OSError."""
        return max(0, self.free() - self.wanted)

    def shortage(self) -> str:
        """Return an error message if less than the reserve is free, so that writes must be
        rejected. Otherwise return an empty string."""
        return self._below(self.wanted)

    def critical(self, incarnation: str) -> str:
        """Return an error message if the disk is so full that the rqlited of this replicated
        database must be killed. Otherwise return an empty string."""
        return self._below(self.wanted // (_RUN_PART if self.is_needed_by(incarnation) else 2))

    def exhausted(self) -> bool:
        """Return whether the disk is so full that no replica may start, not even one that may use
        the reserved space."""
        return bool(self._below(self.wanted // _START_PART))

    def restart_error(self, incarnation: str, size: int) -> str:
        """Return an error message if the disk is too full to start rqlited on the existing files of
        this replicated database, or else an empty string. ``size`` is how many more bytes the start
        will write."""
        if self.shortage() and self.is_needed_by(incarnation):
            return self._below(self.wanted // _START_PART + size)
        return self.shortage()

    @contextmanager
    def guard(self, tasks: trio.Nursery, reserves: float = 2) -> Generator[None]:
        """Watch the disk during the ``with`` block, which receives data of unknown size. If the
        free space falls below ``reserves`` times the reserve, cancel the block and raise
        :class:`InsufficientSpace`."""
        transfer = trio.CancelScope()
        watching = trio.CancelScope()

        async def watch() -> None:
            with watching, suppress(OSError):
                while True:
                    await trio.sleep(GUARD_S)
                    if self.free() < reserves * self.wanted:
                        transfer.cancel()

        tasks.start_soon(watch)
        try:
            with transfer:
                yield
        finally:
            watching.cancel()
        if transfer.cancelled_caught:
            raise InsufficientSpace("the database does not fit on this node's disk")

    def _below(self, bound: int) -> str:
        if not bound or (free := self.free()) >= bound:
            return ""
        return (
            f"the disk of {self.path} has {free >> 20} MiB left; node.disk_reserve keeps "
            f"{self.wanted >> 20} MiB free: make room"
        )


class Reservation:
    """Disk space that is claimed for ``copies`` copies of a file, so that concurrent builds do not
    count on the same free bytes. It is empty until :meth:`claim` is called, and lasts until
    :meth:`release` or the end of its ``with`` block. Any thread may use it."""

    def __init__(self, reserve: DiskReserve, priority: Priority, *, copies: int = 1) -> None:
        self._reserve = reserve
        self._is_required = priority == "required"
        self._copies = copies
        # This is decided once, or a build that has caused a shortage would be allowed to go on.
        self._reserves_kept = 0.5 if priority == "client" and reserve.shortage() else 1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def claim(self, size: int, written: int = 0) -> None:
        """Claim the space for a file of ``size`` bytes, of which ``written`` are on the disk
        already. This replaces the previous claim. Raises :class:`InsufficientSpace` if the disk
        lacks that space beside the other reservations, and OSError."""
        reserve = self._reserve
        needed = self._copies * size - written
        with reserve.lock:
            reserve.reserved.pop(self, None)
            kept = self._reserves_kept * reserve.wanted + sum(reserve.reserved.values())
            if not self._is_required and needed > reserve.free() - kept:
                raise InsufficientSpace(
                    f"this node's disk has no room for {math.ceil(self._copies * size / 10**6)} MB "
                    "beside node.disk_reserve and the other files that are being built: make room"
                )
            reserve.reserved[self] = needed

    def release(self) -> None:
        with self._reserve.lock:
            self._reserve.reserved.pop(self, None)

    def guard(self, tasks: trio.Nursery) -> AbstractContextManager[None]:
        """Return a :meth:`DiskReserve.guard` for this priority. It is for downloads, whose size is
        not known in advance."""
        if self._is_required:
            return nullcontext()
        return self._reserve.guard(tasks, self._reserves_kept)
