"""Which file each hibernating database left at its clean stop.

A sealed replica is read only from that very file: whoever has written, replaced or restored it
since has changed its stamp (P34). The stamp is stored with the seal in ``seal.json``, and a later
process of the node loads it at the first read. rqlited never syncs the file, and after a
power loss it could have its old stamp and lack pages. So the file is synced before ``seal.json`` is
written. That one needs no sync: if it is lost or torn, a read wakes the database.

A large database needs seconds to wake. rqlited deletes the database file at its start, and never
writes to it. So a hard link keeps the sealed replica readable until the run is ready."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import asdict, astuple, define, evolve, field, frozen

from protocol.wire.records import Seal
from runtime.common.channel.frames import SealedReplica
from runtime.common.machine.directories import ReplicaFiles, sync_file, write_atomic
from runtime.common.machine.file_stat import FileStat, is_sealed
from runtime.common.pages.snapshot_files import snapshot_file

LARGE: Final = 8 << 20
"""The size in bytes from which a database counts as large. A smaller one wakes in milliseconds."""
_EMPTY: Final = 4096
"""Bytes of the database file that rqlited creates before it restores its snapshot."""


@frozen
class Kept:
    """The database file with this stamp has the contents that this seal names."""

    seal: Seal
    stamp: tuple[int, ...]
    snapshot: tuple[int, ...] = ()
    """The stamp of Raft's snapshot, which has the same contents. It is set only for a large
    database."""


@define
class _Rest:
    kept: Kept | None = None
    """The file that the last run left, or None while a run is in progress."""
    origin: Kept | None = None
    """What this run began with, if the database is large and its files were unchanged."""
    retained: bool = False
    """Whether a hard link keeps the file of ``origin`` readable."""


@define
class SealedFiles:
    """The files of the databases that this process has run or read."""

    _rests: dict[str, _Rest] = field(factory=dict[str, _Rest], init=False)

    def was_written(self, place: ReplicaFiles) -> bool:
        """Return whether another program has written to the file that the last run has sealed. This
        is known only if the present process of the node has seen that file unchanged."""
        if (kept := self._rest(place).kept) is None:
            return False
        stamp = _stamp(place.database)
        # The stamps begin with the inode. Their last field also changes with the file's mode.
        is_same_file = stamp[:1] == kept.stamp[:1]
        return is_same_file and not is_sealed(str(place.database), kept.stamp[:3])

    def begins(self, place: ReplicaFiles, spare: Callable[[], int]) -> None:
        """A run of this database is about to begin. ``spare`` returns the free bytes of the disk:
        the old file is retained only if there is room for the new one twice."""
        kept = self._rest(place).kept
        rest = self._rests[place.incarnation] = _Rest()
        if kept is None or not kept.snapshot or kept.snapshot != _snapshot_stamp(place):
            return
        rest.origin = kept
        if is_sealed(str(place.database), kept.stamp) and spare() > 2 * FileStat(*kept.stamp).size:
            # The link fails if the file system has no hard links, or if a crash has left this name.
            with suppress(OSError):
                place.retained.hardlink_to(place.database)
                rest.retained = True

    def restoring(self, place: ReplicaFiles, seal: Seal) -> bool:
        """Whether the run certainly has not finished restoring the snapshot of this seal. rqlited
        deletes the database file, creates an empty one, and puts the restored one in its place.
        Only then does it start Raft."""
        origin = self._rest(place).origin
        if origin is None or origin.seal != seal:
            return False
        try:
            found = FileStat.of(str(place.database))
            untouched = astuple(found)[:3] == origin.stamp[:3]
            return (untouched or found.size <= _EMPTY) and place.wal_empty
        except OSError:
            return False

    def release(self, place: ReplicaFiles) -> bool:
        """Stop serving the retained file, because the run is ready or has ended. Returns whether
        such a file exists, in which case the caller has to delete it."""
        self._rest(place).retained = False
        return os.path.lexists(place.retained)

    def keep(self, place: ReplicaFiles, seal: Seal) -> Kept | None:
        """Remember the file that a run has left at its clean stop. Returns what :func:`store` has
        to make durable, or None if the run left no file."""
        stamp = _stamp(place.database)
        kept = Kept(seal, stamp) if stamp else None
        if kept is not None and FileStat(*stamp).size >= LARGE:
            kept = Kept(seal, stamp, _snapshot_stamp(place))
        self._rests[place.incarnation] = _Rest(kept)
        return kept

    def forget(self, incarnation: str) -> None:
        self._rests.pop(incarnation, None)

    def describe(self, frame: SealedReplica, place: ReplicaFiles, seal: Seal) -> SealedReplica:
        """Describe the replica for a worker, or say that there is none of this seal."""
        rest = self._rest(place)
        kept = rest.origin if rest.retained else rest.kept
        if kept is None or kept.seal != seal:
            return SealedReplica(frame.app, frame.name)
        return evolve(
            frame,
            open=True,
            path=str(place.retained if rest.retained else place.database),
            stat=kept.stamp[:3] if rest.retained else kept.stamp,
        )

    def _rest(self, place: ReplicaFiles) -> _Rest:
        if place.incarnation not in self._rests:
            self._rests[place.incarnation] = _Rest(load(place))
        return self._rests[place.incarnation]


def store(place: ReplicaFiles, kept: Kept) -> None:
    """Sync the database file, then write ``seal.json``, unless the next run has begun meanwhile.
    Blocks, for seconds if the file is large. Raises OSError."""
    sync_file(place.database)
    if is_sealed(str(place.database), kept.stamp):
        # A lost seal costs one wake.
        write_atomic(place.seal, json.dumps(asdict(kept)).encode(), durable=False)


def _stamp(path: Path | None) -> tuple[int, ...]:
    """Return the :class:`FileStat` of a file as a tuple, which is empty if there is no such
    file."""
    try:
        return astuple(FileStat.of(str(path))) if path else ()
    except OSError:
        return ()


def _snapshot_stamp(place: ReplicaFiles) -> tuple[int, ...]:
    try:
        return _stamp(snapshot_file(place))
    except OSError:
        return ()


def load(place: ReplicaFiles) -> Kept | None:
    """What ``seal.json`` says, if the database file still has its stamp."""
    try:
        stored = json.loads(place.seal.read_bytes())
        kept = Kept(Seal(*stored["seal"]), tuple(stored["stamp"]), tuple(stored["snapshot"]))
    except (OSError, ValueError, TypeError, KeyError, AttributeError):
        return None
    return kept if is_sealed(str(place.database), kept.stamp) else None
