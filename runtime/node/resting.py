"""What this process knows of the database files that a stopped rqlited left.

A worker uses it to recognise a sealed copy and to compute its age. A copy counts only if it is the
very file of the clean stop: anybody who has written to it since has changed its stamp (P34). Time
in which the machine was suspended counts towards its age. Where this time is not known exactly, the
copy is taken to be older (F53)."""

from __future__ import annotations

from attrs import define, evolve, field

from runtime.gateway.frames import SealedCopy
from runtime.gateway.stamp import Stamp
from runtime.machine import clock as since_boot
from runtime.machine.directories import Instance


@define
class _Rest:
    suspended: int
    """For how long the machine had been suspended when the run began (µs). The engine's clock does
    not count this time."""
    stamp: Stamp | None = None


@define
class Resting:
    """The files of all databases whose runs this process has seen."""

    _rests: dict[str, _Rest] = field(factory=dict[str, _Rest], init=False)

    def begins(self, place: Instance) -> None:
        """A run of this database begins."""
        self._rests[place.incarnation] = _Rest(since_boot.suspended())

    def ended(self, place: Instance) -> None:
        """The run is over, however it went. Remember the file that it left."""
        try:
            self._rests[place.incarnation].stamp = Stamp.of(str(place.database))
        except OSError:
            return  # it left no file, so there is nothing to read

    def forget(self, incarnation: str) -> None:
        self._rests.pop(incarnation, None)

    def describe(self, copy: SealedCopy, place: Instance, current_at: int) -> SealedCopy:
        """Describe the copy for a worker. ``current_at`` is on the engine's clock. All time in
        which the machine was suspended since the run began counts as if it came after the run. So
        the copy may be younger than it seems, but never older."""
        rest = self._rests[place.incarnation]
        if rest.stamp is None:
            return SealedCopy(copy.app, copy.name)
        stamp = (rest.stamp.inode, rest.stamp.size, rest.stamp.modified, rest.stamp.changed)
        return evolve(
            copy,
            open=True,
            path=str(place.database),
            stamp=stamp,
            current_at=current_at + rest.suspended,
        )
