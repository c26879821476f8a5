"""Ends an rqlited that needs more memory or disk than the machine has for it.

A limit ends a process, never a statement (P37). If a statement meets *out of memory* or *disk
full*, rqlited notes that as its outcome and applies the next one. If this happens on one member
only, its copy lacks a row from then on. A process that was killed applies its log again at its next
start, and misses nothing.

One statement can take gigabytes of the disk, for its changes or for temporary files. So where the
disk runs short, the processes that took it end first, and what they leave behind is removed. The
others serve meanwhile (F146). Only if there is none, all members of replicated databases end before
the disk is full.

Memory is bounded only once a process is ready. Before that it has to apply its log, whatever that
takes, or it would never come back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog
import trio

from protocol.cluster.placement import BYTES_PER_REPLICA
from runtime.machine import processes
from runtime.machine.reserve import DiskReserve
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 0.25
"""Seconds between two looks. In this time a statement can take half a gigabyte of memory, and a
copy as much of the disk, so the reserve has to be larger."""
GROWTH: Final = 1.5
"""A process may always have this many times the memory that it has when it is ready."""
REPORT_CHANGE: Final = 1 / 32
"""By this part the room on the disk has to change before the engine is told."""

log = structlog.stdlib.get_logger("rqlited")


class BoundsMonitor:
    """Watches all processes of a supervisor. ``max_memory`` is in bytes for one process.
    ``on_shortage`` gets the reason why no writes are taken here, or an empty text, whenever that
    changes. ``on_room`` gets whether there is one, the bytes that are free beyond the reserve, and
    the bytes of all replicas (``stored``), also when these have changed by much."""

    def __init__(
        self,
        supervisor: Supervisor,
        reserve: DiskReserve,
        max_memory: int,
        on_shortage: Callable[[str], None],
        on_room: Callable[[bool, int, int], None] = lambda _short, _spare, _stored: None,
        stored: Callable[[], int] = lambda: 0,
    ) -> None:
        self._supervisor = supervisor
        self._reserve = reserve
        self._max_memory = max_memory
        self._on_shortage = on_shortage
        self._on_room = on_room
        self._stored = stored
        self._reported: tuple[bool, int, int] | None = None
        self.shortage = ""
        """Why no writes were taken at the last look, or empty."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            self.check()
            await trio.sleep(INTERVAL_S)

    def check(self) -> None:
        """Look once at the disk and at all processes."""
        shortage = self._reserve.shortage()
        if shortage and self._kill_disk_hogs(shortage):
            return  # there may be enough room again at the next look
        if bool(shortage) != bool(self.shortage):
            if shortage:
                log.warning("no writes are taken", because=shortage, invariant="P37")
            else:
                log.info("writes are taken again")
            self._on_shortage(shortage)
        self.shortage = shortage
        self._report_space(bool(shortage))
        need = self._reserve.critical()
        for run in self._supervisor.running():
            if need and run.spec.replicated:
                run.abort("disk", need)
            elif run.ready:
                self._limit_memory(run)

    def _report_space(self, short: bool) -> None:
        """The next snapshot writes what is in a write-ahead log twice more."""
        due = 2 * sum(run.files.wal_bytes for run in self._supervisor.running())
        spare = max(0, self._reserve.spare() - due)
        reported, stored = self._reported, self._stored()
        if (
            reported is None
            or short != reported[0]
            or abs(spare - reported[1]) > spare * REPORT_CHANGE
            or stored // BYTES_PER_REPLICA != reported[2] // BYTES_PER_REPLICA
        ):
            self._reported = short, spare, stored
            self._on_room(short, spare, stored)

    def _kill_disk_hogs(self, shortage: str) -> bool:
        """End the processes that hold so much that it may be why the disk runs short. Returns
        whether to wait for the room that this makes."""
        hogs = {
            run: taken
            for run in self._supervisor.running()
            if run.spec.replicated and (taken := _temporary_bytes(run)) >= self._reserve.wanted // 2
        }
        living = [run for run in hogs if not run.killed]
        for run in living:
            run.abort("disk", f"its statements took {hogs[run] >> 20} MiB; {shortage}")
        return bool(living) or (bool(hogs) and not self._reserve.critical())

    def _limit_memory(self, run: Run) -> None:
        assert run.process is not None
        used = processes.rss_bytes(run.process.pid)
        run.memory_limit = run.memory_limit or max(self._max_memory, round(GROWTH * used))
        if used > run.memory_limit:
            run.abort(
                "crashed",
                f"a statement took {used >> 20} MiB of memory; rqlite.max_memory is "
                f"{self._max_memory >> 20} MiB",
            )


def _temporary_bytes(run: Run) -> int:
    """Bytes of the disk that statements hold until they end, or until the next snapshot."""
    assert run.process is not None
    return run.files.wal_bytes + processes.unlinked_bytes(run.process.pid)
