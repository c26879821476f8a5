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
STALL_S: Final = 1.0
"""A process that gives no sign of life for so long stands still. With ten long statements, on a
machine that had seven times as much to do as it could, it needed 0.3 s at most."""
_STEP_S: Final = 0.1
AGAIN_S: Final = 1.0
"""Time between two questions to the node whether others can answer."""
PROBE: Final = "/readyz?noleader"
"""rqlited answers this as soon as it reads it, without its database or its leader."""


class StallDetector:
    """The signs of life of all rqlited processes that one worker sends queries to."""

    def __init__(self, gates: Gates, queues: Queues, upstream: Upstream) -> None:
        self._gates = gates
        self._queues = queues
        self._upstream = upstream
        self._probes = Upstream(2)
        self._monitors: dict[str, asyncio.Task[None]] = {}
        """One for each URL that leaves a query without an answer."""
        self._clock = asyncio.get_running_loop().time

    def poll(self) -> None:
        """Look for queries that wait for their answers. Call this some times a second."""
        for url in self._upstream.unanswered(SLOW_S) - self._monitors.keys():
            if (gate := self._gates.at(url)) is not None:
                self._monitors[url] = asyncio.create_task(self._monitor(gate))

    def renewed(self, url: str) -> None:
        """The node has started this rqlited again, or has ended it for good."""
        self._gates.stalled.discard(url)

    async def _monitor(self, gate: Gate) -> None:
        """Ask one rqlited for signs of life, until it has answered its queries."""
        url, stalled = gate.url, self._gates.stalled
        try:
            while url in stalled or url in self._upstream.unanswered(SLOW_S):
                alive, now = await self._is_alive(gate), self._gates.at(url)
                # Behind a closed door it is just being started again, and does not serve yet.
                if alive and url in stalled and now is not None and now.open:
                    stalled.discard(url)
                await asyncio.sleep(SLOW_S)
        finally:
            self._probes.retire(url)
            del self._monitors[url]

    async def _is_alive(self, gate: Gate) -> bool:
        """Wait for a sign of life. Meanwhile the others answer, if they can. False: the process has
        ended."""
        probe = asyncio.ensure_future(self._probe(gate.url))
        steps = round(STALL_S / _STEP_S)
        while steps and not probe.done():
            await asyncio.wait((probe,), timeout=_STEP_S)
            steps -= 1
        while not probe.done():
            deadline = self._clock() + AGAIN_S
            others = await self._queues.elsewhere(gate.app, gate.name, deadline)
            if probe.done():
                break
            if others:
                self._gates.stalled.add(gate.url)
                self._upstream.abandon(gate.url)
            else:
                self._gates.stalled.discard(gate.url)
            await asyncio.wait((probe,), timeout=AGAIN_S)
        return probe.result()

    async def _probe(self, url: str) -> bool:
        try:
            async with self._probes.stream(url, PROBE, None) as incoming:
                await incoming.begun
        except (NotSent, Broken):
            return False
        return True
