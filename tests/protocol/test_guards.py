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

RECOVERS = (("myapp/users", "p3"),)


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ({"a": (2, 9), "b": (3, 4)}, ["b"]),
        ({"a": (3, 5), "b": (3, 4), "c": [3, 5]}, ["a", "c"]),
        ({"a": (0, 0), "b": ()}, []),
        ({}, []),
    ],
)
def test_F301_the_newest_replica_has_the_highest_term_and_then_index(
    ends: dict[str, Any], expected: list[str]
) -> None:
    assert newest(ends) == expected


@pytest.mark.parametrize(
    ("peer", "recovering", "observed", "error"),
    [
        ("p3", (), {}, ""),
        ("p3", (), {"responds": True}, "it runs"),
        ("p4", (), {"responds": True}, ""),
        ("p3", (), {"responds": True, "force": "running"}, ""),
        ("p3", (), {"force": "running"}, "does not say which writes"),
        ("p3", (), {"responds": True, "force": "running", "sole_writes": ("a/b",)}, "recover a/b"),
        ("p3", RECOVERS, {"responds": True, "force": "running"}, "First finish there"),
        ("p3", RECOVERS, {"responds": True}, "First finish there"),
        ("p3", RECOVERS, {}, ""),
        ("p3", RECOVERS, {"responds": True, "force": "lose-writes"}, ""),
    ],
)
def test_F299_F324_a_node_is_retired_only_if_that_loses_nothing_or_is_forced(
    peer: str, recovering: Any, observed: dict[str, Any], error: str
) -> None:
    world = created()
    world.step("p1", ip.Recovering, names=recovering)
    answer = world.command("p1", ip.Retire, peer=peer, **observed)
    assert (peer in world.state("p1").retired, error in answer.detail) == (not error, True)


@pytest.mark.parametrize(
    ("recovering", "waited", "recovery", "dropped"),
    [
        ((), limits.DROP_STALE, False, True),
        ((), limits.DROP_STALE + 1, False, False),
        (RECOVERS, 0, False, False),
        (RECOVERS, 0, True, True),
    ],
)
def test_F264_F297_a_stale_drop_and_one_during_a_recovery_are_rejected(
    recovering: Any, waited: int, recovery: bool, dropped: bool
) -> None:
    world = created()
    world.run(2 * limits.DROP_STALE)
    world.step("p1", ip.Recovering, names=recovering)
    order = {"incarnation": record(world).incarnation, "sent": world.now - waited}
    world.step("p1", ip.DropDatabase, request=-99, recovery=recovery, **order)
    world.run(5 * SECOND)
    assert bool(world.incarnations()) != dropped


@pytest.mark.parametrize("recovery", [False, True])
def test_F298_only_a_recovery_drops_a_database_without_its_members(recovery: bool) -> None:
    world = created()
    incarnation = record(world).incarnation
    for peer in ("p2", "p3"):
        world.crash(peer)
    order = {"incarnation": incarnation, "without_data": ("p2", "p3"), "recovery": recovery}
    world.step("p1", ip.DropDatabase, request=-99, **order)
    world.run(2 * limits.DROP_DEADLINE)
    assert (incarnation in world.state("p1").records) != recovery
