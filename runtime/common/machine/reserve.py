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
    """Returns whether the database with this incarnation needs the reserve."""

    def free(self) -> int:
        """Bytes that this user may still write. Raises OSError."""
        found = os.statvfs(self.path)
        return found.f_bavail * found.f_frsize

    def spare(self) -> int:
        """Bytes that are free beyond the reserve. Raises OSError."""
        return max(0, self.free() - self.wanted)

    def shortage(self) -> str:
        """Return why writes must be rejected, or an empty string."""
        return self._below(self.wanted)

    def critical(self, incarnation: str) -> str:
        """Return why this replica of a replicated database must be killed, or an empty string."""
        return self._below(self.wanted // (_RUN_PART if self.is_needed_by(incarnation) else 2))

    def exhausted(self) -> bool:
        """Return whether not even a replica that needs the reserve may start."""
        return bool(self._below(self.wanted // _START_PART))

    def restart_error(self, incarnation: str, size: int) -> str:
        """Return why this replica of a replicated database must not start on its existing data, or
        an empty string. ``size`` is the number of further bytes that the start takes."""
        if self.shortage() and self.is_needed_by(incarnation):
            return self._below(self.wanted // _START_PART + size)
        return self.shortage()

    @contextmanager
    def guard(self, tasks: trio.Nursery, reserves: float = 2) -> Generator[None]:
        """Interrupt a transfer of unknown size when less than so many times the reserve is free.
        Raises OSError then."""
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
