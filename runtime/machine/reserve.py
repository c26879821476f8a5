"""Keeps disk space free, because a statement that fails on one full disk makes replicas diverge.

rqlited records such a failure and continues with the next statement (P37). So below the reserve
this node accepts no writes. Other nodes can still write to its replicas, so below half of the
reserve those are killed. They restart and catch up when there is space again."""

from __future__ import annotations

import errno
import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

GUARD_S: Final = 0.1


@frozen
class DiskReserve:
    """Keeps ``wanted`` bytes free on the disk of ``path``; 0 disables the reserve."""

    path: Path
    wanted: int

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

    def critical(self) -> str:
        """Return why replicas of replicated databases must be killed, or an empty string."""
        return self._below(self.wanted // 2)

    @contextmanager
    def guard(self, tasks: trio.Nursery) -> Generator[None]:
        """Interrupt a transfer of unknown size before it reaches the reserve: when less than twice
        that is free. Raises OSError then."""
        transfer, watching = trio.CancelScope(), trio.CancelScope()

        async def watch() -> None:
            with watching, suppress(OSError):
                while True:
                    await trio.sleep(GUARD_S)
                    if self.spare() < self.wanted:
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
