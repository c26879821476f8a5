"""Requests that create no database (R23)."""

from __future__ import annotations

from protocol.inputs import DatabaseRequest, Received
from protocol.limits import INQUIRIES, SECOND
from protocol.wire.messages import (
    CreateRequest,
    CreationStored,
    LookupMiss,
    LookupRequest,
    StoreCreation,
)
from protocol.wire.records import Attempt, Creation
from tests.protocol.several import Several, only

REQUEST = 9_000


def look_up(world: Several) -> None:
    world.step("p2", DatabaseRequest, request=REQUEST, app="myapp", name="users", creates=False)


def test_R23_read_that_waited_for_the_sync_creates_no_database() -> None:
    world = Several(3)
    assert world.state("p2").syncing
    look_up(world)
    world.run(20 * SECOND)
    assert world.problem(REQUEST) == "no-such-database"
    assert not world.incarnations()
    assert not world.state("p2").lookups


def test_R23_read_waits_with_the_write_that_creates() -> None:
    world = Several(3)
    world.query("p2")
    look_up(world)
    world.run(20 * SECOND)
    assert world.problem(REQUEST) is None


def test_R23_partitioned_node_does_not_report_a_name_as_unknown() -> None:
    world = Several(3)
    world.run(5 * SECOND)
    world.partition("p2")
    world.run(60 * SECOND)
    look_up(world)
    assert world.problem(REQUEST) == "members-unheard"


def formed() -> Several:
    world = Several(3, rf=1)
    world.run(5 * SECOND)
    return world


def test_node_that_has_missed_a_creation_finds_the_database() -> None:
    world = formed()
    world.lose = lambda _from, to, message: to == "p2" and type(message).__name__ != "Heartbeat"
    created = world.query("p1")
    world.run(4 * SECOND)
    assert (world.problem(created), world.state("p2").records) == (None, {})
    world.lose = lambda _from, _to, message: type(message).__name__.startswith("Sync")
    look_up(world)
    world.run(SECOND)
    assert world.hops(REQUEST)


def test_lookup_waits_for_all_nodes_if_one_has_stored_a_creation() -> None:
    world = formed()
    creation = Creation(f"{'0' * 16}-1-{'0' * 8}", "myapp", "users", 1, (), Attempt(1, "p1"))
    world.step("p3", Received, sender="p1", message=StoreCreation(creation, creation.attempt))
    world.lose = only(LookupRequest, "p1")
    look_up(world)
    world.run(2 * SECOND)
    assert REQUEST not in world.answers
    world.lose = lambda *_: False
    world.run(SECOND)
    assert world.problem(REQUEST) == "no-such-database"


def test_lookup_finishes_an_interrupted_creation_while_a_node_is_down() -> None:
    world = Several(3)
    world.run(5 * SECOND)
    world.crash("p3")
    world.lose = only(CreationStored)
    write = world.query("p1")
    world.run(30 * SECOND)
    assert world.problem(write) == "create-timeout"
    stored = world.state("p2").names["myapp_users"].creation
    assert stored is not None

    world.lose = lambda *_: False
    look_up(world)
    world.run(11 * SECOND)
    assert world.problem(REQUEST) is None
    assert [*world.state("p2").records] == [stored.incarnation]


def test_R23_lookup_creates_nothing_if_its_round_finds_no_stored_creation() -> None:
    """Only p3 has stored a creation. The lookup reaches p3, but its round reaches p1 instead."""
    world = formed()
    creation = Creation(f"{'0' * 16}-1-{'0' * 8}", "myapp", "users", 1, (), Attempt(1, "p1"))
    world.step("p3", Received, sender="p1", message=StoreCreation(creation, creation.attempt))
    lost = {("p1", LookupRequest), ("p3", CreateRequest)}
    world.lose = lambda _from, to, message: (to, type(message)) in lost
    look_up(world)
    world.run(20 * SECOND)
    assert world.state("p1").names["myapp_users"].attempt.coordinator == "p2"
    assert not world.incarnations()


def test_majority_suffices_to_report_a_name_as_unknown() -> None:
    world = formed()
    world.crash("p1")
    look_up(world)
    world.run(SECOND // 10)
    assert world.problem(REQUEST) == "no-such-database"


def test_lookups_without_answers_are_bounded_in_number_and_time() -> None:
    world = formed()
    world.lose = only(LookupMiss)
    for number in range(INQUIRIES + 1):
        world.step(
            "p2", DatabaseRequest, request=number, app="other", name=f"d{number}", creates=False
        )
    look_up(world)
    world.step("p2", Received, sender="p1", message=LookupMiss(f"earlier/{REQUEST}", True))
    assert {request: world.problem(request) for request in world.answers} == {INQUIRIES: "busy"}
    world.run(11 * SECOND)
    assert world.problem(REQUEST) == "members-unheard"
