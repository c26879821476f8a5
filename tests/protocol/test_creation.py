"""A name is created once, even if nodes join, are cut off, or lose their disks (P11, P12, P61)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import (
    CreateConfirm,
    CreateRequest,
    Heartbeat,
    RecordUpdate,
    StoreCreation,
)
from tests.protocol.several import Several

PEERS = ("p1", "p2", "p3", "p4", "p5")


def between(some: tuple[str, ...], others: tuple[str, ...]) -> set[tuple[str, str]]:
    """Nothing passes between these, either way."""
    return {(a, b) for a in some for b in others} | {(b, a) for a in some for b in others}


def one_is_created(world: Several) -> None:
    """Of all that ever ran one is left, which nobody had to choose."""
    world.cut, world.lose = set(), lambda *_: False
    world.run(12 * SECOND)
    assert len(world.incarnations()) == 1, world.story()
    assert len(world.groups) == 1, world.story()
    assert not world.events("conflict"), world.story()


# --- who joins meanwhile --------------------------------------------------------------------------


def test_F104_P11_a_coordinator_counts_whom_an_answer_names_when_the_hint_beside_it_is_lost() -> (
    None
):
    """p1 was away while p4 and p5 joined, and has a majority of the three that it knows. One
    heartbeat is lost."""
    world = Several(5, 1, up=("p1", "p2", "p3"))
    world.run(2100 * MILLISECOND)
    world.partition("p1")
    world.boot("p4")
    world.boot("p5")
    world.run(1500 * MILLISECOND)
    world.partition("p1", "p2")
    lost: list[object] = []

    def lose(sender: str, to: str, message: object) -> bool:
        if (sender, to) != ("p2", "p1") or not isinstance(message, Heartbeat) or lost:
            return False
        lost.append(message)
        return True

    world.lose = lose
    assert world.state("p1").known == ("p1", "p2", "p3")
    requests = [world.query("p1"), world.query("p3")]
    world.run(9 * SECOND)
    assert lost
    assert [world.problem(request) for request in requests] == ["insufficient-nodes", None]
    one_is_created(world)


def test_F104_P11_nodes_that_join_between_a_denial_and_the_creation_are_counted() -> None:
    """Nothing is lost but what the partitions take: p2 knows three nodes when it denies the name,
    and five when it stores the creation."""
    world = Several(5, 1, up=("p1", "p2", "p3"))
    world.run(2100 * MILLISECOND)
    away = between(("p1",), ("p3", "p4", "p5"))
    world.cut = set(away)
    first = world.query("p1")
    world.run(4 * MILLISECOND)
    world.boot("p4")
    world.boot("p5")
    for new in ("p4", "p5"):
        for old in ("p2", "p3"):
            world.step(old, ip.PeerConnected, peer=new)
            world.step(new, ip.PeerConnected, peer=old)
    world.run(20 * MILLISECOND)
    assert not world.syncing()
    assert not world.events("creation confirmed")
    world.cut = away | between(("p2",), ("p3", "p4", "p5"))
    second = world.query("p3")
    world.run(9 * SECOND)
    assert [world.problem(request) for request in (first, second)] == ["create-timeout", None]
    one_is_created(world)


def test_F104_P61_who_joins_counts_those_that_may_have_joined_and_were_not_heard_to_say_so() -> (
    None
):
    """p4 and p5 have joined p1, and are cut off before it hears that. They are a majority of three;
    p1 with two more nodes would be one of five."""
    world = Several(5, 1, up=("p1",))
    world.run(SECOND)
    world.lose = lambda sender, to, message: (
        sender in ("p4", "p5") and to == "p1" and isinstance(message, Heartbeat) and message.whole
    )
    world.boot("p4")
    world.boot("p5")
    world.run(50 * MILLISECOND)
    assert not world.syncing()
    world.partition("p4", "p5")
    world.boot("p2")
    world.boot("p3")
    world.run(6 * SECOND)
    requests = [world.query("p1"), world.query("p4")]
    world.run(11 * SECOND)
    assert world.problem(requests[0]) is not None
    assert world.problem(requests[1]) is None
    one_is_created(world)
    assert not world.syncing()


def test_P61_many_join_at_the_same_time_and_none_waits_for_another() -> None:
    """Each is told that the others may have joined, and hears from them that they have not."""
    world = Several(9, 3)
    world.run(SECOND // 2)
    assert not world.syncing()


# --- who loses its disk meanwhile -----------------------------------------------------------------


def test_F104_P62_what_a_store_had_promised_before_it_was_lost_counts_no_more() -> None:
    """p2 stores a creation, loses its disk, and is back before p3 learns of that creation: p3 knows
    that p2 has forgotten it."""
    world = Several(5, 1)
    world.run(2100 * MILLISECOND)
    late: list[Any] = []

    def hold(_sender: str, to: str, message: object) -> bool:
        if isinstance(message, StoreCreation) and to == "p3" and not late:
            late.append(message)
            return True
        return False

    world.lose = hold
    world.cut = between(("p1",), ("p4", "p5"))
    first = world.query("p1")
    world.run(100 * MILLISECOND)
    assert late
    world.crash("p2")
    world.machines["p2"].rows.clear()
    world.cut = between(("p1",), ("p2", "p4", "p5"))
    world.run(100 * MILLISECOND)
    world.boot("p2")
    world.run(3 * SECOND)
    assert not world.syncing()
    world.deliver("p1", "p3", late[0])
    world.run(5 * MILLISECOND)
    world.cut = between(("p1", "p3"), ("p2", "p4", "p5"))
    second = world.query("p4")
    world.run(11 * SECOND)
    assert world.problem(first) == "create-timeout"
    assert world.problem(second) in (None, "not-a-member")
    one_is_created(world)


def test_F105_P11_a_coordinator_that_lost_its_disk_uses_no_attempt_twice() -> None:
    """Only p3, which is away, has stored its first creation. p4 requests that creation's attempt
    again."""
    world = Several(5, 1, up=())
    for peer, machine in world.machines.items():
        machine.config = evolve(machine.config, max_databases=10 if peer == "p3" else 5)
        world.boot(peer)
    world.run(3300 * MILLISECOND)
    world.lose = lambda _sender, to, message: (
        (isinstance(message, CreateRequest) and to == "p4")
        or (isinstance(message, StoreCreation) and to != "p3")
    )
    world.query("p5")
    world.run(100 * MILLISECOND)
    world.lose = lambda *_: False
    world.crash("p1")
    world.machines["p1"].rows.clear()
    world.crash("p5")
    world.cut = between(("p3",), ("p1", "p2", "p4", "p5"))
    world.run(200 * MILLISECOND)
    world.boot("p5")
    world.boot("p1")
    world.run(4 * SECOND)
    assert not world.syncing()
    world.query("p4")
    world.run(SECOND)
    creations = {
        (held.stored, held.creation.incarnation)
        for peer in PEERS
        for held in world.state(peer).names.values()
        if held.creation is not None
    }
    assert len(creations) == 2
    assert len({attempt for attempt, _ in creations}) == 2, creations


# --- whose members are gone for good --------------------------------------------------------------


def founder_dies(rf: int) -> Several:
    """p3, which has the most room, is to found a database; its machine dies before it has heard
    so."""
    world = Several(5, rf, up=())
    for peer, machine in world.machines.items():
        machine.config = evolve(machine.config, max_databases=10 if peer == "p3" else 5)
        world.boot(peer)
    world.run(3 * SECOND)

    def lose(_sender: str, _to: str, message: object) -> bool:
        if isinstance(message, CreateConfirm) and world.machines["p3"].node is not None:
            world.crash("p3")
        return False

    world.lose = lose
    world.query("p2")
    world.run(11 * SECOND)
    return world


@pytest.mark.parametrize("rf", [1, 2])
def test_F106_P12_a_creation_whose_members_are_retired_releases_its_name(rf: int) -> None:
    world = founder_dies(rf)
    request = world.query("p2")
    world.run(11 * SECOND)
    assert world.problem(request) == "create-timeout", "p3 may come back"
    world.retire("p1", "p3")
    world.run(2 * SECOND)
    request = world.query("p2")
    world.run(11 * SECOND)
    assert world.problem(request) in (None, "not-a-member"), world.story()
    assert world.events("creation aborted")
    assert len(world.incarnations()) == 1


def test_F106_P12_a_node_that_may_know_of_its_success_is_waited_for() -> None:
    world = founder_dies(1)
    world.retire("p1", "p3")
    world.run(2 * SECOND)
    world.crash("p5")
    request = world.query("p2")
    world.run(11 * SECOND)
    answer = world.answers[request]
    assert world.problem(request) == "insufficient-nodes"
    assert "p5 may know" in str(answer)
    world.boot("p5")
    world.run(5 * SECOND)
    request = world.query("p2")
    world.run(11 * SECOND)
    assert world.problem(request) in (None, "not-a-member")


@pytest.mark.parametrize("rf", [1, 2, 3])
def test_F106_P13_what_was_acknowledged_is_not_dropped_when_its_members_are_retired(
    rf: int,
) -> None:
    """Only its coordinator and its members know of the success, and a majority of these is gone for
    good."""
    world = Several(5, rf, up=())
    for peer, machine in world.machines.items():
        machine.config = evolve(machine.config, max_databases=5 if peer in ("p1", "p5") else 10)
        world.boot(peer)
    world.run(3 * SECOND)
    world.lose = lambda _sender, to, message: isinstance(message, RecordUpdate) and to == "p5"
    request = world.query("p1")
    while not world.events("database created"):
        world.run(MILLISECOND)
    world.run(5 * MILLISECOND)
    assert world.problem(request) in (None, "not-a-member")
    (incarnation,) = world.incarnations()
    assert world.state("p5").records[incarnation].phase == "creating"
    world.cut = between(("p5",), PEERS[:4])
    members = world.state("p1").records[incarnation].peers
    dead = members[: rf // 2 + 1]
    for peer in dead:
        world.crash(peer)
    for peer in dead:
        world.retire("p5", peer)
    world.cut = between(("p5",), ("p1",))
    world.query("p5")
    world.run(11 * SECOND)
    world.cut = set()
    world.run(3 * SECOND)
    world.query("p5")
    world.run(11 * SECOND)
    assert not world.events("creation aborted"), world.story()
    assert world.incarnations() == {incarnation}
