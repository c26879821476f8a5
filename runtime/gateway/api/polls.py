"""Passes the long polls of a worker to its node.

Followers at one cursor send the same poll, so the node gets it once, and they share its response. A
follower that joins a poll gets an empty response when the wait of the first one is over. A poll
ends within a second of its client's leaving, or of the revocation of its credential. The node stops
waiting when the last client has gone.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

import orjson
from attrs import define, field
from msgspec.structs import replace

from runtime.common.operations.declaration import Operation
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.gateway.routing.queues import Queues

SWEEP_S: Final = 1.0


@define(eq=False)
class _Poll:
    """One request to the node, and the calls that wait for its response."""

    task: asyncio.Task[bytes]
    waiters: dict[asyncio.Future[bytes], Call] = field(factory=dict[asyncio.Future[bytes], Call])


class Polls:
    """The long polls of one worker."""

    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        self._polls: dict[object, _Poll] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def run(self, operation: Operation[Any], call: Call, arguments: bytes) -> bytes:
        """Return the body of the node's response. Raises :class:`ApiError`."""
        given = orjson.loads(arguments)
        # A request that does not wait must see all writes before it, so it cannot join another.
        if not (given.get("wait") and (given.get("after") or given.get("since"))):
            return await self._queues.operate(operation, call, arguments)
        call.check()
        loop = asyncio.get_running_loop()
        key = (operation.name, arguments, call.caller.who)
        if (poll := self._polls.get(key)) is None:
            # The poll outlives the credential of its first call. Each call checks its own.
            shared = replace(call, caller=call.caller.unchecked())
            task = loop.create_task(self._queues.operate(operation, shared, arguments))
            poll = self._polls[key] = _Poll(task)
            task.add_done_callback(partial(self._answered, key, poll))
        if self._timer is None:
            self._timer = loop.call_later(SWEEP_S, self._sweep)
        answer = loop.create_future()
        poll.waiters[answer] = call
        try:
            return await answer
        finally:
            del poll.waiters[answer]
            if not poll.waiters and not poll.task.done():
                del self._polls[key]
                poll.task.cancel()

    def _answered(self, key: object, poll: _Poll, task: asyncio.Task[bytes]) -> None:
        if self._polls.get(key) is poll:
            del self._polls[key]
        if task.cancelled():
            return
        error = task.exception()
        for answer in poll.waiters:
            if not answer.done():
                answer.set_exception(error) if error else answer.set_result(task.result())

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(SWEEP_S, self._sweep) if self._polls else None
        for poll in self._polls.values():
            for answer, call in poll.waiters.items():
                try:
                    call.check()
                except ApiError as problem:
                    if not answer.done():
                        answer.set_exception(problem)
