"""Requests that create no database (R23)."""

from __future__ import annotations

from protocol.inputs import Ask
from protocol.limits import SECOND
from tests.protocol.several import Several

REQUEST = 9_000


def look_up(world: Several) -> None:
    world.step("p2", Ask, request=REQUEST, app="myapp", name="users", creates=False)


def test_R23_a_read_that_waited_while_its_node_listened_creates_nothing() -> None:
    world = Several(3)
    assert world.state("p2").listening
    look_up(world)
    world.run(20 * SECOND)
    assert world.problem(REQUEST) == "no-such-database"
    assert not world.incarnations()
    assert not world.state("p2").lookups


def test_R23_a_read_waits_with_the_write_that_creates() -> None:
    world = Several(3)
    look_up(world)
    world.ask("p2")
    world.run(20 * SECOND)
    assert world.problem(REQUEST) is None


def test_R23_a_node_that_is_cut_off_denies_no_database() -> None:
    world = Several(3)
    world.run(5 * SECOND)
    world.partition("p2")
    world.run(60 * SECOND)
    look_up(world)
    assert world.problem(REQUEST) == "members-unheard"
