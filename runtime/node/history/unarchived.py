"""Offers the committed writes that are still only in this node's Raft logs, as if they were
archived. So a read of a history includes the newest writes, and adds no file to it (H9).

A listing names the segments that the archiver could make now. Their bytes are made from the log
when somebody reads them, and are the same each time (H1).
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from protocol.state.node import NodeState
from protocol.wire.records import Origin, Position
from runtime.common.machine.directories import ReplicaFiles
from runtime.node.history.archiver import Archiver, is_behind_snapshot
from runtime.node.history.directory import log_writes
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.segment import Segment, pack_entries

_SEGMENT_BYTES: Final = 1 << 20
"""A segment ends once its writes have this size, because it is built in memory."""
_MOST_SEGMENTS: Final = 16
"""A log with more unarchived writes than this is archived, since each listing reads all of them."""
_ARCHIVE_S: Final = 3.0
"""How long a listing waits for the archiver."""


class Unarchived:
    """A :class:`runtime.node.history.peers.Source`. ``state`` is only read, and the nursery
    ``tasks`` outlives the callers."""

    def __init__(self, state: NodeState, archiver: Archiver, tasks: trio.Nursery) -> None:
        self._state = state
        self._archiver = archiver
        self._tasks = tasks

    async def segments(self, history: str) -> list[Segment]:
        """Return the segments that continue this node's history. List the directory afterwards, so
        that nothing is missed that is archived in between. If the archiver is behind a snapshot,
        or the history is incomplete, the archiver catches up instead."""
        if (replica := self._state.replicas.get(history)) is None:
            return []
        archiver = self._archiver
        generation = replica.record.generation.number
        with suppress(HistoryError, OSError):
            if (files := archiver.files(replica.internal, history, generation)) is not None:
                through = await archiver.applied(files)
                listed = await archiver.thread(self._list, files, generation, through)
                if listed is None:
                    # A new database has no link yet, and so counts as incomplete. Other reads skip
                    # this, because it waits while the archiver copies the log.
                    await archiver.link(history)
                    listed = await archiver.thread(self._list, files, generation, through)
                if listed is not None:
                    return listed
        self._tasks.start_soon(self._archive, history, done := trio.Event())
        with trio.move_on_after(_ARCHIVE_S):
            await done.wait()
        return []

    def _list(self, files: ReplicaFiles, generation: int, through: int) -> list[Segment] | None:
        history = files.incarnation
        timeline = self._archiver.history(history).timeline()
        after = timeline.archived(generation)
        complete = timeline.holds(Origin(history, Position(generation, after)))
        if not complete or timeline.link(generation) is None or is_behind_snapshot(files, after):
            return None
        listed: list[Segment] = []
        if after >= through:
            return listed
        size = latest = 0
        for write in log_writes(files, after, through):
            size += len(write.command)
            latest = max(latest, write.time)
            if size >= _SEGMENT_BYTES:
                if len(listed) == _MOST_SEGMENTS:
                    return None
                listed.append(Segment(history, generation, after, write.index, "writes", latest))
                after = write.index
                size = latest = 0
        if after < through:
            kind = "writes" if size else "idle"
            listed.append(Segment(history, generation, after, through, kind, latest))
        return listed

    async def _archive(self, history: str, done: trio.Event) -> None:
        # After an error, the segments that were archived so far are still useful.
        with suppress(HistoryError, OSError):
            await self._archiver.progress(history, archive=True)
        done.set()

    async def contents(self, history: str, segment: Segment) -> bytes:
        """Return the bytes of a listed segment. Raises OSError, and :class:`Gap` if a snapshot has
        overtaken it. A new listing then has its writes."""
        archiver = self._archiver
        generation = segment.generation
        after = segment.after
        through = segment.through
        replica = self._state.replicas.get(history)
        files = replica and archiver.files(replica.internal, history, generation)
        # Below its snapshot, a log may have entries that the leader has replaced (H1).
        if (
            files
            and through <= await archiver.applied(files)
            and not is_behind_snapshot(files, after)
        ):
            writes = log_writes(files, after, through)
            packed, data = await archiver.thread(
                pack_entries, history, generation, after, through, writes
            )
            if packed == segment:
                return data
        raise Gap(f"the member no longer has the segment {segment.name}")

    async def download(self, history: str, segment: Segment, path: Path) -> None:
        await self._archiver.thread(path.write_bytes, await self.contents(history, segment))
