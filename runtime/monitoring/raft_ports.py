"""Finds live nodes whose Raft ports are unreachable (F331).

A firewall may pass the nodes' traffic and block that of their rqlited. Then replicas fall behind
unnoticed, and creations with that node never finish. So this node connects to one Raft port of each
node with which it shares an awake database. A reset counts as reachable: that rqlited may just have
exited."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import trio

from protocol.report.advice import Finding
from protocol.wire.records import Member

POLL_S: Final = 1.0
AGAIN_S: Final = 30.0
"""Between two tries of a node that was reached."""
WITHIN_S: Final = 3.0
"""For a connection. The system makes it, however busy that rqlited is."""
TRIES: Final = 2


async def answers(host: str, port: int) -> bool:
    """Whether the machine makes a connection, or refuses it."""
    with trio.move_on_after(WITHIN_S):
        try:
            with trio.socket.socket(
                trio.socket.AF_INET6 if ":" in host else trio.socket.AF_INET
            ) as one:
                await one.connect((host, port))
        except OSError as error:
            return isinstance(error, ConnectionError)
        return True
    return False


class RaftPorts:
    """``members`` returns the other members of the databases that are awake here. ``there`` returns
    whether the node of one answers just now, and still has that address."""

    def __init__(
        self, members: Callable[[], Iterable[Member]], there: Callable[[Member], Awaitable[bool]]
    ) -> None:
        self._members = members
        self._there = there
        self._due: dict[str, float] = {}
        self._blocked: dict[str, Member] = {}
        """These are tried again also when nothing is awake: a failed creation leaves no record."""

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await trio.sleep(POLL_S)
            await self.check()

    async def check(self) -> None:
        now = trio.current_time()
        members = {one.peer: one for one in self._members()} | self._blocked
        async with trio.open_nursery() as nursery:
            for peer, member in members.items():
                if now >= self._due.get(peer, now):
                    nursery.start_soon(self._try, member)

    async def _try(self, member: Member) -> None:
        for _ in range(TRIES):
            if await answers(member.host, member.raft) or not await self._there(member):
                self._blocked.pop(member.peer, None)
                self._due[member.peer] = trio.current_time() + AGAIN_S
                return
        self._blocked[member.peer] = member

    def problems(self) -> list[Finding]:
        then = (
            "Its replicas may lack writes, and creations fail. Open the Raft ports between nodes."
        )
        return [
            Finding(
                "warning",
                "raft-port-blocked",
                f"{peer} is up, but its Raft port {member.address} is unreachable",
                then,
                peer,
            )
            for peer, member in sorted(self._blocked.items())
        ]
