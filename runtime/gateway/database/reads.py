"""Sends the reads of a database to its sandbox in groups.

A message to a sandbox, the switch to its process and its check for new commits cost several times
as much as a point read. So the reads that arrive while one group runs form the next one.

A read that is not quick leaves its group, and runs alone in another process. The sandbox measures
that in CPU time, because on a busy machine all reads would otherwise leave, and make it busier.
After any failure of a group, too, its reads run alone, and each gets the error that is its own.
Reads have no effect, so it is safe to repeat them.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from typing import Final

from cachetools import FIFOCache
from msgspec import Struct

from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import GROUP, QUICK_S, Outcome, Reply, Request, SandboxJob
from runtime.gateway.pool.sandboxes import Sandboxes, Source, restrict

_GROUP_S: Final = 5.0
"""A sandbox that has not answered a group by then waits for a disk, or is stopped."""
_GROUP_BYTES: Final = 1 << 20
_SLOW_TEXTS: Final = 256
_PARALLEL: Final = len(os.sched_getaffinity(0))
"""The most groups of one database that run at a time."""


class _Read(Struct):
    call: Call
    request: Request
    answer: asyncio.Future[Outcome | None]
    """The outcome of the read, or None if the read must run again alone."""


class Reads:
    """The reads of one run of a local replica. None of them sees a state with fewer than
    ``baseline`` batches."""

    def __init__(
        self, sandboxes: Sandboxes, app: str, name: str, source: Source, baseline: int
    ) -> None:
        self._sandboxes = sandboxes
        self._source = source
        self._baseline = baseline
        self._tenant = app, name
        self._loop = asyncio.get_running_loop()
        self._queue = deque[_Read]()
        self._draining: set[asyncio.Task[None]] = set()
        self._size = GROUP
        """The most reads in the next group. It follows how many a sandbox has had time for."""
        self._slow = FIFOCache[int, None](_SLOW_TEXTS)
        """Hashes of the texts that were not quick the last time. They join no group."""

    async def run(self, call: Call, request: Request, batches: int = 0) -> Reply:
        """Run a request that needs no write lock, on a state that is at least as new as this call
        and has at least so many ``batches``. Raises :class:`Retry` and :class:`ApiError`."""
        if not batches and not self._is_slow(request):
            answer = self._loop.create_future()
            self._queue.append(_Read(call, request, answer))
            if not self._draining:
                self._draining.add(self._loop.create_task(self._drain()))
            if (outcome := await answer) is not None:
                return Reply("done", [outcome])
            if self._loop.time() >= call.deadline:
                raise ApiError("query-timeout", call.too_late)
        reply = await self._sandboxes.read(
            call, request, self._source, max(batches, self._baseline)
        )
        self._remember(request, reply)
        return reply

    def _is_slow(self, request: Request) -> bool:
        return bool(self._slow) and request.texts() in self._slow

    def _remember(self, last: Request, reply: Reply) -> None:
        """Note whether the last request of a reply was slow. No request begins in a group that has
        taken half of :data:`QUICK_S`, so the last one has taken the rest."""
        if reply.cpu_s >= QUICK_S:
            self._slow[last.texts()] = None
        elif self._slow:
            self._slow.pop(last.texts(), None)

    async def _drain(self) -> None:
        try:
            while self._queue:
                group = self._next_group()
                if self._queue and len(self._draining) < _PARALLEL:
                    self._draining.add(self._loop.create_task(self._drain()))
                if group:
                    await self._run_group(group)
        finally:
            self._draining.discard(asyncio.current_task(self._loop))

    def _next_group(self) -> list[_Read]:
        group: list[_Read] = []
        size = 0
        while self._queue and len(group) < self._size and size < _GROUP_BYTES:
            read = self._queue.popleft()
            restrict(read.request, read.call)
            if read.request.seconds > 0 and not self._is_slow(read.request):
                group.append(read)
                size += len(read.call.body)
            elif not read.answer.done():
                read.answer.set_result(None)
        return group

    async def _run_group(self, group: list[_Read]) -> None:
        """Run a group. Afterwards each read has its outcome, is left to run alone, or is back at
        the head of the queue."""
        requests = [read.request for read in group]
        job = SandboxJob(self._source.name, requests, batches=self._baseline, quick=True)
        deadline = self._loop.time() + _GROUP_S
        outcomes: list[Outcome | None]
        try:
            reply = await self._sandboxes.run(self._tenant, self._source, job, (), deadline)
        except Exception:  # noqa: BLE001 (whichever read has caused it raises it again)
            # The queued reads run alone too, so that they do not wait for one failure after
            # another.
            group += self._queue
            self._queue.clear()
            outcomes = [None] * len(group)
        else:
            self._remember(group[len(reply.outcomes) - 1].request, reply)
            outcomes = [*reply.outcomes]
            if reply.status != "done":
                outcomes[-1] = None
        for read, outcome in zip(group, outcomes, strict=False):
            if not read.answer.done():
                read.answer.set_result(outcome)
        self._queue.extendleft(reversed(group[len(outcomes) :]))
        self._size = len(outcomes) if len(outcomes) < len(group) else min(2 * self._size, GROUP)
