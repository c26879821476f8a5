"""Notices an rqlited of this node that stands still, and has other members answer its queries.

A stopped process, or one whose disk hangs, ends no connection. So its queries would wait until
their time is over, although the other members could answer them in milliseconds (F160). These rules
hold:

- A long statement is never taken for a standstill. While a query waits for its answer, rqlited is
  asked for a sign of life on another connection. It answers this at once, however many statements
  it carries out.
- A moment in which this worker itself did not run does not count: the whole machine may have stood
  still.
- Nothing is given up as long as the node hears no other member that could answer.
- Then reads and writes with an idempotency key are sent to the others, and the outcome of other
  writes is unknown (F86). New queries go to the others at once, until rqlited gives a sign of life,
  or was started again.
"""

from __future__ import annotations

import asyncio
from typing import Final

from runtime.gateway.frames import Gate
from runtime.gateway.routing.gates import Gates
from runtime.gateway.routing.queues import Queues
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Broken, NotSent

SLOW_S: Final = 0.25
"""A query that has waited for so long is a reason to ask for a sign of life, and so often."""
SILENT_S: Final = 1.0
"""A process that gives no sign of life for so long stands still. With ten long statements, on a
machine that had seven times as much to do as it could, it needed 0.3 s at most."""
_STEP_S: Final = 0.1
AGAIN_S: Final = 1.0
"""Time between two questions to the node whether others can answer."""
SIGN: Final = "/readyz?noleader"
"""rqlited answers this as soon as it reads it, without its database or its leader."""


class Liveness:
    """The signs of life of all rqlited processes that one worker sends queries to."""

    def __init__(self, doors: Gates, queues: Queues, upstream: Upstream) -> None:
        self._gates = doors
        self._queues = queues
        self._upstream = upstream
        self._signs = Upstream(2)
        self._watches: dict[str, asyncio.Task[None]] = {}
        """One for each URL that leaves a query without an answer."""
        self._clock = asyncio.get_running_loop().time

    def look(self) -> None:
        """Look for queries that wait for their answers. Call this some times a second."""
        for url in self._upstream.unanswered(SLOW_S) - self._watches.keys():
            if (door := self._gates.at(url)) is not None:
                self._watches[url] = asyncio.create_task(self._watch(door))

    def renewed(self, url: str) -> None:
        """The node has started this rqlited again, or has ended it for good."""
        self._gates.still.discard(url)

    async def _watch(self, door: Gate) -> None:
        """Ask one rqlited for signs of life, until it has answered its queries."""
        url, still = door.url, self._gates.still
        try:
            while url in still or url in self._upstream.unanswered(SLOW_S):
                lives, now = await self._lives(door), self._gates.at(url)
                # Behind a closed door it is just being started again, and does not serve yet.
                if lives and url in still and now is not None and now.open:
                    still.discard(url)
                await asyncio.sleep(SLOW_S)
        finally:
            self._signs.retire(url)
            del self._watches[url]

    async def _lives(self, door: Gate) -> bool:
        """Wait for a sign of life. Meanwhile the others answer, if they can. False: the process has
        ended."""
        sign = asyncio.ensure_future(self._sign(door.url))
        steps = round(SILENT_S / _STEP_S)
        while steps and not sign.done():
            await asyncio.wait((sign,), timeout=_STEP_S)
            steps -= 1
        while not sign.done():
            deadline = self._clock() + AGAIN_S
            others = await self._queues.elsewhere(door.app, door.name, deadline)
            if sign.done():
                break
            if others:
                self._gates.still.add(door.url)
                self._upstream.abandon(door.url)
            else:
                self._gates.still.discard(door.url)
            await asyncio.wait((sign,), timeout=AGAIN_S)
        return sign.result()

    async def _sign(self, url: str) -> bool:
        try:
            async with self._signs.stream(url, SIGN, None) as incoming:
                await incoming.begun
        except (NotSent, Broken):
            return False
        return True
