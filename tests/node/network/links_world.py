"""Three real rqlited, by hand, which reach each other through links that a story can break: a
follower passes writes on to its leader over one."""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, Literal

import httpx
import trio
from attrs import define, field

from tests.gateway.gateway_world import Rqlited
from tests.ports import free_port

_FORWARDS: Final = b"\x02"
"""First byte of a connection on which requests are passed on; on the others Raft speaks."""

_FENCE: Final = b"UPDATE state SET head"
"""Every batch has this text, and a takeover has not."""

_CALM: Final = (
    "-raft-timeout",
    "1s",
    "-raft-election-timeout",
    "1s",
    "-raft-leader-lease-timeout",
    "1s",
)
"""A busy machine shall change no leader."""

Lost = Literal["", "request", "answer"]


@define(eq=False)
class Link:
    """The way to one member. ``lost``: the next batch that is passed on to it ends its connection,
    before the member has it or after. ``batches``: how many were passed on."""

    member: Rqlited
    port: int = field(factory=free_port)
    lost: Lost = ""
    batches: int = 0

    async def serve(self, asker: trio.SocketStream) -> None:
        async with asker:
            first = await asker.receive_some(1)
            try:
                member = await trio.open_tcp_stream("127.0.0.1", self.member.raft)
            except OSError:
                return  # it is dead
            async with member, trio.open_nursery() as nursery:
                silent = trio.Event()
                nursery.start_soon(self._answers, member, asker, silent, nursery.cancel_scope)
                try:
                    await member.send_all(first)
                    while data := await asker.receive_some():
                        if first == _FORWARDS and _FENCE in data:
                            self.batches += 1
                            lost, self.lost = self.lost, ""
                            if lost == "request":
                                break
                            if lost == "answer":
                                silent.set()
                        await member.send_all(data)
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    pass
                _reset(asker)
                nursery.cancel_scope.cancel()

    async def _answers(
        self,
        member: trio.SocketStream,
        asker: trio.SocketStream,
        silent: trio.Event,
        over: trio.CancelScope,
    ) -> None:
        try:
            while (data := await member.receive_some()) and not silent.is_set():
                await asker.send_all(data)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        _reset(asker)
        over.cancel()


def _reset(stream: trio.SocketStream) -> None:
    """End a connection as a machine that is down does."""
    if stream.socket.fileno() != -1:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        stream.socket.close()


@define(eq=False)
class Three:
    links: list[Link]

    @property
    def urls(self) -> dict[tuple[str, str], str]:
        """Return a database name for each member, under which a gateway queries that member's
        rqlited."""
        return {("one", f"m{n}"): link.member.url for n, link in enumerate(self.links)}

    async def ends(self) -> tuple[Link, str]:
        """The way to the leader, and the name of a follower."""
        leader = await self.leader()
        return leader, f"m{(self.links.index(leader) + 1) % 3}"

    async def leader(self, *, without: Link | None = None) -> Link:
        """Poll the members until all that respond agree on a live leader. ``without``: a member
        that is frozen, so that the others have to elect one of them."""
        links = [link for link in self.links if link is not without]
        async with httpx.AsyncClient(timeout=1) as client:
            with trio.fail_after(60):
                while True:
                    said: set[str] = set()
                    for link in links:
                        try:
                            store = (await client.get(f"{link.member.url}/status")).json()["store"]
                            said.add(store["leader"]["addr"])
                        except httpx.HTTPError, KeyError, ValueError:
                            continue
                    found = [link for link in links if said == {f"127.0.0.1:{link.port}"}]
                    if found and found[0].member.process is not None:
                        return found[0]
                    await trio.sleep(0.02)

    async def ready(self) -> None:
        for link in self.links:
            await link.member.ready()


@asynccontextmanager
async def three(directory: Path) -> AsyncIterator[Three]:
    links = [Link(Rqlited(directory / f"m{n}")) for n in range(3)]
    for n, link in enumerate(links):
        link.member.options = (
            *_CALM,
            "-node-id",
            f"m{n}",
            "-raft-adv-addr",
            f"127.0.0.1:{link.port}",
        )
        if n:
            link.member.options += (
                "-join",
                f"127.0.0.1:{links[0].port}",
                "-join-interval",
                "100ms",
            )
            link.member.options += ("-join-attempts", "300")
    try:
        async with trio.open_nursery() as nursery:
            for link in links:
                await nursery.start(trio.serve_tcp, link.serve, link.port)
                link.member.start()
            together = Three(links)
            await together.ready()
            yield together
            nursery.cancel_scope.cancel()
    finally:
        for link in links:
            link.member.kill()
