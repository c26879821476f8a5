"""Lets several calls wait for one task, which goes on even if all of them time out."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from attrs import evolve

from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.gateway.pool.sandboxes import seconds_until


class SharedTasks[T]:
    """The running tasks of one kind, each under a key."""

    def __init__(self) -> None:
        self._running: dict[Hashable, asyncio.Task[T]] = {}

    def start(self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Return the task that is running under ``key``, or else a new one for ``work``."""
        if key not in self._running:
            self._running[key] = asyncio.create_task(self._run(key, work))
            self._running[key].add_done_callback(_retrieve_exception)
        return self._running[key]

    async def _run(self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        try:
            return await work()
        finally:
            del self._running[key]


def _retrieve_exception(task: asyncio.Task[Any]) -> None:
    """Keep asyncio from logging the error of a task for which no call waits any more."""
    if not task.cancelled():
        task.exception()


async def result_of[T](task: asyncio.Task[T], call: Call, too_late: ApiError) -> T:
    """Wait for a shared task, and return its result. Raises its error, or ``too_late`` at the
    call's deadline."""
    await asyncio.wait((task,), timeout=seconds_until(call.deadline))
    if not task.done():
        raise too_late
    if isinstance(problem := task.exception(), ApiError):
        # Any doubt concerns the task. The client's own statement has not run.
        raise evolve(problem, may_have_committed=False)
    return task.result()
