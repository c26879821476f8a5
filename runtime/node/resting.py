"""Which file each hibernating database left at its clean stop.

A copy is read only if it is that very file: whoever has written, replaced or restored it since has
changed its stamp (P34). The stamp is stored with the seal in ``seal.json``, and a later process of
the node loads it at the first read (F390). rqlited never syncs the file, and after a power loss it
could have its old stamp and lack pages. So the file is synced before ``seal.json`` is written. That
one needs no sync: if it is lost or torn, a read wakes the database.

Time in which the machine was suspended counts towards the age of a copy. Where this time is not
known exactly, the copy is taken to be older (F53)."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from attrs import astuple, define, evolve, field, frozen

from protocol.wire.records import Seal
from runtime.gateway.frames import SealedCopy
from runtime.gateway.stamp import Stamp, is_sealed
from runtime.machine import clock as since_boot
from runtime.machine.directories import Instance, write_whole


@frozen
class Kept:
    """The database file with this stamp has the contents that this seal names."""

    seal: Seal
    stamp: tuple[int, ...]


@define
class _Rest:
    suspended: int
    """For how long the machine had been suspended when the run began, or this process (µs). The
    engine's clock does not count this time."""
    kept: Kept | None = None


@define
class Resting:
    """The files of the databases that this process has run or read."""

    _rests: dict[str, _Rest] = field(factory=dict[str, _Rest], init=False)
    _suspended_at_boot: int = field(factory=since_boot.suspended, init=False)

    def begins(self, place: Instance) -> None:
        """A run of this database begins."""
        self._rests[place.incarnation] = _Rest(since_boot.suspended())

    def keep(self, place: Instance, seal: Seal) -> Kept | None:
        """The run has stopped cleanly. Returns what :func:`store` has to make durable, or None if
        the run left no file."""
        rest = self._rests[place.incarnation]
        with suppress(OSError):
            rest.kept = Kept(seal, astuple(Stamp.of(str(place.database))))
        return rest.kept

    def forget(self, incarnation: str) -> None:
        self._rests.pop(incarnation, None)

    def describe(
        self, copy: SealedCopy, place: Instance, seal: Seal, current_at: int
    ) -> SealedCopy:
        """Describe the copy for a worker, or say that there is none of this seal. ``current_at`` is
        on the engine's clock. All time in which the machine was suspended since the run began
        counts as if it came after the run. So the copy may be younger than it seems, but never
        older."""
        rest = self._rest(place)
        if rest.kept is None or rest.kept.seal != seal:
            return SealedCopy(copy.app, copy.name)
        return evolve(
            copy,
            open=True,
            path=str(place.database),
            stamp=rest.kept.stamp,
            current_at=current_at + rest.suspended,
        )

    def _rest(self, place: Instance) -> _Rest:
        if place.incarnation not in self._rests:
            self._rests[place.incarnation] = _Rest(self._suspended_at_boot, _load(place))
        return self._rests[place.incarnation]


def store(place: Instance, kept: Kept) -> None:
    """Sync the database file, then write ``seal.json``, unless the next run has begun meanwhile.
    Blocks, for seconds if the file is large. Raises OSError."""
    _sync(place.database)
    if is_sealed(str(place.database), kept.stamp):
        write_whole(place.seal, json.dumps({"seal": kept.seal, "stamp": kept.stamp}).encode())


def _sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())


def _load(place: Instance) -> Kept | None:
    try:
        stored = json.loads(place.seal.read_bytes())
        kept = Kept(Seal(*stored["seal"]), tuple(stored["stamp"]))
    except (OSError, ValueError, TypeError, KeyError):
        return None
    return kept if is_sealed(str(place.database), kept.stamp) else None
