"""Measures how far the bucket is behind this node's logs.

The lag is the age of the oldest write, in a local Raft log or history, that the bucket is not known
to have. It is read from those files, and compared with the engine's durable receipts, so a restart
does not reset it. What this process has sent since can only lower it.

A *receipt* records up to which position the bucket has a database's history.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.wire.records import Position
from runtime.common.machine import clock
from runtime.node.history.archiver import Archiver
from runtime.node.history.bucket.journal import Journal
from runtime.node.history.errors import HistoryError

NOTHING: Final = Position(0, 0)
_POLL_S: Final = 1.0
_STALE_S: Final = 30.0
"""If the last measurement of the lag is older than this many seconds, the lag is reported as
unknown."""


class Lag:
    """Finds the oldest write on this node that the bucket may lack. It runs in the node's event
    loop, and only reads ``state``.

    Args:
        uploaded: Returns the position up to which this node has uploaded a history's segments.
        live: Returns the peer ids of the nodes that are live.
    """

    def __init__(
        self,
        state: NodeState,
        archiver: Archiver,
        journal: Journal,
        uploaded: Callable[[str], Position],
        live: Callable[[], set[str]],
    ) -> None:
        self._state = state
        self._archiver = archiver
        self._journal = journal
        self._uploaded = uploaded
        self._live = live
        self.oldest: float | None = None
        """When the oldest write that the bucket may lack was made, in Unix seconds, or None if
        there is no such write."""
        self._unknown = ""
        self._measured = 0.0
        self._reached: dict[str, Position] = {}
        self._cache: dict[str, tuple[object, float | None]] = {}
        """For each incarnation, the state of the replica at the last call of :meth:`_oldest`, and
        that call's result, which is reused while the state stays the same."""

    @property
    def unknown(self) -> str:
        """The reason why the lag is unknown, so that ``oldest`` must not be trusted, or an empty
        string if it is known."""
        if clock.monotonic() > self._measured + _STALE_S or not self._measured:
            return "the logs have not been compared with the bucket"
        return self._unknown

    async def run(self) -> None:
        """Measure the lag every second, until cancelled."""
        while True:
            await self._measure()
            await trio.sleep(_POLL_S)

    async def _measure(self) -> None:
        state = self._state
        times = list[float]()
        unknown = self._unobserved()
        # Only these replicas can be ahead of the bucket. For every other replica, the engine has a
        # receipt which says that the bucket has all of its writes.
        without_receipt = state.uploads.keys() | state.awake
        for known in (self._reached, self._cache, self._journal.spans):
            for incarnation in known.keys() - without_receipt:
                del known[incarnation]
        for incarnation in sorted(without_receipt):
            replica = state.replicas.get(incarnation)
            if replica is None or replica.membership.lost == "missing":
                continue
            try:
                if (oldest := await self._oldest(replica)) is not None:
                    times.append(oldest)
            except (HistoryError, OSError) as error:
                unknown = f"the log of {replica.record.creation.label} cannot be read: {error}"
        self.oldest = min(times, default=None)
        self._unknown = unknown
        self._measured = clock.monotonic()

    def _unobserved(self) -> str:
        """Return why the lag is unknown if a majority of some database's members is down, or else
        an empty string. That majority may have acknowledged writes that this node has never
        seen."""
        live = self._live()
        for group in self._state.catalog.groups():
            record = group.example
            if sum(member.peer not in live for member in record.joined) >= record.quorum:
                return f"most members of {record.creation.app}/{record.creation.name} are down"
        return ""

    async def _oldest(self, replica: Replica) -> float | None:
        """Return the time of the replica's oldest write that the bucket may lack, in Unix seconds,
        or None if there is none."""
        incarnation = replica.incarnation
        reached = self._backed_up_through(replica)
        # Only the log of a running replica can get a write while these facts stay the same.
        work = self._state.uploads.get(incarnation)
        process = replica.process
        stopped = process.state == "none" or process.paused_at
        facts = reached, process.run, stopped, work and work.through
        before, oldest = self._cache.get(incarnation, (None, None))
        if before != facts or (oldest is None and not stopped):
            oldest = await self._archiver.first_write_time(replica, reached)
            self._cache[incarnation] = facts, oldest
        return oldest

    def _backed_up_through(self, replica: Replica) -> Position:
        """Return the position up to which the bucket is known to have all writes of this replica's
        database."""
        incarnation = replica.incarnation
        generation = replica.record.generation
        receipt = self._state.receipts.get(incarnation)
        reached = max(
            # Files are evicted only when the bucket has their contents (H7).
            generation.start if generation.evicted else NOTHING,
            receipt.through if receipt else NOTHING,
            self._uploaded(incarnation),
            self._reached.get(incarnation, NOTHING),
        )
        # The journal's writes restore nothing without the segments before them.
        span = self._journal.spans.get(incarnation)
        if span is not None and span.after <= reached:
            reached = max(reached, span.read)
        self._reached[incarnation] = reached
        return reached
