"""A firewall lets nodes talk, and not their rqlited (F331)."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from protocol.wire.records import Member
from runtime.monitoring import raft_ports
from runtime.monitoring.raft_ports import RaftPorts


@contextmanager
def swallowing() -> Iterator[Member]:
    """A port whose queue is full: the system drops all further attempts, as a firewall does."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as port,
        socket.create_connection(port.getsockname()),
    ):
        yield Member("p2", *port.getsockname())


@pytest.mark.parametrize("live", [True, False])
async def test_F331_a_port_without_an_answer_is_named_while_its_node_is_there(
    monkeypatch: pytest.MonkeyPatch, live: bool
) -> None:
    async def there(_member: Member) -> bool:
        return live

    with swallowing() as member, monkeypatch.context() as hurried:
        hurried.setattr(raft_ports, "WITHIN_S", 0.2)
        awake = [member]
        ports = RaftPorts(lambda: awake, there)
        await ports.check()
        awake.clear()
        await ports.check()
        assert [member.address in str(line) for line in ports.problems()] == [True] * live
    await ports.check()  # now it refuses
    assert not ports.problems()
