"""In a restored cluster, a database for which a client waits gets its members out of turn, and the
others yield to clients."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from protocol import inputs as ip
from protocol.limits import SECOND
from runtime.node.history.handlers import reconfiguration
from runtime.node.history.handlers.rebuild import Placement
from tests.protocol.reconfigure.restored import restored
from tests.protocol.setups import record


async def test_node_has_a_database_of_the_founders_queue_placed_once_its_client_waits(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = restored("p1")

    async def recover(_node: object, incarnation: str, bucket: object) -> None:
        world.step("p2", ip.Recover, request=-1, incarnation=incarnation, key="k", bucket=bucket)
        world.run(3 * SECOND)

    monkeypatch.setattr(reconfiguration, "recover", recover)
    node: Any = SimpleNamespace(state=world.state("p2"), peer="p2", live=lambda: {*world.machines})
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Placement(node).run)
            await trio.sleep(5)
            assert not record(world).members
            waiting = world.query("p2")
    assert world.problem(waiting) is None


async def test_founder_places_no_database_of_its_queue_while_its_window_is_closed(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = restored("p1")
    recovering = trio.Event()

    async def recover(*_: object) -> None:
        recovering.set()
        await trio.sleep_forever()

    monkeypatch.setattr(reconfiguration, "recover", recover)
    node: Any = SimpleNamespace(state=world.state("p1"), peer="p1", live=lambda: {*world.machines})
    node.state.repair_window = 0
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Placement(node).run)
            await trio.sleep(5)
            assert not recovering.is_set()
            node.state.repair_window = 1
            await recovering.wait()
            nursery.cancel_scope.cancel()
