"""Keeps and builds the files from which generations that have never run are read, as the real node
does.

An *origin file* has the contents with which its generation begins. It is a :class:`Directory`
without a marker or a Raft log, and lies in ``Disk.origin_files``. The random times come from a
stream of their own, so a build does not shift the rest of a run.
"""

from __future__ import annotations

from collections.abc import Callable

from protocol.effects import BeginGeneration
from protocol.serve import sealed
from protocol.wire.records import Position, Record, Seal
from sim import timings
from sim.rqlite.disk import Directory
from sim.streams import between
from sim.world.histories import Histories
from sim.world.sealed_files import SealedFiles
from sim.world.site import NodeHandle, Site


class OriginFiles:
    """The origin files of one node process."""

    def __init__(
        self, machine: Site, node: NodeHandle, histories: Histories, files: SealedFiles
    ) -> None:
        self._machine = machine
        self._disk = machine.disk
        self._node = node
        self._histories = histories
        self._files = files
        self._rng = machine.streams["origin files"]

    def begin(self, action: BeginGeneration) -> None:
        """Begin a generation. Keep the replica's sealed file if it has that generation's origin,
        and delete an origin file that has not."""
        incarnation = action.incarnation
        file = self._disk.sealed_file(incarnation)
        seal = self._files.seal_of(incarnation)
        self._histories.begin(action.internal, incarnation, action.generation)
        state = self._node.engine.state
        replica = state.replicas.get(incarnation)
        if replica is None or replica.process.state != "none":
            return
        if replica.record.generation != action.generation:
            return
        record = self._lacking(incarnation)
        if record is None and sealed.may_have_origin_file(state, replica):
            return
        self._disk.delete_origin_file(incarnation)
        if record is None or file is None or seal is None:
            return
        if sealed.is_origin(record, Position(file.generation, seal.applied)):
            self._install(record, file.values[: file.folded - file.torn], synced=file.synced)

    def is_missing(self, incarnation: str) -> bool:
        return self._lacking(incarnation) is not None

    def build(self, incarnation: str, on_end: Callable[[bool], None]) -> None:
        """Build the replica's missing origin file, and then call ``on_end`` with whether the file
        is there."""
        took = between(self._rng, timings.FETCH) * self._disk.slowness
        self._machine.schedule.after(took, self._end_build, self._lacking(incarnation), on_end)

    def _end_build(self, record: Record, on_end: Callable[[bool], None]) -> None:
        if not self._node.alive:
            return
        incarnation = record.incarnation
        current = self._lacking(incarnation)
        if current is not None and is_same_generation(current, record) and not self._disk.short:
            rows = self._histories.origin_rows(record)
            if rows is not None:
                self._install(current, list(rows), synced=True)
        on_end(not self.is_missing(incarnation))

    def _lacking(self, incarnation: str) -> Record | None:
        """Return the database's record if this member may have an origin file now, but has none for
        that record. Otherwise return None."""
        state = self._node.engine.state
        replica = state.replicas.get(incarnation)
        if replica is None or not sealed.may_have_origin_file(state, replica):
            return None
        file = self._disk.origin_files.get(incarnation)
        seal = self._files.seal_of(incarnation)
        return None if file is not None and is_for(replica.record, file, seal) else replica.record

    def _install(self, record: Record, rows: list[int], *, synced: bool) -> None:
        incarnation = record.incarnation
        if incarnation in self._disk.directories or self._disk.full:
            return
        assert record.seal is not None
        self._disk.delete_origin_file(incarnation)
        self._disk.origin_files[incarnation] = Directory(
            record.creation.internal,
            incarnation,
            values=rows,
            folded=len(rows),
            synced=synced,
            generation=record.generation.number,
        )
        self._files.keep(incarnation, record.seal)


# These guards are separate functions so that ``tests.ablations.sealing`` can disable each.


def is_same_generation(current: Record, built_for: Record) -> bool:
    return current.generation == built_for.generation


def is_for(record: Record, file: Directory, seal: Seal | None) -> bool:
    """Return whether an origin file with this ``seal`` belongs to the record's generation."""
    return (seal, file.generation) == (record.seal, record.generation.number)
