"""When a member fetches the origin of a generation that it has not bootstrapped (H6)."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import EMPTY
from tests.protocol.driver import ScriptedNode
from tests.protocol.replica.states import new_generation, unstarted_rows
from tests.protocol.samples import DATABASE, EPOCH, member_rows


def fetching_member() -> tuple[ScriptedNode, fx.Fetch]:
    node = ScriptedNode("p2", *unstarted_rows(new_generation()))
    return node, node.boot_and_sync().action(fx.Fetch)


def test_H6_generation_begins_in_the_history_once_its_origin_has_come_from_the_others() -> None:
    """Until then this member is no copy of the database, although the record counts it as one."""
    node, fetch = fetching_member()

    effects = node.step(ip.Fetched, fetch.request, DATABASE)

    assert fetch.sources == ("p1", "p3")
    assert effects.action(fx.BeginGeneration).generation == new_generation().generation


@pytest.mark.parametrize(
    "stored",
    [
        pytest.param(member_rows(new_generation()), id="bootstrapped"),
        pytest.param(unstarted_rows(new_generation(evicted=True)), id="evicted"),
        pytest.param(unstarted_rows(new_generation(origin=EMPTY)), id="empty"),
    ],
)
def test_origin_that_the_member_does_not_need_is_not_fetched(stored: tuple[Any, ...]) -> None:
    """Each boot would otherwise download all evicted databases, for example."""
    assert not ScriptedNode("p2", *stored).boot_and_sync().actions(fx.Fetch)


def test_H6_generation_does_not_begin_before_the_latest_fetch_has_succeeded() -> None:
    """The history would name an origin whose files it lacks. Another request may have been for a
    proposed generation, which has another origin."""
    node, failed = fetching_member()

    effects = node.step(ip.Fetched, failed.request, DATABASE, "no member responds")
    effects += node.advance(limits.ORIGIN_RETRY)
    effects += node.step(ip.Fetched, failed.request, DATABASE)

    assert not effects.actions(fx.BeginGeneration)
    repeated = effects.action(fx.Fetch)
    assert node.step(ip.Fetched, repeated.request, DATABASE).actions(fx.BeginGeneration)


def test_fetch_that_a_bootstrap_has_overtaken_is_ignored() -> None:
    """The bootstrap has begun the generation itself."""
    node, fetch = fetching_member()
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")
    node.rqlited_exits("bootstrapped")

    assert node.step(ip.Fetched, fetch.request, DATABASE).is_empty


def test_fetch_does_not_begin_a_generation_of_a_dropped_database() -> None:
    """The replica is still there, because its bootstrap has not ended yet."""
    node, fetch = fetching_member()
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")
    node.receive(ms.Dropped(DATABASE), sender="p1")

    assert node.step(ip.Fetched, fetch.request, DATABASE).is_empty
