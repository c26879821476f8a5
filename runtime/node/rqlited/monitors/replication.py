"""Ends the term of a leader that has stopped replicating to this node's follower.

In hashicorp/raft 1.7, a leader's pipeline to a follower can deadlock after that follower has
rejected entries, as it does after one failed write to its log (hashicorp/raft#612). The database is
then a replica short, and takes no writes if the other follower fails. Only a new term replaces the
pipeline.

A follower is *stuck* if it lacks batches that its leader has, and its files do not change. This
monitor then makes the follower advance to the next term, but only once. The leader's node keeps
checking a follower that is behind, so it finds that term, and the leader steps down. If the files
do not change after that either, the stall has another cause, and more elections would only disturb
clients.

To compare the two, the monitor sends a request to the leader, which resumes a paused one. So this
also helps a follower whose leader was paused before it had announced its last commit.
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
"""A follower counts as stuck once it has been behind without any progress for this many seconds.
That exceeds the 10.24 s for which a healthy leader may wait before it retries a follower that has
failed."""
REQUEST_TIMEOUT_S: Final = 3.0
CHECKED_WITHIN_S: Final = 1.75
"""A leader's node contacts a follower that is behind at least once in this many seconds, so a
paused follower that has been idle for longer is not behind. The time is well below half of
:data:`INTERVAL_S`, so that the checks of two followers do not keep triggering each other."""

log = structlog.stdlib.get_logger("rqlited")


@define
class _Stall:
    """A time during which a follower's files have not changed."""

    progress: object
    behind_since: float = math.inf
    """When the leader was first seen to have applied more write batches than this follower, on the
    clock of :func:`timeouts.now`."""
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
        if not _may_be_behind(run):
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
                # The request has resumed the leader, whose node now contacts this follower. Forget
                # the stall: if a busy node makes that contact late, the next round would otherwise
                # take it for a sign of being behind, and resume the leader again.
                del self._stalls[run]
                return
            stall.behind_since = min(stall.behind_since, now)
            # The leader of a large database may need long to begin sending its snapshot.
            if (seconds := now - stall.behind_since) >= STUCK_AFTER_S + run.snapshot_extra_s:
                because = f"its leader has sent it no entries for {seconds:.0f} s"
                log.warning("follower stuck", database=run.files.name, because=because)
                stall.has_ended_term = await raft.raise_term(run)


def _may_be_behind(run: Run) -> bool:
    """Return whether this is a serving follower that may be behind its leader. A paused follower
    that nobody has contacted recently is not, because the leader's node keeps checking those that
    are."""
    if not run.is_serving or run.quiet or run.leader in (None, "", run.spec.node_id):
        return False
    return not run.paused or run.usage.idle_s() < CHECKED_WITHIN_S


def _progress(files: ReplicaFiles) -> object:
    """Return a value that changes while a follower receives or applies entries or a snapshot."""
    return raft_log.end_of(files), files.wal_state, incoming_bytes(files), files.restored_bytes


async def _is_behind(run: Run) -> bool:
    """Return whether the leader has applied more write batches than this follower. Raises
    :class:`RqliteError`."""
    leader_batches = await run.http.batches("weak", REQUEST_TIMEOUT_S)
    return leader_batches > await run.http.batches("none", REQUEST_TIMEOUT_S)
