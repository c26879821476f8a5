"""The limits of applications among nodes whose clocks, disks and links are not as they should be."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field

from protocol.limits import SECOND
from runtime.node import applications
from runtime.node.applications import Applications
from runtime.node.rpc import Rejected
from runtime.transport.rpc import Handler, PeerUnreachable
from tests.protocol.several import Several

MIB = 1 << 20


@define
class Links:
    """Carries requests between nodes, except to those that are ``silent``."""

    handlers: list[Handler] = field(factory=list[Handler])
    silent: set[str] = field(factory=set[str])
    sent: int = 0

    def serve(self, _kind: str, handler: Handler) -> None:
        self.handlers.append(handler)

    async def request(self, peer: str, _kind: str, payload: bytes, _within: float) -> bytes:
        if peer in self.silent:
            raise PeerUnreachable
        self.sent += 1
        return await self.handlers[PEERS.index(peer)]("", payload)


PEERS = ["p1", "p2", "p3"]


def three(directory: Path, links: Any) -> list[Applications]:
    world = Several(3)
    world.run(3 * SECOND)
    for peer in PEERS:
        (directory / peer).mkdir(exist_ok=True)
    return [
        Applications(world.state(peer), lambda: {*PEERS}, links, directory / peer, 9 * MIB, print)
        for peer in PEERS
    ]


async def test_R69_changes_of_both_sides_of_a_cut_hold_and_then_nothing_is_sent(
    tmp_path: Path,
) -> None:
    links = Links(silent={*PEERS})
    nodes = three(tmp_path, links)
    await nodes[0].change({"app": "shop", "size": MIB, "rate": 5})
    await nodes[1].change({"app": "shop", "rate": 7, "databases": 2})
    links.silent.clear()
    for node in (*nodes, *nodes):
        await node.spread()
    wanted = {"app": "shop", "databases": 0, "max_size": MIB, "max_databases": 2, "max_rate": 7}
    assert [node.listed() for node in nodes] == [[wanted]] * 3
    links.sent = 0
    for node in nodes:
        await node.spread()
    assert links.sent == 0


async def test_R69_a_clock_that_is_ahead_does_not_keep_its_limit_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = three(tmp_path, Links())
    with monkeypatch.context() as wrong:
        wrong.setattr(time, "time_ns", lambda: 2**62)
        await nodes[0].change({"app": "shop", "size": MIB})
    await nodes[1].change({"app": "shop", "size": -1})
    assert [node.size("shop") for node in nodes] == [9 * MIB] * 3


async def test_F308_a_new_size_deletes_no_dropped_database_for_an_hour(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, other, _ = three(tmp_path, Links())
    await node.change({"app": "shop", "size": MIB})
    assert (other.size("shop"), other.trash("shop"), other.trash("blog")) == (MIB, 0, 9 * MIB)
    later = time.time_ns() + applications.SECOND_THOUGHTS_NS
    monkeypatch.setattr(time, "time_ns", lambda: later)
    await node.change({"app": "shop", "size": MIB})  # the same again
    assert other.trash("shop") == MIB


async def test_R69_what_cannot_be_stored_or_is_no_limit_is_reported(tmp_path: Path) -> None:
    node, other, _ = three(tmp_path, Links())
    for wrong in ({"app": "Shop!", "rate": 1}, {"app": "shop"}, {"app": "shop", "rate": "-2"}):
        with pytest.raises(Rejected):
            await node.change(wrong)
    assert node.listed() == []
    (tmp_path / "p1").rmdir()
    with pytest.raises(Rejected, match="hold now, but this node could not store"):
        await node.change({"app": "shop", "size": MIB, "databases": 1})
    assert other.size("shop") == MIB
    assert node.may_create("shop", "no name!"), "the engine says what is wrong with it"


async def test_F308_a_damaged_file_is_reported_and_deletes_nothing(tmp_path: Path) -> None:
    (tmp_path / "p1").mkdir()
    (tmp_path / "p1" / applications.FILE).write_text('{"shop": {"si')
    node, other, _ = three(tmp_path, Links())
    assert (node.trash("shop"), len(node.problems()), other.problems()) == (0, 1, [])
    await other.change({"app": "blog", "rate": 1})
    assert (node.trash("shop"), node.problems()) == (0, [])
