"""Reports an rqlited that uses the CPU but does not respond, as in an endless write (F90).

It kills nothing, since a merely slow write looks the same. A busy process is probed with a strong
read, which passes only after all earlier entries are applied. Idle ones are not probed, since each
probe adds a log entry."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import define, frozen

from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 5.0
CORES: Final = 0.2
"""A process that uses this many cores is probed. An idle one uses 0.01 to 0.12."""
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
    """The number of cores that it uses."""


@define(eq=False)
class _Sample:
    pid: int
    at: float
    cpu: float
    cores: float = 0.0
    unresponsive_since: float | None = None
    reported: bool = False


class StuckMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._seen: dict[str, _Sample] = {}

    async def run(self) -> None:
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
                because="it uses the CPU and answers no strong read: a write that takes "
                "very long, or never ends",
                invariant="F90",
            )
