"""Queries other nodes for what only they know, outside the engine.

The results are for display and for an operator's commands, so a node that does not respond in time,
or responds with garbage, is left out.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, cast

import msgspec
import structlog
import trio

from runtime.node.network.network import Network, PeerRejected, PeerUnreachable

WITHIN: Final = 2.0
"""Seconds for which a query waits for each peer's response."""


log = structlog.stdlib.get_logger("transport")


class PeerQuery[T]:
    """One type of query between nodes, identified by ``name``. This object sends it to peers, and
    also responds to theirs with ``answer(subject)``. ``kind`` is the type of the response, and
    ``me`` is this node's peer id."""

    def __init__(
        self,
        network: Network,
        me: str,
        name: str,
        kind: type[T],
        answer: Callable[[str], T | Awaitable[T]],
    ) -> None:
        self._network = network
        self._me = me
        self._name = name
        self._kind = kind
        self._answer = answer
        network.serve(name, self._serve)

    async def _serve(self, _sender: str, subject: bytes) -> bytes:
        return msgspec.msgpack.encode(await self._own(subject.decode(errors="replace")))

    async def _own(self, subject: str) -> T:
        answer = self._answer(subject)
        return cast("T", await answer if inspect.isawaitable(answer) else answer)

    async def send(self, peers: Iterable[str], subject: str = "") -> dict[str, T]:
        """Query the peers concurrently, and return the responses that arrived in time, by peer id.
        This node may be among the peers."""
        answers: dict[str, T] = {}

        async def query_peer(peer: str) -> None:
            try:
                response = await self._network.request(peer, self._name, subject.encode(), WITHIN)
                answers[peer] = msgspec.msgpack.decode(response, type=self._kind)
            except (
                PeerUnreachable,
                PeerRejected,
                msgspec.MsgspecError,
                UnicodeDecodeError,
            ) as error:
                log.debug("peer left out", query=self._name, peer=peer, because=str(error))

        async with trio.open_nursery() as nursery:
            # Compute this node's own response last, so that it does not delay the requests to the
            # others.
            for peer in sorted(peers, key=lambda peer: (peer == self._me, peer)):
                if peer == self._me:
                    answers[peer] = await self._own(subject)
                else:
                    nursery.start_soon(query_peer, peer)
        return answers
