"""Keeps some disk space free, so that no statement meets a full disk.

If the disk is full, SQLite refuses a statement and rqlited goes on with the next one. That member's
copy would lack a row from then on. So a member fails as a whole process, never in one statement
(P37).

Below the reserve this node takes no writes. Other nodes may still write to databases that have a
member here. So below half of the reserve these members are ended. They start again when there is
room, and then catch up."""

from __future__ import annotations

import os
from pathlib import Path

from attrs import frozen


@frozen
class DiskReserve:
    """``wanted`` bytes shall stay free on the disk of ``path``; 0: nothing is kept free."""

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
        """Why no new writes are allowed here, or empty."""
        return self._below(self.wanted)

    def critical(self) -> str:
        """Why members of replicated databases must end here, or empty."""
        return self._below(self.wanted // 2)

    def _below(self, bound: int) -> str:
        if not bound or (free := self.free()) >= bound:
            return ""
        return (
            f"the disk of {self.path} has {free >> 20} MiB left; node.disk_reserve keeps "
            f"{self.wanted >> 20} MiB free: make room"
        )
