"""A node detects a firewall that passes the nodes' messages, but blocks their other ports.
``tests/cluster/test_unhealthy.py`` has a test with a real firewall."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from protocol.config import Config
from protocol.inputs import Input, PortsChecked
from protocol.limits import SECOND
from protocol.state.node import NodeState, PeerView
from protocol.wire.messages import Port
from runtime.node.admin import peer_ports
from runtime.node.admin.peer_ports import PeerPorts
from runtime.node.network.rpc import PeerUnreachable
from runtime.node.rqlited.relay import Relay
from runtime.node.services.local_node import LocalNode

HOST = "127.0.0.1"


@contextmanager
def dropping() -> Iterator[int]:
    """A port whose queue is full: the kernel drops all further attempts, as a firewall does."""
    with (
        socket.create_server((HOST, 0), backlog=0) as port,
        socket.create_connection(port.getsockname()),
    ):
        yield port.getsockname()[1]


@contextmanager
def rejecting() -> Iterator[int]:
    with socket.socket() as port:
        port.bind((HOST, 0))
        yield port.getsockname()[1]


@contextmanager
def unserved() -> Iterator[int]:
    """A port on which nobody accepts, like that of a gateway whose workers are busy."""
    with socket.create_server((HOST, 0)) as port:
        yield port.getsockname()[1]


def relay(nursery: trio.Nursery) -> int:
    listener = socket.create_server((HOST, 0))
    nursery.start_soon(Relay(listener, (7001, 7999)).run)
    return listener.getsockname()[1]


class Pair:
    """p1 checks the ports of p2. This class is also the network between them, on which p2 responds
    ``responses`` times."""

    def __init__(self, raft: int, gateway: int) -> None:
        self.responses = 1000
        self.requests = 0
        self.now = 0
        self.reports: list[Input] = []
        self.p1 = NodeState(Config("p1"), known=("p1", "p2"))
        self.p2 = NodeState(Config("p2", HOST, raft), process="first")
        self.p1.peers["p2"] = PeerView(
            0, frozenset(), f"{HOST}:{gateway}", process="first", host=HOST, raft=raft
        )
        self.checks = self._checks_of(self.p1)
        self._checks_of(self.p2)  # It is the last to register its handler.

    def _checks_of(self, state: NodeState) -> PeerPorts:
        network: Any = self
        return PeerPorts(LocalNode(state, lambda: self.now, self.reports.append, network, Path()))

    def serve(self, _kind: str, handler: Callable[[str, bytes], Awaitable[bytes]]) -> None:
        self._handler = handler

    async def request(self, _peer: str, _kind: str, subject: bytes, _within: float) -> bytes:
        self.requests += 1
        if self.requests > self.responses:
            raise PeerUnreachable("p2 has died")
        return await self._handler("p1", subject)

    async def until(self, is_done: Callable[[], object]) -> None:
        with trio.fail_after(20):
            while not is_done():  # noqa: ASYNC110
                await trio.sleep(0.01)


@pytest.fixture
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_ports, "WITHIN_S", 0.3)
    monkeypatch.setattr(peer_ports, "POLL_S", 0.02)


@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("firewall", [dropping, rejecting])
@pytest.mark.parametrize("closed", ["raft", "gateway"])
async def test_closed_port_is_reported_until_its_node_is_down(
    nursery: trio.Nursery, firewall: Callable[[], AbstractContextManager[int]], closed: Port
) -> None:
    with firewall() as blocked, unserved() as gateway:
        pair = Pair(blocked, gateway) if closed == "raft" else Pair(relay(nursery), blocked)
        nursery.start_soon(pair.checks.run)
        # A relay that has just been started may be late for the short timeout.
        await pair.until(lambda: PortsChecked(0, "p2", "first", (closed,)) in pair.reports)
        pair.now = 60 * SECOND
        await pair.until(lambda: pair.reports[-1] == PortsChecked(0, "p2", "", ()))


@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("change", ["dies", "stops", "restarts", "announces its stop"])
async def test_node_that_ends_is_not_blamed_for_its_closed_ports(
    nursery: trio.Nursery, change: str
) -> None:
    with rejecting() as closed:
        pair = Pair(closed, closed)
        if change == "dies":
            pair.responses = 1
        elif change == "stops":
            pair.p2.stopping = True
        elif change == "restarts":
            pair.p2.process = "second"
        else:
            pair.p1.away["p2"] = 60 * SECOND
        nursery.start_soon(pair.checks.run)
        await pair.until(lambda: pair.requests > 3)
    assert pair.reports == []


async def test_each_process_is_checked_without_a_response_of_its_workers(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_ports, "POLL_S", 0.02)
    monkeypatch.setattr(peer_ports, "AGAIN_S", 3600)
    with unserved() as gateway:
        pair = Pair(relay(nursery), gateway)
        nursery.start_soon(pair.checks.run)
        await pair.until(lambda: pair.reports)
        pair.p1.peers["p2"].process = "second"
        await pair.until(lambda: len(pair.reports) > 1)
    assert pair.reports == [PortsChecked(0, "p2", name, ()) for name in ("first", "second")]


@pytest.mark.usefixtures("short_timeouts")
async def test_raft_port_is_closed_while_its_relay_is_frozen() -> None:
    """The kernel accepts connections for a frozen relay too."""
    with unserved() as port:
        assert not await peer_ports.relay_responds(HOST, port)
