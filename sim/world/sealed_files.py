"""Tracks which file each hibernating database left at its clean stop, as the real node does.

The node remembers the seal and the file's stamp, and stores them beside the file once it is synced,
for later processes. The next start keeps the file readable under another name; the
real node does so only for large databases.
"""

from __future__ import annotations

from protocol.effects import KeepCopy, SealedCopy
from protocol.wire.records import Seal
from sim import timings
from sim.rqlite.disk import Directory
from sim.rqlite.rqlited import Rqlited
from sim.world.site import NodeHandle, Site


class SealedFiles:
    """What one node process knows about the files of its hibernating databases."""

    def __init__(self, machine: Site, node: NodeHandle) -> None:
        self._machine = machine
        self._node = node
        self._kept: dict[str, tuple[Seal, int]] = {}
        self._origins: dict[str, Seal] = {}
        """Incarnation → the seal of the file that its run began with."""

    def begins(self, incarnation: str) -> list[int] | None:
        """Note that a run is about to begin. Returns the rows of the sealed file that stays
        readable during the start, or None if there is no such file or it has changed."""
        directory = self._machine.disk.directory(incarnation)
        self._origins.pop(incarnation, None)
        if directory is None or not (kept := self._kept.get(incarnation, directory.kept)):
            return None
        if not same_stamp(kept[1], directory):
            return None
        self._origins[incarnation] = kept[0]
        return directory.values[: max(0, directory.folded - directory.torn)]

    def restoring(self, rqlited: Rqlited, seal: Seal) -> bool:
        """Return whether this rqlited began with the file of that seal, and has yet to restore its
        snapshot."""
        return self._origins.get(rqlited.start.incarnation) == seal and outside_raft(rqlited)

    def keep(self, action: KeepCopy) -> None:
        directory = self._machine.disk.directory(action.incarnation)
        if directory is not None:
            kept = self._kept[action.incarnation] = (action.seal, directory.opens)
            took = timings.SYNC_FILE * self._machine.disk.slowness
            self._machine.schedule.after(took, self._store, directory, kept)

    def _store(self, directory: Directory, kept: tuple[Seal, int]) -> None:
        if self._node.alive and not self._machine.disk.full and directory.opens == kept[1]:
            sync(directory)
            directory.kept = kept

    def permits(self, copy: SealedCopy) -> bool:
        """Return whether the file on the disk belongs to the seal that this permission names."""
        directory = self._machine.disk.directory(copy.incarnation)
        if directory is not None and directory.retained is not None:
            return same_seal(self._origins[copy.incarnation], copy.seal)
        if directory is None or not (kept := self._kept.get(copy.incarnation, directory.kept)):
            return False
        return same_seal(kept[0], copy.seal) and same_stamp(kept[1], directory)


# Each of the following functions is a guard that ``tests.ablations.sealing`` switches off.


def sync(directory: Directory) -> None:
    directory.synced = True


def outside_raft(rqlited: Rqlited) -> bool:
    return rqlited.restoring


def same_seal(kept: Seal, wanted: Seal | None) -> bool:
    return kept == wanted


def same_stamp(opens: int, directory: Directory) -> bool:
    return opens == directory.opens
