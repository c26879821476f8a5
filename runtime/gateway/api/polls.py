"""Passes the long polls of a worker to its node.

Clients that follow a database's changes from the same cursor send identical polls. The node gets
such a poll only once, and the clients share its response. A client that joins a running poll gets
an empty response when the first client's wait is over. A client's poll ends within a second after
it disconnects, or its credential is revoked. The node stops waiting when the last client has gone.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

import orjson
from attrs import define, field
from msgspec.structs import replace

from runtime.common.operations.changes import LONG_POLL_S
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
    """Passes the long polls of one worker to its node, and merges identical polls into one
    request."""

    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        self._polls: dict[object, _Poll] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def run(self, operation: Operation[Any], call: Call, arguments: bytes) -> bytes:
        """Have the node run an operation that may wait for changes, and return the body of its
        response. If an identical poll is already waiting, share its response. Raises
        :class:`ApiError`."""
        options = orjson.loads(arguments)
        # A request that does not wait must see all writes that precede it, so it cannot share the
        # response of a poll that began earlier.
        if not (options.get("wait") and (options.get("after") or options.get("since"))):
            return await self._queues.operate(operation, call, arguments)
        call.check()
        loop = asyncio.get_running_loop()
        arguments = orjson.dumps(options | {"wait": min(options["wait"], LONG_POLL_S)})
        key = (operation.name, arguments, call.caller.who)
        if (poll := self._polls.get(key)) is None:
            # The shared poll must go on if the credential of its first caller is revoked. `_sweep`
            # checks the credential of each waiting call instead.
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
            if answer.done():
                continue
            if error:
                answer.set_exception(error)
            else:
                answer.set_result(task.result())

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
