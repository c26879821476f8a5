"""Tracks which file each hibernating database left at its clean stop, as the real node does.

The node remembers the seal and the file's stamp, and stores them beside the file once it is synced,
for later processes. The next start keeps the file readable under another name; the
real node does so only for large databases.

A file's *stamp* changes whenever it is opened for writing.
"""

from __future__ import annotations

from protocol.effects import SealedCopy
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
        """Incarnation → the seal of its last clean stop, and the file's stamp (``Directory.opens``)
        at that time."""
        self._origins: dict[str, Seal] = {}
        """Incarnation → the seal of the database file with which its rqlited was last started."""

    def begins(self, incarnation: str) -> list[int] | None:
        """Note that this incarnation's rqlited is about to start. Returns the rows of the sealed
        file that stays readable during the start, or None if there is no such file or it has
        changed."""
        directory = self._machine.disk.directory(incarnation)
        self._origins.pop(incarnation, None)
        if directory is None or not (kept := self._kept.get(incarnation, directory.kept)):
            return None
        if not same_stamp(kept[1], directory):
            return None
        self._origins[incarnation] = kept[0]
        return directory.values[: max(0, directory.folded - directory.torn)]

    def restoring(self, rqlited: Rqlited, seal: Seal) -> bool:
        """Return whether this rqlited was started on the database file of ``seal``, and has yet to
        restore its snapshot."""
        return self._origins.get(rqlited.start.incarnation) == seal and outside_raft(rqlited)

    def keep(self, incarnation: str, seal: Seal) -> None:
        """Remember the seal and the stamp of the file that a clean stop has left, or of an origin
        file. A moment later, sync the file and store both on the disk."""
        directory = self._machine.disk.sealed_file(incarnation)
        if directory is not None:
            kept = self._kept[incarnation] = (seal, directory.opens)
            took = timings.SYNC_FILE * self._machine.disk.slowness
            self._machine.schedule.after(took, self._store, directory, kept)

    def _store(self, directory: Directory, kept: tuple[Seal, int]) -> None:
        if self._node.alive and not self._machine.disk.full and directory.opens == kept[1]:
            sync(directory)
            directory.kept = kept

    def permits(self, copy: SealedCopy) -> bool:
        """Return whether a worker may be given the permit ``copy``. The database file on the disk
        must have the seal that the permit names, and be unchanged since then."""
        directory = self._machine.disk.directory(copy.incarnation)
        if directory is not None and directory.retained is not None:
            return same_seal(self._origins[copy.incarnation], copy.seal)
        seal = self.seal_of(copy.incarnation)
        return seal is not None and same_seal(seal, copy.seal)

    def seal_of(self, incarnation: str) -> Seal | None:
        """Return the seal of the incarnation's database file, or None if it has none, or has
        changed since."""
        directory = self._machine.disk.sealed_file(incarnation)
        if directory is None or not (kept := self._kept.get(incarnation, directory.kept)):
            return None
        return kept[0] if same_stamp(kept[1], directory) else None

    def forget(self, incarnation: str) -> None:
        """Forget the incarnation's file, because a bootstrap replaces it. The model's stamps count
        from 0 in each directory, so they do not tell two files apart."""
        self._kept.pop(incarnation, None)


# These guards are separate functions so that ``tests.ablations.sealing`` can disable each.


def sync(directory: Directory) -> None:
    directory.synced = True


def outside_raft(rqlited: Rqlited) -> bool:
    """Return whether an rqlited takes no part in Raft yet, because it has not restored its
    snapshot."""
    return rqlited.restoring


def same_seal(kept: Seal, wanted: Seal | None) -> bool:
    return kept == wanted


def same_stamp(opens: int, directory: Directory) -> bool:
    """Return whether no rqlited has opened the directory since its counter had the value
    ``opens``."""
    return opens == directory.opens
