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
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

GUARD_S: Final = 0.1
_START_PART: Final = 16
_RUN_PART: Final = 32


@frozen
class DiskReserve:
    """Keeps ``wanted`` bytes free on the disk of ``path``; 0 disables the reserve."""

    path: Path
    wanted: int
    is_needed_by: Callable[[str], bool] = lambda _incarnation: False
    """A function that returns whether the database with this incarnation may use the reserved
    space, because it has no majority of healthy nodes."""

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
        OSError."""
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
            raise OSError(errno.ENOSPC, "the replica does not fit on this node's disk")

    def _below(self, bound: int) -> str:
        if not bound or (free := self.free()) >= bound:
            return ""
        return (
            f"the disk of {self.path} has {free >> 20} MiB left; node.disk_reserve keeps "
            f"{self.wanted >> 20} MiB free: make room"
        )
