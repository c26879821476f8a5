"""Nodes' networks on loopback, real sockets and real libp2p, several in one process, and a hostile
peer in a process of its own."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio
from attrs import define, evolve, field

from protocol.inputs import Input, PeerConnected, Received
from protocol.wire.messages import Heartbeat, Message
from runtime.node.network import identity
from runtime.node.network.addresses import PeerAddress, advertised, check_listen
from runtime.node.network.book import FILE, AddressBook
from runtime.node.network.identity import Identity
from runtime.node.network.keyring import Keyring
from runtime.node.network.network import Network
from tests.ports import free_port

SECRET = bytes(range(32))
WITHIN = 60.0
_ROOT = str(Path(__file__).resolve().parents[3])


def beat(word: str, addresses: tuple[str, ...] = ()) -> Heartbeat:
    """A message that is told apart by a word."""
    return Heartbeat(word, "store", 0, (), (), 1, b"", False, addresses)


@define(eq=False)
class Station:
    """One network and everything that it gave to its engine."""

    who: Identity
    listen: tuple[PeerAddress, ...]
    directory: Path
    bootstrap: tuple[str, ...] = ()
    known: tuple[str, ...] = ()
    inputs: list[Input] = field(factory=list)
    network: Network = field(init=False)
    full: bool = False
    _news: trio.Event = field(factory=trio.Event)
    _scope: trio.CancelScope = field(factory=trio.CancelScope)
    _ended: trio.Event = field(factory=trio.Event)

    @property
    def peer(self) -> str:
        return self.who.peer

    @property
    def addresses(self) -> tuple[str, ...]:
        return advertised(self.listen, "", self.peer)

    async def start(self, nursery: trio.Nursery, max_connections: int = 50) -> None:
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.network = Network(
            self.who,
            self.listen,
            AddressBook(self.directory / FILE, self.peer, self.bootstrap),
            offer=self._offer,
            known=lambda: self.known,
            max_connections=max_connections,
            discovery_interval=2.0,
        )
        await nursery.start(self._run)

    async def _run(self, task_status: trio.TaskStatus[None]) -> None:
        with self._scope:
            await self.network.run(task_status=task_status)
        self._ended.set()

    async def stop(self) -> None:
        self._scope.cancel()
        await self._ended.wait()

    def _offer(self, input: Input) -> bool:
        if self.full:
            return False
        self.inputs.append(input)
        self._news.set()
        self._news = trio.Event()
        return True

    async def until(self, seen: Callable[[], Any]) -> None:
        """Wait until the condition holds. It is checked whenever something arrives."""
        with trio.fail_after(WITHIN):
            while not seen():
                await self._news.wait()

    def senders_of(self, word: str) -> list[str]:
        """Return the peers that have sent this word."""
        return [
            event.sender
            for event in self.inputs
            if isinstance(event, Received)
            and isinstance(event.message, Heartbeat)
            and event.message.cluster == word
        ]

    def met(self) -> set[str]:
        return {event.peer for event in self.inputs if isinstance(event, PeerConnected)}

    async def meets(self, *others: Station) -> None:
        await self.until(
            lambda: {other.peer for other in others} <= self.network.connected() & self.met()
        )

    async def counts(self, counter: str) -> None:
        """Wait until a counter of the network is above zero."""
        with trio.fail_after(WITHIN):
            while not self.network.counters[counter]:  # noqa: ASYNC110 (there is no event for it)
                await trio.sleep(0.05)

    async def loses(self, peer: str) -> None:
        """Wait until there is no connection to this peer."""
        with trio.fail_after(WITHIN):
            while peer in self.network.connected():  # noqa: ASYNC110 (there is no event for it)
                await trio.sleep(0.05)

    async def says(self, message: Message, *others: Station) -> None:
        """Broadcast until all others have received it, as the engine does with what matters: gossip
        may still be forming."""
        assert isinstance(message, Heartbeat)
        with trio.fail_after(WITHIN):
            while not all(self.peer in other.senders_of(message.cluster) for other in others):
                self.network.broadcast(message)
                await trio.sleep(0.2)


def station(directory: Path, name: str, *bootstrap: Station, secret: bytes = SECRET) -> Station:
    """Return a station that has a port, but is not started yet."""
    place = directory / name
    place.mkdir()
    identity.mint(place)
    who = evolve(identity.load(place), keyring=Keyring(secret))
    addresses = tuple(address for node in bootstrap for address in node.addresses)
    return Station(who, check_listen([f"/ip4/127.0.0.1/tcp/{free_port()}"]), place, addresses)


@asynccontextmanager
async def stations(directory: Path, count: int) -> AsyncGenerator[list[Station]]:
    """Start this many stations, and connect each one to the first."""
    made: list[Station] = []
    async with trio.open_nursery() as nursery:
        for number in range(count):
            made.append(station(directory, f"s{number}", *made[:1]))
            await made[-1].start(nursery)
        for node in made[1:]:
            await node.meets(made[0])
            await made[0].meets(node)
        yield made
        for node in made:
            await node.stop()
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def hostile(
    what: str, victim: Station, other: Station, secret: bytes = SECRET
) -> AsyncGenerator[Callable[[], Any]]:
    """A hostile peer at its work (:mod:`tests.node.network.hostile_peer`) on ``victim``; ``other`` is
    whose name it may use. Gives a function that waits for the next line it says."""
    address = victim.addresses[0]
    process = await trio.lowlevel.open_process(
        [
            sys.executable,
            "-m",
            "tests.node.network.hostile_peer",
            what,
            address,
            secret.hex(),
            other.peer,
        ],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        cwd=_ROOT,
    )
    assert process.stdout is not None
    said = b""

    async def line() -> str:
        nonlocal said
        assert process.stdout is not None
        with trio.fail_after(WITHIN):
            while b"\n" not in said:
                chunk = await process.stdout.receive_some()
                assert chunk, f"the hostile peer ended with {await process.wait()}"
                said += chunk
        first, _, said = said.partition(b"\n")
        return first.decode()

    try:
        yield line
    finally:
        with trio.CancelScope(shield=True):
            process.kill()
            await process.wait()
            await process.stdout.aclose()
