"""Sends the newest writes of all databases that this node leads, and the changes of the directory.

That is one object every ``history.lag``, and none if nothing is new: a request for each database
would cost 13 dollars a month each at AWS. The Raft logs are only read, so a bucket that is down or
slow delays no write, and takes no more memory than one object.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import structlog
import trio
from attrs import define

from protocol.state.node import NodeState
from protocol.wire.records import Position
from runtime.history.bucket.catalog import Catalog, Changes
from runtime.history.bucket.prefix import BATCH, Entry, Prefix, Range, Serial
from runtime.history.errors import Gap, HistoryError
from runtime.history.service import Histories
from runtime.history.timeline import Timeline

RETRY_S: Final = 1.0
_READERS: Final = 4
_READ_S: Final = 2.0
"""A replica that takes longer to report its writes does not hold up the others."""

log = structlog.stdlib.get_logger("bucket")


@define
class _Cursor:
    """How far this leader has got in a database's log."""

    generation: int
    sent: int
    read: int
    """``(sent, read]`` has no write."""


@define
class _Behind:
    """A log that was not read to its end. ``since``: Unix seconds. ``because``: any error."""

    since: float
    because: str = ""


class Journal:
    """Runs in the node's event loop.

    Args:
        leading: The generation of each database that this node leads now, by incarnation.
        upload: Has the segments uploaded that a position needs. It does not wait.
        attempt: Runs a blocking call to the bucket, and reports its failure to the operator.
    """

    def __init__(
        self,
        state: NodeState,
        histories: Histories,
        prefix: Prefix,
        leading: Callable[[], Mapping[str, int]],
        upload: Callable[[str, Position], None],
        attempt: Callable[[Callable[[], None]], Awaitable[bool]],
    ) -> None:
        self._state, self._histories, self._prefix = state, histories, prefix
        self._leading, self._upload, self._attempt = leading, upload, attempt
        self.changes = Changes(state, Catalog())
        self.lock = trio.Lock()
        """Held while writes are on their way to the bucket."""
        self.sent = 0
        """Objects so far."""
        self._cursors: dict[str, _Cursor] = {}
        self._behind: dict[str, _Behind] = {}
        self._entry = Entry()
        self._since = 0.0
        self._number = 0
        """That of the last object."""

    @property
    def behind_since(self) -> float:
        """Unix seconds of the oldest write or change that it has seen and not sent, or 0."""
        times = (self._since, *(one.since for one in self._behind.values()))
        return min(filter(None, times), default=0.0)

    @property
    def errors(self) -> list[str]:
        """Why logs cannot be read."""
        return [one.because for one in self._behind.values() if one.because]

    async def run(self, lag: float) -> None:
        """Until cancelled."""
        while True:
            due, recent = trio.current_time() + lag, time.time() - RETRY_S
            if not await self.flush():
                due = trio.current_time() + RETRY_S
            elif any(not one.because or one.since > recent for one in self._behind.values()):
                due = min(due, trio.current_time() + RETRY_S / 10)
            await trio.sleep_until(due)

    async def flush(self) -> bool:
        """Send what is new, or what has failed before. Returns whether that has succeeded."""
        async with self.lock:
            if not self._since:
                await self._collect()
            if not self._since:
                return True
            node = self._state.config.peer[-8:]
            if not self._entry.serials:
                number = max(time.time_ns(), self._number + 1)
                self._entry.serials, self._number = [Serial(node, number, self._number)], number
            if not await self._attempt(partial(self._prefix.append, node, self._entry)):
                return False
            self._entry, self._since = Entry(), 0.0
            self.sent += 1
            return True

    def omit(self, incarnation: str) -> None:
        """Send nothing more of a database that is erased. The caller holds ``lock``."""
        self._entry.ranges = [one for one in self._entry.ranges if one.history != incarnation]
        self._entry.catalog.databases.pop(incarnation, None)

    async def _collect(self) -> None:
        leading, entry = self._leading(), self._entry
        self._cursors = {
            key: one for key, one in self._cursors.items() if leading.get(key) == one.generation
        }
        self._behind = {key: one for key, one in self._behind.items() if key in leading}
        # If there is more than one object takes, those go first that have waited longest.
        waiting = {key: one.since for key, one in self._behind.items()}
        queue = iter(sorted(leading, key=lambda key: waiting.get(key, time.time())))

        async def read() -> None:
            for incarnation in queue:
                await self._read(incarnation, leading[incarnation])

        async with trio.open_nursery() as nursery:
            for _ in range(min(_READERS, len(leading))):
                nursery.start_soon(read)
        entry.catalog.merge(self.changes.take(now := time.time()))
        if entry.ranges or entry.catalog:
            self._since = min([now, *(one.writes[0].time / 1e9 for one in entry.ranges)])

    async def _read(self, incarnation: str, generation: int) -> None:
        """Whatever keeps it from the log's end leaves the database in ``_behind``."""
        began, ranges = time.time(), self._entry.ranges
        try:
            while sum(one.size for one in ranges) < BATCH:
                with trio.fail_after(_READ_S):
                    if (cursor := self._cursors.get(incarnation)) is None:
                        cursor = await self._begin(incarnation, generation)
                    after = Position(generation, cursor.read)
                    writes, through = await self._histories.committed(incarnation, after)
                if through.generation != generation:
                    break
                cursor.read = max(cursor.read, through.index)
                if writes:
                    ranges.append(Range(incarnation, generation, cursor.sent, cursor.read, writes))
                    cursor.sent = cursor.read
                if not writes or writes[-1].time / 1e9 >= began - RETRY_S / 10:
                    self._behind.pop(incarnation, None)
                    return
                self._behind[incarnation] = _Behind(writes[-1].time / 1e9)
        except (HistoryError, OSError, trio.TooSlowError) as error:
            if isinstance(error, Gap):  # a snapshot has cut the log, so segments have these (H2)
                self._cursors.pop(incarnation, None)
            because = f"the log of {incarnation} is not read: {str(error) or 'it takes too long'}"
            self._behind.setdefault(incarnation, _Behind(began)).because = because
        self._behind.setdefault(incarnation, _Behind(began))

    async def _begin(self, incarnation: str, generation: int) -> _Cursor:
        """A new leader does not know what its predecessor has sent. So it begins where its own
        segments end, and makes sure that the bucket has those."""
        archiver = self._histories.archiver
        await archiver.link(incarnation)
        ours = await archiver.thread(archiver.history(incarnation).timeline)
        if not (sent := Timeline(incarnation, ours.published()).archived(generation)):
            raise Gap(f"its history lacks the generation {generation}")
        self._upload(incarnation, Position(generation, sent))
        self._cursors[incarnation] = _Cursor(generation, sent, ours.archived(generation))
        return self._cursors[incarnation]
