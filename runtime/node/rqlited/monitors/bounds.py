"""Kills an rqlited that uses too much memory or disk.

A limit must end a process, never a statement (P37): a statement that fails on one replica makes it
diverge, whereas a killed process replays its log and misses nothing.

One transaction can take gigabytes of disk. So when space is short, the processes that took it are
killed first and their files removed, while the others keep serving. If no process is to blame, all
replicas of replicated databases are killed before the disk is full
(:mod:`runtime.common.machine.reserve`). The *reserve* is the disk space that the node keeps free,
and there is a *shortage* while less than that is free.

Memory is limited only once a process is ready, since it must be able to replay its log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog

from protocol.cluster.placement import BYTES_PER_REPLICA
from runtime.common.machine import processes, timeouts
from runtime.common.machine.reserve import DiskReserve
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 0.25
"""Seconds between two checks. A transaction can write half a gigabyte in this time, so the disk
reserve must be larger than that."""
GROWTH: Final = 1.5
"""A process may use this many times the memory that it had when it became ready, even if that
exceeds ``max_memory``."""
REPORT_CHANGE: Final = 1 / 32
"""The engine is notified when free space has changed by this fraction."""

log = structlog.stdlib.get_logger("rqlited")


class BoundsMonitor:
    """Enforces the disk reserve, and ``max_memory`` bytes per process. ``on_shortage(reason)`` is
    called when writes must be rejected, and with "" when that ends. ``on_room(short, spare,
    stored, exhausted)`` reports notable changes of the fields of
    :class:`protocol.inputs.DiskChanged`. ``stored()`` returns the bytes of all replicas."""

    def __init__(
        self,
        supervisor: Supervisor,
        reserve: DiskReserve,
        max_memory: int,
        on_shortage: Callable[[str], None],
        on_room: Callable[[bool, int, int, bool], None] = (
            lambda _short, _spare, _stored, _exhausted: None
        ),
        stored: Callable[[], int] = lambda: 0,
    ) -> None:
        self._supervisor = supervisor
        self._reserve = reserve
        self._max_memory = max_memory
        self._on_shortage = on_shortage
        self._on_room = on_room
        self._stored = stored
        self._wal_bytes: dict[Run, int] = {}
        """The size of each run's write-ahead log at its last check."""
        self._worklist = supervisor.worklists.create(lambda run: self._wal_bytes.pop(run, None))
        self._reported: tuple[bool, int, int, bool] | None = None
        self.shortage = ""
        """Why writes are rejected, or empty."""

    async def run(self) -> None:
        while True:
            self.check()
            await timeouts.sleep_until_poll(INTERVAL_S)

    def check(self) -> None:
        shortage = self._reserve.shortage()
        if shortage and self._kill_disk_hogs(shortage):
            return  # There may be enough disk space again at the next check.
        if bool(shortage) != bool(self.shortage):
            if shortage:
                log.warning("writes rejected", because=shortage)
            else:
                log.info("writes accepted again")
            self._on_shortage(shortage)
        self.shortage = shortage
        runs = self._worklist.take()
        for run in runs:
            self._wal_bytes[run] = wal.size if (wal := run.wal_state) else 0
            run.bound_snapshot_memory()
        self._report_space(bool(shortage))
        # A paused replica would write as soon as it is resumed, so a shortage concerns all.
        for run in self._supervisor.running() if shortage else runs:
            disk_error = shortage and self._reserve.critical(run.spec.incarnation)
            if disk_error and run.spec.replicated:
                run.abort("disk", disk_error)
            elif run.ready and not run.paused:
                self._limit_memory(run)

    def _report_space(self, short: bool) -> None:
        """Report the free space to the engine if it has changed notably. Twice the size of the
        write-ahead logs counts as used already, because the next snapshot writes their contents
        twice more."""
        needed_by_snapshots = 2 * sum(self._wal_bytes.values())
        spare = max(0, self._reserve.spare() - needed_by_snapshots)
        reported = self._reported
        stored = self._stored()
        exhausted = short and self._reserve.exhausted()
        if (
            reported is None
            or short != reported[0]
            or exhausted != reported[3]
            or abs(spare - reported[1]) > spare * REPORT_CHANGE
            or stored // BYTES_PER_REPLICA != reported[2] // BYTES_PER_REPLICA
        ):
            self._reported = short, spare, stored, exhausted
            self._on_room(short, spare, stored, exhausted)

    def _kill_disk_hogs(self, shortage: str) -> bool:
        """Kill each rqlited of a replicated database whose WAL is at least half as large as the
        reserve. Returns True if the caller should wait for the space that this frees. A database
        without a healthy majority is spared: it would restart here, and take the space again."""
        hogs = {
            run: taken
            for run in self._supervisor.running()
            if run.spec.replicated and not self._reserve.is_needed_by(run.spec.incarnation)
            if (taken := run.files.wal_bytes) >= self._reserve.wanted // 2
        }
        not_yet_killed = [run for run in hogs if not run.killed]
        for run in not_yet_killed:
            run.abort("disk", f"its write-ahead log took {hogs[run] >> 20} MiB; {shortage}")
        return bool(not_yet_killed) or any(
            not self._reserve.critical(run.spec.incarnation) for run in hogs
        )

    def _limit_memory(self, run: Run) -> None:
        assert run.process is not None
        # rqlited maps its whole Raft log, but the kernel can drop those pages at any time.
        used = processes.anonymous_bytes(run.process.pid)
        run.memory_limit = run.memory_limit or max(self._max_memory, round(GROWTH * used))
        if used > run.memory_limit:
            run.abort(
                "crashed",
                f"rqlited took {used >> 20} MiB of memory; rqlite.max_memory is "
                f"{self._max_memory >> 20} MiB",
            )
