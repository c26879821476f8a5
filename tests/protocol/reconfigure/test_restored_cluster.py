"""A cluster that is founded with the records of a lost cluster gives those databases new
members."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol.cluster import directory
from protocol.limits import SECOND
from protocol.reconfigure import successor
from protocol.state.founding import Founding
from protocol.wire.records import Generation, LogEnd, Origin, Position
from tests.protocol.setups import agreed, asleep, message_with, record
from tests.protocol.several import Several


def restored(founder: str = "p1", replicas: int = 3, *, evicted: bool = True) -> Several:
    """Three nodes, whose one database has no members yet."""
    old = evolve(record(asleep()), token_generation=4)
    origin = Origin(old.incarnation, Position(1, 7))
    generation = Generation(2, origin, 9, LogEnd(1, 0, 9), evicted)
    founding = Founding((successor.unplaced(old, generation, founder, replicas),))
    world = Several(3, replicas, up=())
    world.now, world.founder = 100 * SECOND, founder  # A later time gives the new stores other ids.
    world.machines[founder].rows = {row.key: row.value for row in founding.writes()}
    for peer in world.machines:
        world.boot(peer)
    world.run(3 * SECOND)
    return world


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
