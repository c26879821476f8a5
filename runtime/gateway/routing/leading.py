"""Brings a call to the node whose rqlited leads its database.

Only the leader's file is sure to have everything that was acknowledged. A follower's file lacks the
last writes until the next heartbeat.
"""

from __future__ import annotations

import asyncio
from typing import Final

from attrs import define, field

from runtime.gateway.calls import Call
from runtime.gateway.frames import Hop
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.doors import Doors, Passage
from runtime.gateway.routing.forwarding import Forwarding, NotEntered
from runtime.gateway.routing.queries import ForwardedAnswer, Queries
from runtime.gateway.routing.queues import Queues
from runtime.gateway.upstream.connection import Broken, NotSent, TooLarge

_TRIES: Final = 20
"""An election takes some tenths of a second. Between two tries is a pause, which becomes longer."""
_PATIENCE_S: Final = 3.0
_AGAIN_S: Final = 0.05
_REMEMBERED: Final = 10_000


@define(eq=False)
class Leading:
    """The way to the leaders, for one worker."""

    doors: Doors
    queues: Queues
    queries: Queries
    forwarding: Forwarding
    _last: dict[tuple[str, str], str] = field(factory=dict[tuple[str, str], str], init=False)
    """The peer that was found to lead a database; it is asked first."""

    async def way(
        self, call: Call, name: str, *, strong: bool = False
    ) -> Passage | ForwardedAnswer:
        """A passage to the local rqlited, if it leads. Otherwise the whole answer of the member
        that does. ``strong``: a majority has to confirm the lead. Raises :class:`Refusal`."""
        refusal = Refusal("unavailable", "no member leads the database now")
        for refused in range(_TRIES):
            way = await self.queries.way(call, name, refused)
            if isinstance(way, Passage):
                leads = False
                try:
                    leads = await self.queries.leads(call, way, strong=strong)
                except (NotSent, Broken, TooLarge) as error:
                    refusal = Refusal("unavailable", str(error))
                except Refusal as error:  # since the group has just started, nobody leads it yet
                    if error.status < 500:
                        raise
                    refusal = error
                except TimeoutError:
                    raise Refusal("query-timeout", call.too_late) from None
                finally:
                    if not leads:
                        self.doors.leave(way)
                if leads:
                    return way
                if call.caller.forwarded:
                    raise Refusal("not-leading", "this node does not lead the database")
                way = await self.queues.others(call.app, name, call.deadline)
            if not way:
                continue
            try:
                hops = self._first(call.app, name, way)
                return ForwardedAnswer(await self.forwarding.send(hops, call))
            except NotEntered as error:
                if error.refusal.type != "not-leading":
                    refusal = error.refusal
        raise refusal

    def found(self, app: str, name: str, peer: str) -> None:
        """This peer leads the database."""
        if len(self._last) > _REMEMBERED:
            self._last.clear()
        self._last[app, name] = peer

    def _first(self, app: str, name: str, hops: tuple[Hop, ...]) -> tuple[Hop, ...]:
        leader = self._last.get((app, name))
        return tuple(sorted(hops, key=lambda hop: hop.peer != leader))

    async def to(self, call: Call, name: str, peer: str) -> bytes | None:
        """The answer of this peer. None: it cannot be reached, or is no member any more. When the
        database has just woken, this node may not have heard yet that the peer serves it."""
        clock = asyncio.get_running_loop().time
        until = min(call.deadline, clock() + _PATIENCE_S)
        while True:
            for hop in await self.queues.others(call.app, name, call.deadline):
                if hop.peer == peer:
                    try:
                        return await self.forwarding.send((hop,), call)
                    except NotEntered:
                        return None
            if clock() > until:
                return None
            await asyncio.sleep(_AGAIN_S)
