"""Repairs a running replica that has missed a batch, or has a damaged page.

The gateway reports what its sandboxes find. Nobody reads a follower, so this monitor also compares
each running replica with its log (:meth:`Run.verify`), and checks that its file can be read. It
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

from runtime.common.machine import lookup, threads, timeouts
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
"""A damaged replica is restarted at most once in this many seconds. In between, it goes on serving
the pages that are intact."""
REBUILD_S: Final = 120.0
"""A damaged replica is rebuilt from the other members at most once in this many seconds, since the
member that it is copied from may be damaged too."""
MEMORY_S: Final = 3600.0
"""If a replica is found damaged again within this many seconds of a restart for damage, that
restart has not helped. The replica is then rebuilt from the other members, provided that there are
at least two of them, and that :data:`REBUILD_S` allows it."""
INCOMPARABLE_S: Final = 5.0
"""A replica is restarted if its file could not be compared with its Raft log for this many seconds,
because it can confirm no write meanwhile. When rqlited itself replaces its files, that takes only
milliseconds."""


class DamageMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._restarted: dict[str, float] = {}
        self._rebuilt: dict[str, float] = {}
        """The time of each replica's last rebuild on trio's clock, by incarnation. ``_restarted``
        has the same for restarts."""
        self._intact: dict[Run, WalState | None] = {}
        """The size and modification time that each run's write-ahead log had at the last check that
        found no damage."""
        self._incomparable: dict[Run, float] = {}
        """For each run whose file cannot be compared with its Raft log, the time of the first
        failed attempt, on the clock of :func:`timeouts.now`."""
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
        """Verify the run's snapshot if it is marked as suspect. If it is damaged, kill rqlited, so
        that it cannot send the snapshot to another member. The next start replaces the snapshot."""
        try:
            if lookup.exists(run.files.suspect):
                self._snapshot_worklist.keep(run)
                async with run.snapshot_lock:
                    # Skip a run that has been killed, because the reason may be a failed sync of
                    # this snapshot.
                    if not run.killed:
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
        is_untouched = run.watch_files()
        state = run.wal_state
        unchanged = is_untouched and run in self._intact and state == self._intact[run]
        # A replica is paused only once it has applied its log.
        if unchanged and (run.paused or run.has_applied_log()):
            return
        self._worklist.keep(run)
        self._intact.pop(run, None)
        since = self._incomparable.pop(run, None)
        try:
            if not (run.paused and is_untouched):
                await run.verify()
            await threads.run(_check_readable, run.files, abandon_on_cancel=True)
        except OSError, FilesReplaced, ViewLost:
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
        """Handle a report that this node's running replica of a database is damaged. If ``because``
        gives a reason, restart or rebuild the replica. If it is empty, only run the next check of
        the replicas against their logs at once."""
        if (run := self._supervisor.run_of(incarnation)) is None:
            return
        if because:
            self._repair(run, because)
        else:
            self._due.set()

    def _repair(self, run: Run, because: str) -> None:
        # The reader that has found the damage does not know its cause. If another program has
        # changed the files, the disk is not to blame, and a restart is enough.
        with suppress(OSError, FilesReplaced, ViewLost, outer.Damaged):
            try:
                run.guard.check_contents()
            except outer.Touched as touch:
                run.end_touched(str(touch))
        if not run.is_serving:
            return
        incarnation = run.spec.incarnation
        now = trio.current_time()
        since_restart_s = now - self._restarted.get(incarnation, -math.inf)
        since_rebuild_s = now - self._rebuilt.get(incarnation, -math.inf)
        if since_restart_s < MEMORY_S and since_rebuild_s > REBUILD_S and len(run.spec.sources) > 1:
            del self._restarted[incarnation]
            self._rebuilt[incarnation] = now
            run.end_damaged("data_damaged", because)
        elif since_restart_s > RESTART_S:
            self._restarted[incarnation] = now
            run.end_damaged("crashed", because)


def _check_readable(files: ReplicaFiles) -> None:
    with outer.opened(files.database, files.wal, files.wal_index):
        pass
