"""Finds the nodes whose Raft port does not respond to this one (P78).

A firewall may pass the nodes' own traffic and block that of their rqlited. A node counts as blocked
only if it responds over libp2p before and after a failed try: one that has just died, or restarted,
proves nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Set
from contextlib import suppress
from typing import Final

import trio

from runtime.machine import timeouts

Address = tuple[str, int]

POLL_S: Final = 1.0
AGAIN_S: Final = 5.0
"""Seconds between two checks of a node that was reached."""
WITHIN_S: Final = 3.0
"""The timeout of one connection attempt, in seconds. The relay responds in time however busy that
node's own loop is."""


async def connects(address: Address) -> bool:
    """Whether a relay runs at this address. The kernel accepts a connection even for a frozen one,
    so this waits until the relay has closed it."""
    with timeouts.move_on_after(WITHIN_S), suppress(OSError):
        async with await trio.open_tcp_stream(*address) as stream:
            with suppress(trio.BrokenResourceError):
                await stream.send_eof()
                await stream.receive_some()
            return True
    return False


class RaftPorts:
    """Tries the ports of the other nodes.

    Args:
        peers: Returns the other live nodes.
        locate: Requests a node's Raft address. None: it does not respond.
        on_change: Gets a node, and whether it is reached now.
    """

    def __init__(
        self,
        peers: Callable[[], Set[str]],
        locate: Callable[[str], Awaitable[Address | None]],
        on_change: Callable[[str, bool], None],
    ) -> None:
        self._peers, self._locate, self._on_change = peers, locate, on_change
        self._reached: dict[str, tuple[Address, float]] = {}
        """For each node that was reached, its Raft address and the time of its next check."""
        self._blocked: set[str] = set()

    async def run(self) -> None:
        """Check the other nodes' ports until cancelled."""
        while True:
            await self.check()
            await timeouts.sleep_until_poll(POLL_S)

    async def check(self) -> None:
        peers = self._peers()
        for peer in self._blocked - peers:
            self._note(peer, reached=True)
        async with trio.open_nursery() as nursery:
            for peer in peers:
                if peer not in self._reached or trio.current_time() >= self._reached[peer][1]:
                    nursery.start_soon(self._try, peer)

    async def _try(self, peer: str) -> None:
        address, _ = self._reached.pop(peer, (None, 0))
        if address is None or not await connects(address):
            address = await self._locate(peer)
            if address is None:
                return
            if not await connects(address):
                if await self._locate(peer) == address and not await connects(address):
                    self._note(peer, reached=False)
                return
        self._reached[peer] = address, trio.current_time() + AGAIN_S
        self._note(peer, reached=True)

    def _note(self, peer: str, *, reached: bool) -> None:
        if reached == (peer in self._blocked):
            self._blocked ^= {peer}
            self._on_change(peer, reached)
