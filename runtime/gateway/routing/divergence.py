"""Checks at a writer's takeover that this replica has as many batches as another member.

rqlited treats a full disk as the result of a statement, and continues. A replica that has missed a
batch in this way may be elected. Its writes would be computed from stale rows, and overwrite good
ones on all members. So it must not write.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
import orjson
from attrs import Factory, frozen

from runtime.gateway.calls import Call, Caller
from runtime.gateway.frames import Diverged, Gate, Hop
from runtime.gateway.log import Log
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.forwarding import Forwarding, NotEntered
from runtime.gateway.routing.gates import Permit
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.replica import Replica

ENDPOINT: Final = "position"
WAIT_S: Final = 2.0
"""A majority has committed the takeover, so another member's rqlited runs. If no gateway answers
for this long, the writer goes on: the replicas are compared again before the database
hibernates."""
_POLL_S: Final = 0.003


class PositionRequest(msgspec.Struct, frozen=True):
    """Requests a member's position right after the takeover with this number."""

    database: str
    writer: int


async def answer(
    replica: Replica, permit: Permit, request: PositionRequest, deadline: float
) -> bytes:
    """The epoch that this takeover has begun here, and the batches before it, as a JSON array.
    Raises :class:`Retry`."""
    while asyncio.get_running_loop().time() < deadline:
        epoch, _, began, writer = await replica.position(permit, "none", deadline)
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
    send: Callable[[Diverged], None]
    log: Log
    _fetching: set[asyncio.Task[tuple[int, int] | None]] = Factory(
        set[asyncio.Task[tuple[int, int] | None]]
    )

    async def compare(self, gate: Gate, request_id: str, writer: int, own: tuple[int, int]) -> None:
        """``own``: the epoch of a takeover on this replica, and the batches before it. Raises
        :class:`Retry` if another member has more; the node then restarts this rqlited, which
        applies its log again."""
        clock = asyncio.get_running_loop().time
        body = msgspec.json.encode(PositionRequest(gate.name, writer))
        call = Call(Caller(gate.app), request_id, ENDPOINT, body, WAIT_S, clock() + WAIT_S)
        while not (hops := await self._others(gate, call.deadline)):
            if not gate.replicated:
                return
            if clock() > call.deadline:
                break
            await asyncio.sleep(_POLL_S)  # the database has just woken
        # Tasks, so that the slower responses arrive too, and their connections stay open.
        fetching = [asyncio.create_task(self._fetch(hop, call)) for hop in hops]
        self._fetching.update(fetching)
        for task in fetching:
            task.add_done_callback(self._fetching.discard)
        for next_answer in asyncio.as_completed(fetching):
            other = await next_answer
            if other == own:
                return
            if other is not None and (other[0] > own[0] or other[1] > own[1]):
                self.send(Diverged(self.worker, gate.incarnation))
                raise Retry(ApiError("unavailable", "the leader's replica has missed a write"))
        self.log.info("no other member confirms the takeover", database=f"{gate.app}/{gate.name}")

    async def _others(self, gate: Gate, deadline: float) -> tuple[Hop, ...]:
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
