"""Keeps the histories of dropped databases, and creates databases from them (R8).

When a member removes its replica, the rest of its Raft log goes into its history, and a note beside
that says what the database was. The directory has no record of it any more, so the notes of all
nodes are the list of what can be undropped.

Every acknowledged write is in the logs of a majority. So an undrop takes the newest log among a
majority of the members, as an election does (Raft, section 5.4.1).

A drop takes effect after a majority of the members has *prepared* it, which means agreed to it.

See ``specs/design/history.md#forks-imports-and-drops``.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Annotated, Final

import msgspec
import structlog
import trio
from msgspec.structs import replace

from protocol.effects import Effects, RemoveReplica
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import SetPreference
from protocol.wire.records import Generation, LogEnd, Origin, Record, Stamp
from protocol.wire.versions import Since
from runtime.common.machine import clock, lookup, threads
from runtime.common.machine.directories import (
    Directories,
    ReplicaFiles,
    sync_directory,
    write_atomic,
)
from runtime.common.operations import history as operations
from runtime.common.operations.declaration import OfApp, Rejected
from runtime.common.operations.migrations import AFTER_UNDROP, AfterUndrop
from runtime.node.history import segment
from runtime.node.history.errors import HistoryError
from runtime.node.history.handlers.origins import Contents, Origins, internal_of
from runtime.node.history.service import Histories
from runtime.node.network.peer_query import PeerQuery
from runtime.node.rqlited import wal
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles

NOTE: Final = "dropped.json"
"""The name of the file, in a dropped database's history directory, that stores its
:class:`Note`."""
STAGED_FOR: Final = "imported-into"
"""The name of a file in the temporary history of an import. The file holds the internal name of the
target database, so that erasing that database also deletes the imported data."""
_LISTED: Final = 1000
"""The maximum number of dropped databases that a node lists in one response."""
_RETRY_S: Final = 60.0
_SETTLES_S: Final = 5.0
"""Seconds for which an undrop waits until enough members report the dropped database. Just after a
drop, they may still be stopping their rqlited."""
_ARCHIVES_S: Final = 600.0
"""Seconds for which an undrop waits while members are still copying their logs into history."""
_POLL_S: Final = 0.05

log = structlog.stdlib.get_logger("history")


class Note(msgspec.Struct, frozen=True):
    """One member's record of a dropped database: its name, its settings and the end of this
    member's Raft log. An undrop recreates the database from such notes."""

    app: str
    name: str
    internal: str
    incarnation: str
    time: float
    """The time of the drop, in Unix seconds."""
    size: int
    stamp: Stamp = Stamp(0, 0, 0)
    members: tuple[str, ...] = ()
    """The peer ids of the members. It is empty if this node had the data, but no record."""
    replicas: int = 0
    sleep_after: int = -1
    expires: int = 0
    origins: tuple[str, ...] = ()
    """The ids of the histories from which the database got its contents: at its creation, and at
    the start of its last generation."""
    complete: bool = False
    """Whether this member's Raft log has all that it has acknowledged. It is False if the replica
    was still being copied from another member, and an undrop then does not count it towards a
    majority."""
    unstarted: Generation | None = None
    """The database's last generation if this member never started it, and so has no Raft log of it.
    Otherwise None."""
    end: LogEnd | None = None
    """The end of this member's log, or None if the log has not been read yet, or is lost."""
    archived: bool = False
    """Whether the attempt to copy the rest of the replica's Raft log into history has ended, so
    that ``end`` is final."""
    max_size: Annotated[int, Since(3)] = 0
    """The database's own size limit in bytes, or 0."""
    schemas: Annotated[tuple[str, ...] | None, Since(9)] = None
    """The digests of the migration that the database's reads have shown, whether or not it was
    stored, and of the one to which an undo would return. It is None if this member did not know."""


Notes = dict[str, Note]
"""All members' notes about one dropped database, by peer id."""


def origins_of(record: Record) -> tuple[str, ...]:
    """Return the ids of the histories from which a database got its contents: at its creation, and
    at the start of its current generation."""
    return record.creation.origin.history, record.generation.origin.history


def newest(notes: Mapping[str, Note]) -> tuple[LogEnd | None, bool]:
    """Return the end of the newest Raft log among these notes of a dropped database, or None if
    none has a log. Also return whether a majority of the members has reported a complete log, so
    that the newest one is sure to have every acknowledged write."""
    members = latest(notes).members
    ends = {peer: note.end for peer, note in notes.items() if note.end is not None}
    counted = sum(peer in ends and notes[peer].complete for peer in members)
    return max(ends.values(), default=None), 2 * counted > len(members)


def latest(notes: Mapping[str, Note]) -> Note:
    """Return the note with the newest list of members. If several have it, return that of the
    member that dropped its replica first."""
    return max(notes.values(), key=lambda note: (note.stamp, -note.time))


class Dropped(Service):
    """Keeps the histories of the dropped databases of which this node was a member, and runs the
    operations that list and undrop them."""

    def __init__(
        self, node: LocalNode, directories: Directories, histories: Histories, origins: Origins
    ) -> None:
        self._node = node
        self._directories = directories
        self._histories = histories
        self._origins = origins
        self._lock = trio.Lock()
        self._storing = trio.Lock()
        """Held while :meth:`store_notes` writes a note, so that it cannot write one for a database
        that :meth:`delete` has just erased."""
        self._added = trio.Event()
        self._query = PeerQuery(node.network, node.peer, "dropped", list[Note], self._local_notes)
        self.notes: dict[str, Note] = {}
        """This node's note about each dropped database, by incarnation."""
        self.changes = 0
        """A counter that is incremented whenever a dropped replica's log has been archived, so that
        other services can poll for changes."""
        self.shown_schemas: Callable[[DatabaseName], tuple[str, ...] | None] = lambda _name: None
        """Returns :attr:`Note.schemas`. The feature of migrations sets this."""
        self._deleted: set[str] = set()
        for file in lookup.matching(directories.histories, f"*/{NOTE}"):
            with suppress(OSError, msgspec.MsgspecError):
                self.notes[file.parent.name] = msgspec.json.decode(file.read_bytes(), type=Note)

    # On each member.

    async def store_notes(self, steps: Iterable[Effects]) -> None:
        """Durably write a :class:`Note` for each database that these steps of the engine drop,
        before the node's store deletes its record. This is done only if this member has prepared
        the drop, so a node that learns of many missed drops does not stall. A full disk must not
        prevent a drop, so errors are only logged."""
        for action in chain.from_iterable(step.actions for step in steps):
            if not isinstance(action, RemoveReplica) or not action.prepared:
                continue
            async with self._storing:
                note = self._note(action)
                if note is None or note.incarnation in self._deleted:
                    continue
                try:
                    await threads.run(partial(self._write, note, durable=True))
                except OSError as error:
                    log.warning("drop not noted", database=note.internal, because=str(error))

    def take(self, action: RemoveReplica) -> None:
        """Handle a stopped replica that the engine has removed from this node. If its database was
        dropped, write a note, and have its log archived in the background. Otherwise only set its
        directory aside. Raises OSError."""
        key = action.incarnation
        files = self._directories.replica(action.internal, key)
        if (note := self._note(action)) is None:
            # Do not sync, because this runs on the event loop. That is safe, since the database's
            # members have its data.
            self._directories.set_aside(files, durable=False)
            return
        if key in self.notes or (key in self._deleted and not lookup.exists(files.path)):
            return
        self.notes[key] = note
        self._added.set()
        if not action.prepared:
            # Do not sync, because this runs on the event loop. If a crash loses the note before
            # `_archive` has synced it, an undrop relies on the members that have prepared the drop.
            self._write(note, durable=False)

    def _note(self, action: RemoveReplica) -> Note | None:
        """Return the existing or a new :class:`Note` for a replica that is being removed, or None
        if its database was not dropped."""
        key = action.incarnation
        record = action.record
        try:
            name = DatabaseName.of_internal(action.internal)
        except InvalidName:
            return None
        if key in self._node.state.records:
            return None
        if key in self.notes:
            return self.notes[key]
        files = self._directories.replica(action.internal, key)
        note = Note(name.app, name.name, action.internal, key, clock.latest(), 0)
        note = replace(note, schemas=self.shown_schemas(name))
        if action.log != "unstarted":  # Otherwise any files are those of an earlier generation.
            with suppress(OSError):
                note = replace(note, size=wal.size(files))
        elif record is not None:
            note = replace(note, size=self._histories.measured(record.generation))
        if record is not None:
            note = replace(
                note,
                stamp=record.stamp,
                members=tuple(member.peer for member in record.joined),
                replicas=record.wanted,
                sleep_after=record.preference.sleep_after,
                max_size=record.max_size,
                expires=record.creation.expires,
                origins=origins_of(record),
                complete=action.log != "partial",
                unstarted=record.generation if action.log == "unstarted" else None,
            )
        return note

    def _write(self, note: Note, *, durable: bool) -> None:
        place = self._histories.history(note.incarnation).path
        place.mkdir(parents=True, exist_ok=True)
        write_atomic(place / NOTE, msgspec.json.encode(note), durable=durable)
        if durable:
            sync_directory(place.parent)

    async def run(self) -> None:
        """Until cancelled, move the logs of dropped replicas into their histories."""
        while True:
            self._added = trio.Event()
            for incarnation in [*self.notes]:
                async with self._lock:
                    try:
                        await self._archive_and_delete(incarnation)
                    except (OSError, HistoryError) as error:
                        # The replica's directory stays, so nothing is lost.
                        log.warning("log not archived", incarnation=incarnation, because=str(error))
            with trio.move_on_after(_RETRY_S):
                await self._added.wait()

    async def _archive_and_delete(self, incarnation: str) -> None:
        if (note := self.notes.get(incarnation)) is None:
            return
        files = self._directories.replica(note.internal, incarnation)
        archiver = self._histories.archiver
        if incarnation in self._node.state.replicas:
            # The replica still exists, so the drop was lost with the node that announced it,
            # or this node has ended between the note and the commit.
            self._histories.history(incarnation).path.joinpath(NOTE).unlink(missing_ok=True)
            del self.notes[incarnation]
            return
        if not note.archived:
            async with archiver.files_lock(incarnation), archiver.log_lock(incarnation):
                note = self.notes[incarnation] = await archiver.thread(self._archive, note, files)
            self.changes += 1
        if lookup.exists(files.path):
            await archiver.thread(self._directories.delete, files)

    def _archive(self, note: Note, files: ReplicaFiles) -> Note:
        """Copy the rest of a replica's log into its history, and return the updated note. The
        replica is set aside unless the history is verified to have all of its contents."""
        history = self._histories.history(note.incarnation)
        end = None
        try:
            if (unstarted := note.unstarted) is not None:
                history.begin(unstarted)
                end = LogEnd(unstarted.number, 0, unstarted.index)
                with suppress(HistoryError, OSError):
                    note = replace(note, size=self._histories.measure(note.incarnation, unstarted))
            elif number := self._directories.generation(files):
                end = history.keep_tail(files, number)
            if end is None or unstarted is not None:
                self._directories.set_aside(files)
            else:
                for needed in (
                    history.timeline().plan(Origin(history.id, end.position, end.term)).segments
                ):
                    segment.verify(history.file(needed), needed)
        except HistoryError as error:
            place = self._directories.set_aside(files)
            log.warning(
                "replica set aside", database=note.internal, at=str(place), because=str(error)
            )
        note = replace(note, end=end, archived=True)
        self._write(note, durable=True)
        return note

    async def delete(self, internal: str, incarnation: str) -> None:
        """Delete all that this node has of a dropped database. Raises OSError."""
        files = self._directories.replica(internal, incarnation)
        async with self._lock:
            async with self._storing:
                self._deleted.add(incarnation)
            await threads.run(self._directories.delete, files)
            await self._histories.delete(incarnation)
            self.notes.pop(incarnation, None)

    def _local_notes(self, app: str) -> list[Note]:
        """Return this node's notes about the most recently dropped databases. ``app`` selects them:
        it is an application, or APP/NAME, or empty for all."""
        matching = [
            note for note in self.notes.values() if app in ("", note.app, f"{note.app}/{note.name}")
        ]
        return sorted(matching, key=lambda note: note.time)[-_LISTED:]

    # On the node that has the request.

    async def everywhere(self, app: str) -> list[Notes]:
        """Collect the notes of all live nodes, and return them grouped by dropped database, the
        most recent drop first. ``app`` is an application, or APP/NAME, or empty for all."""
        by_incarnation = defaultdict[str, Notes](dict)
        for peer, notes in (await self._query.send(self._node.live(), app)).items():
            for note in notes:
                by_incarnation[note.incarnation][peer] = note
        return sorted(by_incarnation.values(), key=lambda notes: -latest(notes).time)

    @handles(operations.DROPPED)
    async def listed(self, arguments: OfApp) -> list[dict[str, str | int]]:
        all_dropped = await self.everywhere(arguments.app)
        back_as = self._back_as(map(latest, all_dropped))
        return [
            {"app": note.app, "name": note.name, "incarnation": note.incarnation}
            | {"dropped": int(note.time), "size": _size(notes), "complete": newest(notes)[1]}
            | {"back_as": back_as.get(note.incarnation, "")}
            for notes in all_dropped
            for note in [latest(notes)]
        ]

    def _back_as(self, dropped: Iterable[Note]) -> dict[str, str]:
        """Return the name of the existing database that each of these was brought back as, if there
        is one, by the incarnation of the dropped one."""
        names = {note.incarnation: note.name for note in dropped}
        back_as: dict[str, str] = {}
        for record in self._node.state.records.values() if names else ():
            name = record.creation.name
            for origin in (record.creation.origin, record.generation.origin):
                # A fork has its source as its origin too, but neither the source's name, nor the
                # term with which the source's log has ended.
                if origin.history in names and (origin.term or names[origin.history] == name):
                    back_as[origin.history] = name
        return back_as

    @handles(operations.UNDROP)
    async def undrop(self, arguments: operations.Undrop, request: Request) -> dict[str, str]:
        """Recreate a dropped database from the newest Raft log among its former members. Raises
        :class:`Rejected`, for example if no majority of them has its log and ``force`` is not
        set."""
        name = arguments.into or arguments.name
        internal_of(arguments.app, name)
        notes = await self._notes_to_undrop(arguments)
        end, complete = newest(notes)
        note = latest(notes)
        if end is None or not (complete or arguments.force):
            forced = "; to take the newest copy that is left, force it" if end else ""
            raise Rejected(
                f"{arguments.app}/{arguments.name} may lack writes: most of its "
                f"{len(note.members)} members are down, or do not have its log. "
                f"Start those that are down{forced}",
                "unavailable",
            )
        sources = tuple(sorted(notes, key=lambda peer: notes[peer].end != end))
        size = _size(notes)
        origin = Origin(note.incarnation, end.position, end.term)
        replicas = note.replicas if note.replicas <= len(self._node.live()) else 0
        incarnation, undo = await self._origins.put(
            request,
            arguments.app,
            name,
            Contents(origin, sources, size, replicas),
            replace=arguments.replace,
        )
        detail = f"it is back, as it was at its drop on {_drop_time(note)}"
        if not undo and (note.sleep_after != -1 or note.max_size):
            answer = await self._node.operate(
                lambda number: SetPreference(
                    0, number, incarnation, note.sleep_after, 0, max_size=note.max_size
                )
            )
            if answer.problem:
                detail += "; set its time until hibernation and its size limit again"
        if not undo and replicas != note.replicas:
            detail += f"; it had {note.replicas} replicas, for which too few nodes are up"
        detail += "" if complete else "; writes that only the missing members had are lost"
        detail += f"; a restore to {undo} undoes this" if undo else ""
        await self._origins.serving.until_served(incarnation, detail, size)
        # A member that had missed a push has noted an older schema.
        schemas = [noted.schemas for noted in notes.values() if noted.schemas is not None]
        undropped = AfterUndrop(
            app=arguments.app,
            name=name,
            former_name=arguments.name,
            digests=[*chain(*schemas)] if schemas else None,
        )
        if lacking := await self._node.call(AFTER_UNDROP, undropped, request):
            detail += f"; {lacking}"
        return {"detail": detail, "undo": undo}

    async def _notes_to_undrop(self, arguments: operations.Undrop) -> Notes:
        """Return the members' notes about the dropped database that the request names, waiting a
        while for missing ones. If several databases of this name were dropped, the request must
        name an incarnation, unless all but one have been undropped before. Raises
        :class:`Rejected`."""
        internal = internal_of(arguments.app, arguments.name)
        began = trio.current_time()
        state = self._node.state
        while True:
            all_dropped = await self.everywhere(f"{arguments.app}/{arguments.name}")
            candidates = [
                notes
                for notes in all_dropped
                if arguments.incarnation in ("", latest(notes).incarnation)
            ]
            if not arguments.incarnation:
                used = {history for notes in all_dropped for history in latest(notes).origins}
                used.update(*map(origins_of, state.living(internal)))
                candidates = [
                    notes for notes in candidates if latest(notes).incarnation not in used
                ] or candidates
            if candidates and all(newest(notes)[1] for notes in candidates):
                break
            archived = all(note.archived for notes in candidates for note in notes.values())
            if trio.current_time() > began + (_SETTLES_S if archived else _ARCHIVES_S):
                break
            await trio.sleep(_POLL_S)
        if not candidates:
            raise Rejected(
                f"no live node has a dropped {arguments.app}/{arguments.name}", "no-such-database"
            )
        if len(candidates) > 1:
            raise Rejected(
                f"name the incarnation that you want: {_choices(candidates)}", "conflict"
            )
        return candidates[0]


def _size(notes: Notes) -> int:
    """Return the bytes of a dropped database. A member that was behind has noted fewer, or none."""
    return max(note.size for note in notes.values())


def _choices(candidates: Iterable[Notes]) -> str:
    return ", or ".join(
        f"{note.incarnation} (dropped {_drop_time(note)})" for note in map(latest, candidates)
    )


def _drop_time(note: Note) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(note.time))
