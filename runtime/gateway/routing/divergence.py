"""Asks the other members how many batches they have, so that a leader can compare itself.

rqlited treats a full disk as the result of a statement, and continues. A replica that has missed a
batch in this way may be elected. Its reads would be stale, and the other members would not apply
the writes that it acknowledges (:meth:`Replica.compare`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Final

from attrs import Factory, frozen

from protocol.workers import Hop
from runtime.calls import Call, Caller
from runtime.channel.frames import Gate, ReplicaDamaged
from runtime.gateway.log import Log
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.messages import PositionRequest
from runtime.gateway.routing.queues import Queues
from runtime.problems import ApiError, Retry

WAIT_S: Final = 2.0
"""How long a leader waits for another member's gateway."""
_POLL_S: Final = 0.003


@frozen
class DivergenceCheck:
    """Fetches the positions of the other members of this worker's databases. ``send`` queues a
    frame for the node."""

    worker: int
    queues: Queues
    forwarding: Forwarding
    send: Callable[[ReplicaDamaged], None]
    log: Log
    _fetching: set[asyncio.Task[tuple[int, int] | None]] = Factory(
        set[asyncio.Task[tuple[int, int] | None]]
    )

    def report(self, gate: Gate, because: str) -> None:
        """Have the node repair this replica."""
        self.send(ReplicaDamaged(self.worker, gate.incarnation, because[:200]))

    async def positions(
        self, gate: Gate, hops: tuple[Hop, ...], of: Call, writer: int
    ) -> AsyncIterator[tuple[int, int]]:
        """Yield the position (epoch, batch count) of each other member that responds within
        :data:`WAIT_S`. ``hops`` are the members' gateways as far as they are known."""
        clock = asyncio.get_running_loop().time
        request = PositionRequest(gate.name, writer)
        call = Call(Caller(gate.app), of.request_id, "", b"", WAIT_S, clock() + WAIT_S)
        while not hops and clock() < call.deadline:
            await asyncio.sleep(_POLL_S)  # the database has just woken
            hops = await self.others(gate, call.deadline)
        # Run each request in a task, so that the slower responses are still received after the
        # caller has stopped iterating, and their connections stay open.
        fetching = [asyncio.create_task(self._fetch(hop, call, request)) for hop in hops]
        self._fetching.update(fetching)
        for task in fetching:
            task.add_done_callback(self._fetching.discard)
        for next_answer in asyncio.as_completed(fetching):
            if (other := await next_answer) is not None:
                yield other
        self.log.info("no other member confirms the leader", database=f"{gate.app}/{gate.name}")

    async def others(self, gate: Gate, deadline: float) -> tuple[Hop, ...]:
        """The gateways of the other live members."""
        try:
            return await self.queues.others(gate.app, gate.name, deadline)
        except ApiError:
            return ()

    async def others_take_writes(self, gate: Gate, deadline: float) -> bool:
        """Whether healthy members take the writes while this node is short of disk space."""
        return await self.queues.others_take_writes(gate.app, gate.name, deadline)

    async def _fetch(
        self, hop: Hop, call: Call, request: PositionRequest
    ) -> tuple[int, int] | None:
        try:
            return (await self.forwarding.send((hop,), call, request))[1]
        except (ApiError, Retry):
            return None
