"""Finds the nodes to whose Raft ports this one cannot connect (P78, F331).

A firewall may pass the nodes' own traffic and block that of their rqlited. No rqlited listens while
its database hibernates, and a closed port looks like a firewall that rejects. So each node listens
on one port of its Raft range for others to try. Databases share that port through the relay, so it
costs none. A node counts as blocked only if it responds over libp2p before and after a failed try:
one that has just died, or restarted, proves nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Set
from contextlib import ExitStack, suppress
from typing import Final

import trio

from runtime.machine.ports import Ports
from runtime.rqlited.relay import Address, Relay

POLL_S: Final = 1.0
AGAIN_S: Final = 5.0
"""Between two tries of a node that was reached."""
WITHIN_S: Final = 3.0
"""For a connection. The kernel makes it, however busy that node is."""
OWNER: Final = -1
"""Of the port. The engine's tickets are positive."""


async def connects(address: Address) -> bool:
    with trio.move_on_after(WITHIN_S), suppress(OSError):
        await trio.aclose_forcefully(await trio.open_tcp_stream(*address))
        return True
    return False


class ProbePort:
    """This node's listener. It opens when a peer first asks for it, so a lone node has none."""

    def __init__(self, host: str, ports: Ports, relay: Relay) -> None:
        self._host, self._ports, self._relay = host, ports, relay
        self._stack = ExitStack()
        self._port = 0

    def address(self) -> Address:
        """The port is 0 if none is free. The end of the range is the most likely to be left out of
        a firewall's rule, so the search begins there."""
        for port in () if self._port else self._ports.shareable():
            with suppress(OSError):
                self._stack.enter_context(self._relay.listen((self._host, port)))
                self._ports.hold(OWNER, port)
                self._port = port
                break
        return self._host, self._port

    def close(self) -> None:
        self._stack.close()


class RaftPorts:
    """Tries the ports of the other nodes.

    Args:
        peers: Returns the other live nodes.
        locate: Requests a node's :meth:`ProbePort.address`. None: it does not respond.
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
        """Where, and when the next try is due."""
        self._blocked: set[str] = set()

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await self.check()
            await trio.sleep(POLL_S)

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
            if address is None or not address[1]:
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
