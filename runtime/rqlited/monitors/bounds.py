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
from runtime.machine.reserve import Reserve
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

LOOK_S: Final = 0.25
"""Seconds between two looks. In this time a statement can take half a gigabyte of memory, and a
copy as much of the disk, so the reserve has to be larger."""
GROWTH: Final = 1.5
"""A process may always have this many times the memory that it has when it is ready."""
MUCH: Final = 1 / 32
"""By this part the room on the disk has to change before the engine is told."""

log = structlog.stdlib.get_logger("rqlited")


class BoundsWatch:
    """Watches all processes of a supervisor. ``max_memory`` is in bytes for one process.
    ``on_shortage`` gets the reason why no writes are taken here, or an empty text, whenever that
    changes. ``on_room`` gets whether there is one, the bytes that are free beyond the reserve, and
    the bytes of all replicas (``stored``), also when these have changed by much."""

    def __init__(
        self,
        supervisor: Supervisor,
        reserve: Reserve,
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
        self._told: tuple[bool, int, int] | None = None
        self.shortage = ""
        """Why no writes were taken at the last look, or empty."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            self.look()
            await trio.sleep(LOOK_S)

    def look(self) -> None:
        """Look once at the disk and at all processes."""
        shortage = self._reserve.shortage()
        if shortage and self._end_greedy(shortage):
            return  # there may be enough room again at the next look
        if bool(shortage) != bool(self.shortage):
            if shortage:
                log.warning("no writes are taken", because=shortage, invariant="P37")
            else:
                log.info("writes are taken again")
            self._on_shortage(shortage)
        self.shortage = shortage
        self._tell_room(bool(shortage))
        need = self._reserve.need()
        for run in self._supervisor.running():
            if need and run.spec.replicated:
                run.give_up("disk", need)
            elif run.ready:
                self._bound(run)

    def _tell_room(self, short: bool) -> None:
        """The next snapshot writes what is in a write-ahead log twice more."""
        due = 2 * sum(run.place.wal_bytes for run in self._supervisor.running())
        spare = max(0, self._reserve.spare() - due)
        told, stored = self._told, self._stored()
        if (
            told is None
            or short != told[0]
            or abs(spare - told[1]) > spare * MUCH
            or stored // BYTES_PER_REPLICA != told[2] // BYTES_PER_REPLICA
        ):
            self._told = short, spare, stored
            self._on_room(short, spare, stored)

    def _end_greedy(self, shortage: str) -> bool:
        """End the processes that hold so much that it may be why the disk runs short. Returns
        whether to wait for the room that this makes."""
        greedy = {
            run: taken
            for run in self._supervisor.running()
            if run.spec.replicated and (taken := _taken(run)) >= self._reserve.wanted // 2
        }
        living = [run for run in greedy if not run.killed]
        for run in living:
            run.give_up("disk", f"its statements took {greedy[run] >> 20} MiB; {shortage}")
        return bool(living) or (bool(greedy) and not self._reserve.need())

    def _bound(self, run: Run) -> None:
        assert run.process is not None
        used = processes.resident(run.process.pid)
        run.most = run.most or max(self._max_memory, round(GROWTH * used))
        if used > run.most:
            run.give_up(
                "crashed",
                f"a statement took {used >> 20} MiB of memory; rqlite.max_memory is "
                f"{self._max_memory >> 20} MiB",
            )


def _taken(run: Run) -> int:
    """Bytes of the disk that statements hold until they end, or until the next snapshot."""
    assert run.process is not None
    return run.place.wal_bytes + processes.unlinked(run.process.pid)
