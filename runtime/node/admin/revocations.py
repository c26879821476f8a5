"""Keeps a revoked API key from creating a key or a token that would outlive it (P25).

A node revokes a key by itself, so another node may not know of that. Therefore a creation reads
from a majority, and a revocation waits until a majority has stored it. Those two intersect.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import trio

from protocol.cluster.known_nodes import majority
from protocol.inputs import RevokeKey
from runtime.common.operations.declaration import LOCAL, Identity, Rejected
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode

WAIT_S: Final = 3.0
"""How long a node tries to reach a majority."""
_POLL_S: Final = 0.05
_SINCE: Final = 9
"""The first protocol version in which all nodes respond to the query."""


class KeyState(StrEnum):
    """What one node knows about a key."""

    REVOKED = "revoked"
    NOT_REVOKED = "not revoked"
    UNSURE = "unsure"


class Revocations:
    """Revokes API keys, and queries the other nodes for their revocations."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._query = PeerQuery(node.network, node.peer, "key state", KeyState, self._state_of)

    async def check(self, caller: Identity) -> None:
        """Raise :class:`Rejected` unless a majority of the nodes responds, and none of those knows
        that the caller's key is revoked. A command on this node has no key that could be."""
        if caller.key == LOCAL or self._node.state.versions.written < _SINCE:
            return
        states = await self._gather(caller.key, {KeyState.REVOKED, KeyState.NOT_REVOKED})
        if KeyState.REVOKED in states:
            raise Rejected(f"the API key {caller.key} was revoked: use another one", "unauthorized")
        if not self._is_majority(states):
            raise Rejected(
                "this node reaches no majority of its cluster, so it cannot know whether your key "
                "was revoked: retry, use another node, or run the command on a node without a key",
                "unavailable",
            )

    async def revoke(self, key_id: str) -> str:
        """Revoke a key, and return a sentence that says how far that has got. Raises
        :class:`Rejected` if the key is not known."""
        detail = await self._store(key_id)
        if self._node.state.versions.written < _SINCE:
            return detail
        if self._is_majority(await self._gather(key_id, {KeyState.REVOKED})):
            return detail
        return (
            f"{detail}; no majority has confirmed this, and until one has, the key can create keys "
            "and tokens on other nodes: repeat the command on one of those"
        )

    async def _store(self, key_id: str) -> str:
        return await self._node.command(lambda number: RevokeKey(0, number, key_id))

    async def _state_of(self, key_id: str) -> KeyState:
        state = self._node.state
        if any(key.id == key_id and key.revoked for key in state.keys.values()):
            await self._store(key_id)  # The engine responds once the revocation is on the disk.
            return KeyState.REVOKED
        # A syncing node may have lost a revocation that it has confirmed (P61).
        return KeyState.UNSURE if state.syncing else KeyState.NOT_REVOKED

    async def _gather(self, key_id: str, counted: set[KeyState]) -> list[KeyState]:
        """Query all nodes until a majority has given one of the ``counted`` responses, or for
        :data:`WAIT_S`. Returns those responses."""
        states: list[KeyState] = []

        async def query(peer: str) -> None:
            while True:
                state = (await self._query.send([peer], key_id)).get(peer)
                if state is not None and state in counted:
                    break
                await trio.sleep(_POLL_S)
            states.append(state)
            if self._is_majority(states):
                nursery.cancel_scope.cancel()

        with trio.move_on_after(WAIT_S):
            async with trio.open_nursery() as nursery:
                for peer in self._node.state.known:
                    nursery.start_soon(query, peer)
        return states

    def _is_majority(self, states: list[KeyState]) -> bool:
        return len(states) >= majority(len(self._node.state.known))
