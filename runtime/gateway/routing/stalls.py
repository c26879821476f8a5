"""Detects a stalled local rqlited, and sends its queries to other members.

A stopped process, or one whose disk hangs, closes no connection. Its queries would time out,
although other members could serve them in milliseconds.

- A long statement is not a stall. While a query waits, rqlited is probed on another connection,
  which it answers at once however many statements it runs.
- Time in which this worker did not run does not count: the whole machine may have been paused.
  While the node lags, rqlited gets more time too.
- Nothing is abandoned unless another member is live, or this worker has lost its lease. A node that
  hangs does not resume a paused rqlited, so its clients have to go elsewhere.
- When requests are abandoned, reads and writes with an idempotency key go to other members. The
  outcome of any other write is unknown. New queries go to the others until rqlited answers a probe
  or is restarted.
"""

from __future__ import annotations

import asyncio
from typing import Final

from runtime.common.channel.frames import Gate
from runtime.gateway.database.gates import Gates
from runtime.gateway.database.upstream.client import Upstream
from runtime.gateway.database.upstream.connection import Broken, NotSent
from runtime.gateway.routing.queues import Queues

SLOW_S: Final = 0.25
"""rqlited is probed once a query has waited this long for it. This is also the interval between
probes."""
STALL_S: Final = 1.0
"""An rqlited that does not answer a probe for this long counts as stalled. A healthy one needed at
most 0.3 s, even with ten long statements on a machine that was overloaded sevenfold."""
_STEP_S: Final = 0.1
AGAIN_S: Final = 1.0
"""While an rqlited is stalled, the worker asks the node at this interval whether other members can
serve its database."""
PROBE: Final = "/readyz?noleader"
"""The HTTP path with which rqlited is probed. rqlited answers it at once, without using its
database or contacting its leader."""
_PROBE_BYTES: Final = 1 << 16


class StallDetector:
    """Probes the rqlited processes that one worker sends queries to."""

    def __init__(self, gates: Gates, queues: Queues, upstream: Upstream) -> None:
        self._gates = gates
        self._queues = queues
        self._upstream = upstream
        self._probes = Upstream(2)
        self._monitors: dict[str, asyncio.Task[None]] = {}
        """A monitoring task for each rqlited URL that has left a query without a response."""
        self._clock = asyncio.get_running_loop().time

    def poll(self) -> None:
        """Start probing each rqlited at which a query has waited for :data:`SLOW_S`. Call this
        several times a second."""
        for url in self._upstream.unanswered(SLOW_S) - self._monitors.keys():
            if (gate := self._gates.at(url)) is not None:
                self._monitors[url] = asyncio.create_task(self._monitor(gate))

    def renewed(self, url: str) -> None:
        """Stop treating the rqlited at ``url`` as stalled, because the node has restarted it or
        stopped it for good."""
        self._gates.stalled.discard(url)

    async def _monitor(self, gate: Gate) -> None:
        """Probe one rqlited repeatedly, until it is not stalled and has no overdue query."""
        url = gate.url
        stalled = self._gates.stalled
        try:
            while url in stalled or url in self._upstream.unanswered(SLOW_S):
                alive = await self._is_alive(gate)
                current_gate = self._gates.at(url)
                # The stall ends only when the gate is open. Behind a closed gate, rqlited is still
                # being restarted and does not serve yet.
                if alive and url in stalled and current_gate is not None and current_gate.open:
                    stalled.discard(url)
                await asyncio.sleep(SLOW_S)
        finally:
            self._probes.retire(url)
            del self._monitors[url]

    async def _is_alive(self, gate: Gate) -> bool:
        """Send a probe and wait for its response. If it is late, divert queries to other members
        where possible. Return False if the process has exited."""
        probe = asyncio.ensure_future(self._probe(gate.url))
        steps = 0
        while not probe.done() and steps * _STEP_S < self._gates.lag.stretched(STALL_S):
            await asyncio.wait((probe,), timeout=_STEP_S)
            steps += 1
        while not probe.done():
            deadline = self._clock() + AGAIN_S
            others = await self._queues.elsewhere(gate.app, gate.name, deadline)
            if probe.done():
                break
            if others or not self._gates.serving:
                self._gates.stalled.add(gate.url)
                self._upstream.abandon(gate.url)
            else:
                self._gates.stalled.discard(gate.url)
            await asyncio.wait((probe,), timeout=AGAIN_S)
        return probe.result()

    async def _probe(self, url: str) -> bool:
        try:
            await self._probes.send(url, PROBE, None, _PROBE_BYTES)
        except NotSent, Broken:
            return False
        return True
