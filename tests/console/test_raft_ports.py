"""A firewall lets nodes talk, and not their rqlited (F331). ``tests/cluster/test_unhealthy.py`` has
a real one."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from runtime.machine.ports import Ports
from runtime.monitoring import raft_ports
from runtime.monitoring.raft_ports import ProbePort, RaftPorts
from runtime.rqlited.relay import Address, Relay
from tests.ports import free_port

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
async def test_F331_a_closed_port_counts_only_if_its_node_responds_afterwards(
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


async def test_F331_the_port_that_others_try_is_shared_with_databases(
    nursery: trio.Nursery,
) -> None:
    only, relay = free_port(HOST), Relay(nursery)
    http = free_port(HOST)
    ports = Ports((http, http), (only, only), relay_ports=relay.ports)
    probe = ProbePort(HOST, ports, relay)
    assert ports.reserve(1) == (http, only)
    assert probe.address() == (HOST, 0), "an rqlited is about to bind it"
    ports.release(1, raft=False)
    assert probe.address() == (HOST, only)
    assert await raft_ports.connects(probe.address())
    assert ports.reserve(1) == (http, only)
    assert ports.is_shared(only)
    probe.close()
