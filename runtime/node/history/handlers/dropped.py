"""Keeps the histories of dropped databases, and creates databases from them (R8).

When a member removes its replica, the rest of its Raft log goes into its history, and a note beside
that says what the database was. The directory has no record of it any more, so the notes of all
nodes are the list of what can be undropped.

Every acknowledged write is in the logs of a majority. So an undrop takes the newest log among a
majority of the members, as an election does (Raft, section 5.4.1).

See ``specs/design/history.md#forks-imports-and-drops``.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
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
from runtime.common.machine import clock, threads
from runtime.common.machine.directories import (
    Directories,
    ReplicaFiles,
    sync_directory,
    write_atomic,
)
from runtime.common.operations import history as operations
from runtime.common.operations.declaration import OfApp, Rejected
from runtime.node.history import segment
from runtime.node.history.errors import HistoryError
from runtime.node.history.handlers.origins import Contents, Origins, internal_of
from runtime.node.history.service import Histories
from runtime.node.network.peer_query import PeerQuery
from runtime.node.rqlited import wal
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles

NOTE: Final = "dropped.json"
"""The name of the note's file in the directory of a history."""
STAGED_FOR: Final = "imported-into"
"""A file in the history of a staged import. It holds the internal name of the target database, so
that an erasure can find the import."""
_LISTED: Final = 1000
"""The most notes in one response."""
_RETRY_S: Final = 60.0
_SETTLES_S: Final = 5.0
"""Seconds for which an undrop waits for the members' notes. Just after a drop, they may still be
stopping their rqlited."""
_ARCHIVES_S: Final = 600.0
"""Seconds for which an undrop waits while members are still copying their logs into history."""
_POLL_S: Final = 0.05

log = structlog.stdlib.get_logger("history")


class Note(msgspec.Struct, frozen=True):
    """What one member knows of a dropped database."""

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
    """The histories from which it was created, and last restored."""
    complete: bool = False
    """False if the replica was still being copied: then its log proves nothing."""
    unstarted: Generation | None = None
    """The generation, if this member never bootstrapped it."""
    end: LogEnd | None = None
    """The end of this member's log, or None if the log has not been read yet, or is lost."""
    archived: bool = False
    """History has taken what the replica had, so ``end`` is final."""
    max_size: Annotated[int, Since(3)] = 0
    """The database's own size limit in bytes, or 0."""


Notes = dict[str, Note]
"""The notes about one database, by peer id."""


def origins_of(record: Record) -> tuple[str, ...]:
    return record.creation.origin.history, record.generation.origin.history


def newest(notes: Mapping[str, Note]) -> tuple[LogEnd | None, bool]:
    """The end of the newest log, and whether it is sure to have every acknowledged write."""
    members = latest(notes).members
    ends = {peer: note.end for peer, note in notes.items() if note.end is not None}
    counted = sum(peer in ends and notes[peer].complete for peer in members)
    return max(ends.values(), default=None), 2 * counted > len(members)


def latest(notes: Mapping[str, Note]) -> Note:
    """Return the note with the newest list of members. If several have it, return that of the
    member that dropped its replica first."""
    return max(notes.values(), key=lambda note: (note.stamp, -note.time))


class Dropped(Service):
    """The dropped databases of which this node was a member."""

    def __init__(
        self, node: LocalNode, directories: Directories, histories: Histories, origins: Origins
    ) -> None:
        self._node = node
        self._directories = directories
        self._histories = histories
        self._origins = origins
        self._lock = trio.Lock()
        self._storing = trio.Lock()
        """Held by :meth:`store_notes`, so that an erasure leaves no note behind."""
        self._added = trio.Event()
        self._query = PeerQuery(node.network, node.peer, "dropped", list[Note], self._own)
        self.notes: dict[str, Note] = {}
        """By incarnation."""
        self.changes = 0
        """Rises when a replica has been taken into its history."""
        self._deleted: set[str] = set()
        for file in directories.histories.glob(f"*/{NOTE}"):
            with suppress(OSError, msgspec.MsgspecError):
                self.notes[file.parent.name] = msgspec.json.decode(file.read_bytes(), type=Note)

    # On each member.

    async def store_notes(self, steps: Iterable[Effects]) -> None:
        """Durably write the notes of the drops that these steps complete, before the store forgets
        their records. Only members that have prepared a drop wait for that, so a node that learns
        of many missed drops does not stall. A full disk must not prevent a drop, so errors are only
        logged."""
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
        """Take a stopped replica that the engine has given up. Unless its database was dropped, it
        is only set aside. Raises OSError."""
        key = action.incarnation
        files = self._directories.replica(action.internal, key)
        if (note := self._note(action)) is None:
            # This runs on the event loop. The database's members have its data.
            self._directories.set_aside(files, durable=False)
            return
        if key in self.notes or (key in self._deleted and not files.path.exists()):
            return
        self.notes[key] = note
        self._added.set()
        if not action.prepared:
            # This runs on the event loop. If the note is lost before `_archive` has synced it, an
            # undrop needs the members that have prepared the drop.
            self._write(note, durable=False)

    def _note(self, action: RemoveReplica) -> Note | None:
        """Return the note about a replica that is given up, or None unless it was dropped."""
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
        with suppress(OSError):
            note = replace(note, size=wal.size(files))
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
                        await self._retire(incarnation)
                    except (OSError, HistoryError) as error:
                        # The replica's directory stays, so nothing is lost.
                        log.warning("log not archived", incarnation=incarnation, because=str(error))
            with trio.move_on_after(_RETRY_S):
                await self._added.wait()

    async def _retire(self, incarnation: str) -> None:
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
        if files.path.exists():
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

    def _own(self, app: str) -> list[Note]:
        """Return this node's newest notes about the databases of ``app``, which may also be
        APP/NAME, or empty for all."""
        found = [
            note for note in self.notes.values() if app in ("", note.app, f"{note.app}/{note.name}")
        ]
        return sorted(found, key=lambda note: note.time)[-_LISTED:]

    # On the node that has the request.

    async def everywhere(self, app: str) -> list[Notes]:
        """The dropped databases that live nodes have, the last one first. ``app`` may be empty, or
        APP/NAME."""
        found = defaultdict[str, Notes](dict)
        for peer, notes in (await self._query.send(self._node.live(), app)).items():
            for note in notes:
                found[note.incarnation][peer] = note
        return sorted(found.values(), key=lambda notes: -latest(notes).time)

    @handles(operations.DROPPED)
    async def listed(self, given: OfApp) -> list[dict[str, str | int]]:
        return [
            {"app": note.app, "name": note.name, "incarnation": note.incarnation}
            | {"dropped": int(note.time), "size": note.size, "complete": newest(notes)[1]}
            for notes in await self.everywhere(given.app)
            for note in [latest(notes)]
        ]

    @handles(operations.UNDROP)
    async def undrop(self, given: operations.Undrop, request: Request) -> dict[str, str]:
        """Bring a dropped database back from the newest log among its members. Raises
        :class:`Rejected`, for example if most of them are missing and ``force`` is not set."""
        name = given.into or given.name
        internal_of(given.app, name)
        notes = await self._chosen(given)
        end, complete = newest(notes)
        note = latest(notes)
        if end is None or not (complete or given.force):
            forced = "; to take the newest copy that is left, force it" if end else ""
            raise Rejected(
                f"{given.app}/{given.name} may lack writes: most of its {len(note.members)} "
                f"members are down, or do not have its log. Start those that are down{forced}",
                "unavailable",
            )
        sources = tuple(sorted(notes, key=lambda peer: notes[peer].end != end))
        size = max(note.size for note in notes.values())
        origin = Origin(note.incarnation, end.position, end.term)
        replicas = note.replicas if note.replicas <= len(self._node.live()) else 0
        incarnation, undo = await self._origins.put(
            request,
            given.app,
            name,
            Contents(origin, sources, size, replicas),
            replace=given.replace,
        )
        detail = f"it is back, as it was at its drop on {_when(note)}"
        if not undo and (note.sleep_after != -1 or note.max_size):
            answer = await self._node.operate(
                lambda number: SetPreference(
                    0, number, incarnation, note.sleep_after, 0, max_size=note.max_size
                )
            )
            detail += "; repeat its `torpor set`" if answer.problem else ""
        if not undo and replicas != note.replicas:
            detail += f"; it had {note.replicas} replicas, for which too few nodes are up"
        detail += "" if complete else "; writes that only the missing members had are lost"
        detail += f"; to undo this: torpor restore {given.app}/{name} --at {undo}" if undo else ""
        await self._origins.serving.until_served(incarnation, detail, size)
        return {"detail": detail}

    async def _chosen(self, given: operations.Undrop) -> Notes:
        """Return the notes of the incarnation to undrop. If several of this name were dropped, the
        caller must name one, unless all the others have been brought back before. Raises
        :class:`Rejected`."""
        internal = internal_of(given.app, given.name)
        began = trio.current_time()
        state = self._node.state
        while True:
            every = await self.everywhere(f"{given.app}/{given.name}")
            found = [
                notes for notes in every if given.incarnation in ("", latest(notes).incarnation)
            ]
            if not given.incarnation:
                used = {history for notes in every for history in latest(notes).origins}
                used.update(*map(origins_of, state.living(internal)))
                found = [notes for notes in found if latest(notes).incarnation not in used] or found
            if found and all(newest(notes)[1] for notes in found):
                break
            archived = all(note.archived for notes in found for note in notes.values())
            if trio.current_time() > began + (_SETTLES_S if archived else _ARCHIVES_S):
                break
            await trio.sleep(_POLL_S)
        if not found:
            raise Rejected(
                f"no live node has a dropped {given.app}/{given.name}; "
                "see torpor databases --dropped",
                "no-such-database",
            )
        if len(found) > 1:
            raise Rejected(f"name the incarnation that you want: {_choices(found)}", "conflict")
        return found[0]


def _choices(found: Iterable[Notes]) -> str:
    return ", or ".join(
        f"{note.incarnation} (dropped {_when(note)})" for note in map(latest, found)
    )


def _when(note: Note) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(note.time))
