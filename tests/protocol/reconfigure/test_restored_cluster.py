"""A cluster that is founded with the records of a lost cluster gives those databases new
members."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol.cluster import directory
from protocol.limits import SECOND
from protocol.wire.messages import AcceptRequest
from protocol.wire.records import Position
from tests.protocol.reconfigure.restored import restored
from tests.protocol.setups import agreed, message_with, record
from tests.protocol.several import Several, only


def order(world: Several, kind: type, peer: str = "p1", **fields: object) -> str | None:
    world.requests += 1
    request = -world.requests
    world.step(peer, kind, request=request, incarnation=record(world).incarnation, **fields)
    world.run(3 * SECOND)
    return world.problem(request)


@pytest.mark.parametrize(("replicas", "evicted"), [(3, True), (1, True), (3, False)])
def test_restored_database_keeps_its_incarnation_and_serves_after_a_recovery(
    replicas: int, evicted: bool
) -> None:
    world = restored(replicas=replicas, evicted=evicted)
    before = record(world)
    assert "is being restored" in message_with(world, "p2")
    assert "torpor drop" not in message_with(world, "p2")
    waiting = world.query("p2")
    assert order(world, ip.Recover, key="k", bucket=before.generation.start) is None
    after = record(world)
    assert (after.incarnation, after.token_generation) == (before.incarnation, 4)
    assert (len(after.members), after.generation.evicted) == (replicas, evicted)
    assert after.generation.origin.position == before.generation.start
    assert world.problem(waiting) is None
    assert message_with(world) == ""
    agreed(world)


@pytest.mark.parametrize("peer", ["p1", "p2"])
def test_read_waits_for_the_members_and_is_then_served_without_a_wake(peer: str) -> None:
    world = restored(evicted=False)
    creation = record(world).creation
    read = {"worker": 1, "app": creation.app, "name": creation.name}
    world.step(peer, ip.ReadSealed, **read)
    world.run(SECOND)
    assert peer not in world.sealed_copies
    assert order(world, ip.Recover, key="k", bucket=record(world).generation.start) is None
    assert world.sealed_copies[peer].retry
    world.step(peer, ip.ReadSealed, **read)
    world.run(SECOND)
    assert world.sealed_copies[peer].open
    assert record(world).phase == "hibernating"
    assert not any(world.state(member).awake for member in world.machines)


@pytest.mark.parametrize("evicted", [True, False])
def test_members_have_to_accept_only_a_database_that_they_must_fetch(evicted: bool) -> None:
    world = restored(evicted=evicted)
    world.lose = only(AcceptRequest)
    start = record(world).generation.start
    incarnation = record(world).incarnation
    world.step("p1", ip.Recover, request=-1, incarnation=incarnation, key="k", bucket=start)
    world.run(3 * SECOND)
    assert len(record(world).members) == (3 if evicted else 0)


def test_name_of_an_unplaced_database_is_never_created_anew() -> None:
    world = restored()
    request = world.query("p3")
    world.run(60 * SECOND)
    assert "still being restored" in world.answers[request].detail
    assert record(world).members == ()


def test_only_the_founder_recovers_although_a_lower_node_has_joined() -> None:
    """Otherwise the node that joins could publish a second successor with the same number."""
    world = restored("p3")
    assert order(world, ip.Recover, key="k", bucket=Position(2, 9)) is None
    assert world.events("recovered") == ["p3"]


def test_operators_commands_on_an_unplaced_database_are_answered() -> None:
    world = restored()
    unplaced = record(world)
    assert order(world, ip.Restore, origin=unplaced.generation.origin, key="k") == "busy"
    assert order(world, ip.RevokeTokens) is None
    assert order(world, ip.SetBookmark, name="b", position=Position(1, 7)) is None
    assert order(world, ip.SetPreference, sleep_after=0, replicas=1) is None
    order(world, ip.PutToSleep)
    assert order(world, ip.DropDatabase) is None
    assert all(directory.dropped(world.state(p), unplaced.incarnation) for p in world.machines)
