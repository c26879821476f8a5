"""A node detects a firewall that lets nodes connect but blocks their Raft ports.
``tests/cluster/test_unhealthy.py`` has a test with a real firewall."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from runtime.admin import raft_ports
from runtime.admin.raft_ports import Address, RaftPorts
from runtime.rqlited.relay import Relay

HOST = "127.0.0.1"


@contextmanager
def dropping() -> Iterator[Address]:
    """A port whose queue is full: the kernel drops all further attempts, as a firewall does."""
    with (
        socket.create_server((HOST, 0), backlog=0) as port,
        socket.create_connection(port.getsockname()),
    ):
        yield port.getsockname()


@contextmanager
def rejecting() -> Iterator[Address]:
    with socket.socket() as port:
        port.bind((HOST, 0))
        yield port.getsockname()


@pytest.mark.parametrize("firewall", [dropping, rejecting])
@pytest.mark.parametrize("responses", [1, 2])
async def test_closed_raft_port_is_reported_only_if_its_node_still_responds(
    monkeypatch: pytest.MonkeyPatch, firewall: type, responses: int
) -> None:
    monkeypatch.setattr(raft_ports, "WITHIN_S", 0.2)
    changes, peers = list[tuple[str, bool]](), {"p2"}
    with firewall() as address:
        answers = iter([address] * responses)

        async def locate(_peer: str) -> Address | None:
            return next(answers, None)

        ports = RaftPorts(lambda: peers, locate, lambda *change: changes.append(change))
        await ports.check()
    peers.clear()
    await ports.check()
    assert changes == ([("p2", False), ("p2", True)] if responses == 2 else [])


async def test_port_is_open_only_while_a_relay_serves_it(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    """The kernel accepts connections for a frozen relay too."""
    listener = socket.create_server((HOST, 0))
    with monkeypatch.context() as patch:
        patch.setattr(raft_ports, "WITHIN_S", 0.2)
        assert not await raft_ports.connects(listener.getsockname())
    nursery.start_soon(Relay(listener, (7001, 7999)).run)
    assert await raft_ports.connects(listener.getsockname())
