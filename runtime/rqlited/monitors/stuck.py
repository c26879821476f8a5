"""Finds an rqlited that works but does not answer.

The reason may be a write without end, or a log that holds one and is replayed (F90). This watch
reports the process and what can be seen of it. It ends nothing, since a write that only takes long
looks the same. Nor does it cost a database anything that sleeps or idles.

A process that keeps using the processor is asked for a strong read, which passes only after
everything before it was applied. An idle process is never asked, since each such read adds an entry
to its log."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import define, frozen

from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 5.0
CORES: Final = 0.2
"""Processors in use between two looks that make a process suspicious. (An idle one uses 0.01 to
0.12.)"""
REQUEST_TIMEOUT_S: Final = 3.0
REPORT_AFTER_S: Final = 10.0
"""Seconds without an answer until the process is reported."""

log = structlog.stdlib.get_logger("rqlited")


@frozen
class Stuck:
    """A process that works but does not answer."""

    pid: int
    seconds: float
    """For how long it has answered nothing that must wait for its writes."""
    cores: float
    """Processors that it uses."""


@define(eq=False)
class _Sample:
    pid: int
    at: float
    cpu: float
    cores: float = 0.0
    unresponsive_since: float | None = None
    reported: bool = False


class StuckMonitor:
    """Watches all processes of a supervisor."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._seen: dict[str, _Sample] = {}

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self.check()
            await trio.sleep(INTERVAL_S)

    def found(self) -> dict[str, Stuck]:
        """The reported processes, by incarnation."""
        now = trio.current_time()
        return {
            incarnation: Stuck(seen.pid, now - seen.unresponsive_since, seen.cores)
            for incarnation, seen in self._seen.items()
            if seen.unresponsive_since is not None and seen.reported
        }

    async def check(self) -> None:
        """Look once at all processes."""
        now, pids = trio.current_time(), self._supervisor.pids()
        used = self._supervisor.resources()
        for run in self._supervisor.running():
            if run.quiet or now - run.progressed < INTERVAL_S:  # it hibernates, or restores (F391)
                used.pop(run.spec.incarnation, None)
        for exited in [key for key, seen in self._seen.items() if pids.get(key) != seen.pid]:
            del self._seen[exited]
        async with trio.open_nursery() as nursery:
            for incarnation, resources in used.items():
                seen = self._seen.setdefault(
                    incarnation, _Sample(pids[incarnation], now, resources.cpu)
                )
                if now > seen.at:
                    seen.cores = (resources.cpu - seen.cpu) / (now - seen.at)
                    seen.at, seen.cpu = now, resources.cpu
                if seen.cores >= CORES or seen.unresponsive_since is not None:
                    nursery.start_soon(self._probe, incarnation, seen)

    async def _probe(self, incarnation: str, seen: _Sample) -> None:
        began = trio.current_time()
        answer = await self._supervisor.probe(incarnation, strong=True, timeout=REQUEST_TIMEOUT_S)
        if answer.ok:
            if seen.reported:
                log.info("database answers again", incarnation=incarnation, pid=seen.pid)
            seen.unresponsive_since, seen.reported = None, False
            return
        seen.unresponsive_since = (
            began if seen.unresponsive_since is None else seen.unresponsive_since
        )
        if not seen.reported and trio.current_time() - seen.unresponsive_since >= REPORT_AFTER_S:
            seen.reported = True
            log.warning(
                "database stuck",
                incarnation=incarnation,
                pid=seen.pid,
                cores=round(seen.cores, 1),
                because="it uses the processor and answers no strong read: a write that takes "
                "very long, or never ends",
                invariant="F90",
            )
