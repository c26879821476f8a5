"""The number of a database's replicas changes while its clients work on (R9), and a database with
one or two of them moves to another machine as any other does (R68)."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol.limits import SECOND
from tests.protocol.replaced import created_with, voters, want
from tests.protocol.setups import agreed, record
from tests.protocol.several import Several


def has(world: Several, replicas: int) -> None:
    """Assert that the record, the Raft group and the nodes agree on this number of replicas."""
    agreed(world)
    named = {record(world).node_id(member) for member in record(world).members}
    assert len(named) == replicas
    assert voters(world) == named
    hosts = {peer for peer, state in world.states().items() if state}
    assert hosts == {*record(world).peers}
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"), [(1, 3), (2, 1), (2, 3), (4, 3), (3, 5), (3, 1), (5, 3)]
)
def test_R9_database_grows_or_shrinks_to_the_requested_replica_count(
    before: int, after: int
) -> None:
    world = created_with(5, before)
    assert want(world, after) is None
    world.run(30 * SECOND)
    has(world, after)


def test_R9_sleeping_database_gets_its_new_replicas_without_a_wake() -> None:
    world = created_with(3, 1, hibernation_timeout=5 * SECOND)
    world.run(15 * SECOND)
    assert world.phases() == {"hibernating"}
    want(world, 3)
    world.run(60 * SECOND)
    assert world.phases() == {"hibernating"}
    assert len(record(world).joined) == 3
    assert not world.events("woken")
    world.query("p1")
    world.run(3 * SECOND)
    has(world, 3)


def test_R9_replica_count_above_the_node_count_is_rejected() -> None:
    world = created_with(3, 3)
    assert want(world, 5) == "insufficient-nodes"
    assert record(world).wanted == 3


@pytest.mark.parametrize("replicas", [2, 4, 7])
def test_R2_unsupported_replica_count_is_rejected_with_the_reason(replicas: int) -> None:
    world = created_with(7, 3)
    order = {"incarnation": record(world).incarnation, "sleep_after": -1, "replicas": replicas}
    answer = world.command("p1", ip.SetPreference, **order)
    assert (answer.problem, record(world).wanted) == ("bad-request", 3)
    assert "1, 3 or 5 replicas: an even number survives no more failures" in answer.detail


def test_R2_database_may_keep_the_even_number_that_it_has() -> None:
    """A request that changes the database's hibernation timeout repeats its number of replicas."""
    world = created_with(3, 1)
    assert want(world, 2, inherited=True) is None
    world.run(30 * SECOND)
    assert want(world, 2) is None
    world.run(SECOND)
    has(world, 2)


def test_node_that_has_room_again_gets_a_copy_at_once() -> None:
    """The replacement of p2 finds no node, which starts a pause. After p2 has left and its
    decommission is cancelled, it must be able to join again without waiting for that pause."""
    world = created_with(2, 2)
    world.command("p2", ip.Decommission, peer="p2", begin=True)
    world.run(5 * SECOND)
    assert world.events("no replacement")
    want(world, 1)
    world.run(5 * SECOND)
    assert record(world).peers == ("p1",)
    world.command("p2", ip.Decommission, peer="p2", begin=False)
    want(world, 2, inherited=True)
    world.run(5 * SECOND)
    has(world, 2)
