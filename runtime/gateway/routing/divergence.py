"""Asks the other members how many batches they have, so that a leader can compare itself.

rqlited treats a full disk as the result of a statement, and continues. A replica that has missed a
batch in this way may be elected. Its reads would be stale, and the other members would not apply
the writes that it acknowledges (:meth:`Replica.compare`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import msgspec
import orjson
from attrs import Factory, frozen

from runtime.gateway.calls import Call, Caller
from runtime.gateway.frames import Gate, Hop, ReplicaDamaged
from runtime.gateway.log import Log
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.forwarding import Forwarding, NotEntered
from runtime.gateway.routing.queues import Queues

ENDPOINT: Final = "position"
WAIT_S: Final = 2.0
"""How long a leader waits for another member's gateway."""
_POLL_S: Final = 0.003


class PositionRequest(msgspec.Struct, frozen=True):
    """Requests a member's position right after the takeover with this number; 0: now."""

    database: str
    writer: int


async def answer(
    position: Callable[[], Awaitable[list[int]]], request: PositionRequest, deadline: float
) -> bytes:
    """The epoch that this takeover has begun here, and the batches before it, as a JSON array.
    ``position`` reads this replica's row of ``state``. Raises :class:`Retry`."""
    while asyncio.get_running_loop().time() < deadline:
        epoch, batches, began, writer = await position()
        if not request.writer:
            return orjson.dumps([epoch, batches])
        if writer == request.writer:
            return orjson.dumps([epoch, began])
        await asyncio.sleep(_POLL_S)
    raise Retry(ApiError("unavailable", "this replica has not applied that takeover"))


@frozen
class DivergenceCheck:
    """The other members of this worker's databases. ``send`` takes frames for the node."""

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
        """What :func:`answer` gives on each other member that responds within :data:`WAIT_S`.
        ``hops``: those that are known so far."""
        clock = asyncio.get_running_loop().time
        body = msgspec.json.encode(PositionRequest(gate.name, writer))
        call = Call(Caller(gate.app), of.request_id, ENDPOINT, body, WAIT_S, clock() + WAIT_S)
        while not hops and clock() < call.deadline:
            await asyncio.sleep(_POLL_S)  # the database has just woken
            hops = await self.others(gate, call.deadline)
        # Tasks, so that the slower responses arrive too, and their connections stay open.
        fetching = [asyncio.create_task(self._fetch(hop, call)) for hop in hops]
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

    async def _fetch(self, hop: Hop, call: Call) -> tuple[int, int] | None:
        try:
            _, body = await self.forwarding.send((hop,), call)
            return msgspec.json.decode(body, type=tuple[int, int])
        except (ApiError, NotEntered, msgspec.MsgspecError):
            return None
