"""A worker's side of a paused replica (:mod:`protocol.replica.pause`).

A stopped rqlited responds to nothing. So the node confirms reads in its place, and any other
request waits until the node has resumed the process. The node keeps no timer for either: the worker
repeats its request for as long as it waits.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from protocol.workers import ReadPaused, ResumeNeeded
from runtime.sql.gates import Gates, Permit

WAIT_S: Final = 3.0
"""After this long, a request tries the other members, because this node may be cut off from them.
The time is long, since a follower that then stands in has the database resumed."""
_REPEAT_S: Final = 0.1
"""The time until a request is first repeated. It doubles with each repetition."""

_tokens = itertools.count(1)


class PauseWaits:
    """The requests of one worker that wait for one paused replica."""

    def __init__(self, gates: Gates) -> None:
        self._gates = gates
        self._news = asyncio.Event()
        self._confirmed: dict[int, bool] = {}
        """Whether each read that waits has been confirmed, by its token."""

    def on_gate(self) -> None:
        """Wake the requests, because the gate has changed."""
        self._news.set()
        self._news = asyncio.Event()

    def on_confirmed(self, token: int) -> None:
        if token in self._confirmed:
            self._confirmed[token] = True
            self.on_gate()

    async def resumed(self, permit: Permit, deadline: float) -> bool:
        """Have rqlited resumed, and return whether it runs by ``deadline``, in loop time."""
        await self._repeat(permit, ResumeNeeded(0, permit.incarnation), deadline, lambda: False)
        gate = self._gates.of(permit)
        return gate is not None and gate.open and not gate.paused

    async def confirmed(self, permit: Permit, deadline: float, *, strong: bool) -> bool:
        """Return whether the node confirms that the files have every write that was acknowledged
        before this call (P80). The result is also False if the pause ends first."""
        token = next(_tokens)
        self._confirmed[token] = False
        request = ReadPaused(0, self._gates.worker, permit.incarnation, token, strong)
        try:
            await self._repeat(permit, request, deadline, lambda: self._confirmed[token])
            return self._confirmed[token]
        finally:
            del self._confirmed[token]

    async def _repeat(
        self,
        permit: Permit,
        request: ResumeNeeded | ReadPaused,
        deadline: float,
        done: Callable[[], bool],
    ) -> None:
        """Send the request to the node until it is ``done``, or the gate is closed or not
        paused."""
        clock = asyncio.get_running_loop().time
        deadline, repeat_at, interval = min(deadline, clock() + WAIT_S), 0.0, _REPEAT_S
        while not done() and clock() < deadline:
            gate = self._gates.of(permit)
            if gate is None or not (gate.open and gate.paused):
                return
            if clock() >= repeat_at:
                self._gates.send(request)
                repeat_at, interval = clock() + interval, 2 * interval
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(repeat_at, deadline)):
                    await self._news.wait()
