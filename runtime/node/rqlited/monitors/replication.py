"""Ends the term of a leader that has stopped replicating to this node's follower.

In hashicorp/raft 1.7, a leader's pipeline to a follower can deadlock after that follower has
rejected entries, as it does after one failed write to its log (hashicorp/raft#612). The database is
then a replica short, and takes no writes if the other follower fails. Only a new term replaces the
pipeline.

A follower is *stuck* if it lacks batches that its leader has, and its files do not change. It then
begins the next term, once. The leader's node keeps checking a follower that is behind, so it finds
that term, and the leader steps down. If the files do not change after that either, the cause is
another one, and more elections would only disturb clients.

The comparison with the leader is a request, which resumes it. So this also helps a follower whose
leader was paused before it had announced its last commit.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import Final

import structlog
import trio
from attrs import define

from runtime.common.machine import threads, timeouts
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages.snapshot_files import incoming_bytes
from runtime.node.rqlited import raft, raft_log
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.monitors.pacing import visit
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 5.0
STUCK_AFTER_S: Final = 15.0
"""A leader waits for at most 10.24 s before it tries a follower again that has failed."""
REQUEST_TIMEOUT_S: Final = 3.0
CHECKED_WITHIN_S: Final = 1.75
"""A leader's node checks a follower that is behind more often than this. The time is well below
half the interval, so that the requests of two followers do not keep each other going."""

log = structlog.stdlib.get_logger("rqlited")


@define
class _Stall:
    """A time during which a follower's files have not changed."""

    progress: object
    behind_since: float = math.inf
    """When the leader was first seen to have more batches, by :func:`timeouts.now`."""
    has_ended_term: bool = False


class ReplicationMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._worklist = supervisor.worklists.create()
        self._stalls: dict[Run, _Stall] = {}

    async def run(self) -> None:
        while True:
            await trio.sleep(timeouts.stretched(INTERVAL_S))
            await self.check()

    async def check(self) -> None:
        earlier, self._stalls = self._stalls, {}
        await visit(self._worklist.take(), partial(self._check, earlier))

    async def _check(self, earlier: dict[Run, _Stall], run: Run) -> None:
        if not _follows(run):
            return
        stall = earlier.get(run)
        with suppress(OSError, RqliteError):
            progress = await threads.run(_progress, run.files, abandon_on_cancel=True)
            if stall is None or stall.progress != progress:
                self._stalls[run] = _Stall(progress)
                return
            self._stalls[run] = stall
            if stall.has_ended_term:
                return
            now = timeouts.now()
            if not await _is_behind(run):
                # The request has resumed the leader, whose node now checks this follower. If a busy
                # node does that late, the next round must not take it for a reason to ask again.
                del self._stalls[run]
                return
            stall.behind_since = min(stall.behind_since, now)
            # The leader of a large database may need long to begin sending its snapshot.
            if (seconds := now - stall.behind_since) >= STUCK_AFTER_S + run.snapshot_extra_s:
                because = f"its leader has sent it no entries for {seconds:.0f} s"
                log.warning("follower stuck", database=run.files.name, because=because)
                stall.has_ended_term = await raft.step_down(run)


def _follows(run: Run) -> bool:
    """Return whether this is a follower that may be behind. One that was left alone is not."""
    if not run.is_serving or run.quiet or run.leader in (None, "", run.spec.node_id):
        return False
    return not run.paused or run.usage.idle_s() < CHECKED_WITHIN_S


def _progress(files: ReplicaFiles) -> object:
    """Return a value that changes while a follower receives or applies entries or a snapshot."""
    return raft_log.end_of(files), files.wal_state, incoming_bytes(files), files.restored_bytes


async def _is_behind(run: Run) -> bool:
    """Raises :class:`RqliteError`."""
    leaders = await run.http.batches("weak", REQUEST_TIMEOUT_S)
    return leaders > await run.http.batches("none", REQUEST_TIMEOUT_S)
