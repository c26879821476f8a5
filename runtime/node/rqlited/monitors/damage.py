"""Repairs a running replica that has missed a batch, or has a damaged page.

The gateway reports what its sandboxes find. Nobody reads a follower, so this monitor also compares
each running replica with its log (:meth:`Run.verify`), and checks its head. It
also verifies the snapshots that are suspect.

rqlited builds its database file from its snapshot and its log at each start, and the snapshot is
verified first (:mod:`runtime.node.rqlited.verification`). So a restart repairs most damage. It also
makes another member the leader. If damage is found again, the log may have it, and the engine has
the other members rebuild the replica.

What another program has done to the files is neither in the snapshot nor in the log, so a restart
always repairs that (:mod:`runtime.node.rqlited.guard`).
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio

from runtime.common.machine import threads, timeouts
from runtime.common.machine.directories import ReplicaFiles, WalState
from runtime.common.pages import outer
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import verification
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.monitors.pacing import visit
from runtime.node.rqlited.running import Incomparable, Run
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 1.0
RESTART_S: Final = 30.0
"""A replica is restarted at most this often. Its intact pages are served in between."""
REBUILD_S: Final = 120.0
"""A replica is rebuilt at most this often, since the member that it is copied from may be damaged
too."""
MEMORY_S: Final = 3600.0
"""Damage counts as found again for this long after a restart."""
INCOMPARABLE_S: Final = 5.0
"""A replica is restarted if no comparison with its log has been possible for so long, because it
can confirm no write meanwhile. rqlited itself replaces its files within milliseconds."""


class DamageMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._restarted: dict[str, float] = {}
        self._rebuilt: dict[str, float] = {}
        """The time of each replica's last rebuild on trio's clock, by incarnation. ``_restarted``
        has the same for restarts."""
        self._intact: dict[Run, WalState | None] = {}
        """The state of each run's write-ahead log at its last good check."""
        self._incomparable: dict[Run, float] = {}
        """Since when no comparison of each run has been possible, by :func:`timeouts.now`."""
        self._due = trio.Event()
        self._worklist = supervisor.worklists.create(self._forget)
        self._snapshot_worklist = supervisor.worklists.create()

    def _forget(self, run: Run) -> None:
        self._intact.pop(run, None)
        self._incomparable.pop(run, None)

    async def run(self) -> None:
        """Check the replicas at every interval, until cancelled."""
        async with trio.open_nursery() as nursery:
            # A large snapshot takes long to verify, which must not delay the other checks.
            nursery.start_soon(self._keep_verifying_snapshots)
            while True:
                with trio.move_on_at(timeouts.next_poll(INTERVAL_S)):
                    await self._due.wait()
                self._due = trio.Event()
                await self.check()

    async def _keep_verifying_snapshots(self) -> None:
        while True:
            await timeouts.sleep_until_poll(INTERVAL_S)
            await self.verify_snapshots()

    async def verify_snapshots(self) -> None:
        await visit(self._snapshot_worklist.take(), self._verify_snapshot, at_once=1)

    async def _verify_snapshot(self, run: Run) -> None:
        """Kill an rqlited whose suspect snapshot is damaged, so that it sends it to nobody. The
        next start replaces the snapshot."""
        try:
            if run.files.suspect.exists():
                self._snapshot_worklist.keep(run)
                async with run.snapshot_lock:
                    if not run.killed:  # Otherwise a sync may have failed.
                        await verification.verify(run.files)
        except (outer.Damaged, verification.SyncFailed) as damage:
            run.end_damaged("crashed", f"its snapshot: {damage}")
        except OSError:
            pass  # The mark stays, so the next round tries again.

    async def check(self) -> None:
        await visit(self._worklist.take(), self._check)

    async def _check(self, run: Run) -> None:
        if not run.is_serving:
            return
        is_alone = run.watch_files()
        state = run.wal_state
        unchanged = is_alone and run in self._intact and state == self._intact[run]
        # A replica is paused only once it has applied its log.
        if unchanged and (run.paused or run.has_applied_log()):
            return
        self._worklist.keep(run)
        self._intact.pop(run, None)
        since = self._incomparable.pop(run, None)
        try:
            if not (run.paused and is_alone):
                await run.verify()
            await threads.run(_read, run.files, abandon_on_cancel=True)
        except (OSError, FilesReplaced, ViewLost):
            pass  # The next check tries again.
        except Incomparable as error:
            self._incomparable[run] = timeouts.now() if since is None else since
            is_overdue = timeouts.now() - self._incomparable[run] >= INCOMPARABLE_S
            if is_overdue and run.is_serving and run.can_restart:
                run.end_damaged("crashed", str(error))
        except RqliteError as error:
            if isinstance(error.__cause__, outer.Damaged):
                self._repair(run, str(error))
        except outer.Damaged as damage:
            self._repair(run, str(damage))
        else:
            self._intact[run] = state
        if not run.is_serving:
            self._forget(run)  # It may have ended during this check.

    def report(self, incarnation: str, because: str) -> None:
        """Repair this node's replica of a database, if it is running. Without a reason, compare it
        with its log at once."""
        if (run := self._supervisor.run_of(incarnation)) is None:
            return
        if because:
            self._repair(run, because)
        else:
            self._due.set()

    def _repair(self, run: Run, because: str) -> None:
        # A reader sees only the effect. If another program is the cause, the disk is not to blame,
        # and no rebuild is needed.
        with suppress(OSError, FilesReplaced, ViewLost, outer.Damaged):
            try:
                run.guard.check_contents()
            except outer.Touched as touch:
                run.end_touched(str(touch))
        if not run.is_serving:
            return
        incarnation = run.spec.incarnation
        now = trio.current_time()
        restarted = now - self._restarted.get(incarnation, -math.inf)
        rebuilt = now - self._rebuilt.get(incarnation, -math.inf)
        if restarted < MEMORY_S and rebuilt > REBUILD_S and len(run.spec.sources) > 1:
            del self._restarted[incarnation]
            self._rebuilt[incarnation] = now
            run.end_damaged("data_damaged", because)
        elif restarted > RESTART_S:
            self._restarted[incarnation] = now
            run.end_damaged("crashed", because)


def _read(files: ReplicaFiles) -> None:
    with outer.opened(files.database, files.wal, files.wal_index):
        pass
