"""Sends the reads of a database to its sandbox in groups.

A message to a sandbox, the switch to its process and its check for new commits cost several times
as much as a point read. So the reads that arrive while one group runs form the next one.

A read that exceeds the group's CPU time (:data:`QUICK_S`) leaves its group, and runs alone in
another process. The limit is not on wall time, because on a busy machine all reads would then
leave, and make it busier. If a group fails, its reads also run alone, so that only the read that
has caused the error gets it. Reads have no effect, so it is safe to repeat them.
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
"""The timeout for one group of reads. A sandbox that takes longer is waiting for a disk, or is
stopped."""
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
    """Runs reads on a local replica, in groups where possible. An instance serves one rqlited
    process, and no read sees a state of the database with fewer than ``baseline`` committed
    batches."""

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
        self._group_limit = GROUP
        """The maximum number of reads in the next group. It drops to the number that the last group
        had time for, and doubles after a group that ran completely."""
        self._slow_texts = FIFOCache[int, None](_SLOW_TEXTS)
        """Hashes of the SQL texts of reads that were slow when they last ran. Such a read runs
        alone instead of joining a group."""

    async def run(self, call: Call, request: Request, batches: int = 0) -> Reply:
        """Run a read, and return the sandbox's reply. The read sees everything that the replica had
        applied when this was called, and at least ``batches`` committed batches. Raises
        :class:`Retry` and :class:`ApiError`."""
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
        return bool(self._slow_texts) and request.texts() in self._slow_texts

    def _remember(self, last: Request, reply: Reply) -> None:
        """Record whether ``last``, the last request that ran for this reply, is slow. If the job
        has used :data:`QUICK_S` of CPU time, ``last`` has used at least half of that, because a
        sandbox begins no request of a group after the first half."""
        if reply.cpu_s >= QUICK_S:
            self._slow_texts[last.texts()] = None
        elif self._slow_texts:
            self._slow_texts.pop(last.texts(), None)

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
        while self._queue and len(group) < self._group_limit and size < _GROUP_BYTES:
            read = self._queue.popleft()
            restrict(read.request, read.call)
            if read.request.seconds > 0 and not self._is_slow(read.request):
                group.append(read)
                size += len(read.call.body)
            elif not read.answer.done():
                read.answer.set_result(None)
        return group

    async def _run_group(self, group: list[_Read]) -> None:
        """Run a group of reads in one sandbox. Afterwards each read has its outcome, has got None
        so that its caller runs it alone, or is back at the head of the queue."""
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
        self._group_limit = (
            len(outcomes) if len(outcomes) < len(group) else min(2 * self._group_limit, GROUP)
        )
