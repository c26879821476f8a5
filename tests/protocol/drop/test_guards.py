"""The engine rejects drops and retirements that would lose data, whoever requests them."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import inputs as ip
from protocol import limits
from protocol.drop.newest import newest
from protocol.limits import SECOND
from tests.protocol.replaced import created
from tests.protocol.setups import record


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ({"a": (2, 9), "b": (3, 4)}, ["b"]),
        ({"a": (3, 5), "b": (3, 4), "c": [3, 5]}, ["a", "c"]),
        ({"a": (0, 0), "b": ()}, []),
        ({}, []),
    ],
)
def test_newest_replica_has_the_highest_term_and_then_index(
    ends: dict[str, Any], expected: list[str]
) -> None:
    assert newest(ends) == expected


@pytest.mark.parametrize(
    ("peer", "observed", "error"),
    [
        ("p3", {}, ""),
        ("p3", {"responds": True}, "it runs"),
        ("p4", {"responds": True}, ""),
        ("p3", {"responds": True, "force": "running"}, ""),
        ("p3", {"force": "running"}, "does not say which writes"),
        ("p4", {"force": "running"}, ""),
        ("p3", {"force": "lose-writes", "sole_writes": ("a/b",)}, ""),
        ("p1", {"responds": True}, "does not retire itself"),
        ("p3", {"responds": True, "force": "running", "sole_writes": ("a/b",)}, "recover a/b"),
    ],
)
def test_node_is_retired_only_if_that_loses_nothing_or_is_forced(
    peer: str, observed: dict[str, Any], error: str
) -> None:
    world = created()
    answer = world.command("p1", ip.Retire, peer=peer, **observed)
    assert (peer in world.state("p1").retired, error in answer.detail) == (not error, True)


@pytest.mark.parametrize("late", [0, 1])
def test_stale_drop_is_rejected(late: int) -> None:
    world = created()
    world.run(2 * limits.DROP_STALE)
    order = {"incarnation": record(world).incarnation, "sent": world.now - limits.DROP_STALE - late}
    world.step("p1", ip.DropDatabase, request=-99, **order)
    world.run(5 * SECOND)
    assert len(world.incarnations()) == late


def test_drop_needs_the_members_that_have_no_replica_too() -> None:
    world = created()
    incarnation = record(world).incarnation
    for peer in ("p2", "p3"):
        world.crash(peer)
    order = {"incarnation": incarnation, "without_data": ("p2", "p3")}
    world.step("p1", ip.DropDatabase, request=-99, **order)
    world.run(2 * limits.DROP_DEADLINE)
    assert incarnation in world.state("p1").records
