"""A name is created once, even if nodes join, are cut off, or lose their disks (P11, P12, P61)."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol.cluster import liveness, replica_status
from protocol.limits import MILLISECOND, SECOND
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    CreationStored,
    Dropped,
    Heartbeat,
    PromiseRequest,
    StoreCreation,
)
from protocol.wire.records import Attempt
from tests.protocol.setups import created, formed, here, until
from tests.protocol.several import Several

PEERS = ("p1", "p2", "p3", "p4", "p5")


def between(some: tuple[str, ...], others: tuple[str, ...]) -> set[tuple[str, str]]:
    """Return the links to cut so that no message passes between these two groups of nodes."""
    return {(a, b) for a in some for b in others} | {(b, a) for a in some for b in others}


def one_is_created(world: Several) -> None:
    """Heal the network, and assert that exactly one database was created, without a conflict."""
    world.cut, world.lose = set(), lambda *_: False
    world.run(12 * SECOND)
    assert len(world.incarnations()) == 1, world.story()
    assert len(world.groups) == 1, world.story()
    assert not world.events("conflict"), world.story()


# --- nodes that join during a creation ------------------------------------------------------------


def test_P11_coordinator_counts_the_nodes_named_in_a_response_despite_a_lost_heartbeat() -> None:
    """p1 was partitioned while p4 and p5 joined, and it reaches a majority of the three nodes that
    it knows. The heartbeat that would tell it of the new nodes is lost."""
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


def test_P11_nodes_that_join_in_the_middle_of_a_creation_are_counted() -> None:
    """Only the partitions lose messages. p2 knows three nodes when it reports the name as free, and
    five when it stores the creation."""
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
    assert not world.events("database created")
    world.cut = away | between(("p2",), ("p3", "p4", "p5"))
    second = world.query("p3")
    world.run(9 * SECOND)
    assert [world.problem(request) for request in (first, second)] == ["create-timeout", None]
    one_is_created(world)


def test_P61_joining_node_counts_peers_that_may_have_joined_unnoticed() -> None:
    """p4 and p5 have joined p1, and are cut off before p1 learns that. They are a majority of three
    nodes, while p1 and two new nodes would be a majority of five."""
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


def test_P61_nodes_that_join_concurrently_do_not_wait_for_each_other() -> None:
    """Each node is told that the others may have joined, and learns from them that they have
    not."""
    world = Several(9, 3)
    world.run(SECOND // 2)
    assert not world.syncing()


# --- nodes that lose their disks during a creation ------------------------------------------------


def test_P62_creation_stored_by_a_lost_store_no_longer_counts() -> None:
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


def test_P11_coordinator_that_lost_its_disk_reuses_no_attempt() -> None:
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


# --- which nodes store a creation -----------------------------------------------------------------


def test_no_node_stores_a_creation_that_was_dropped() -> None:
    world = created()
    (incarnation,) = world.incarnations()
    creation = here(world, "p3", incarnation).record.creation
    world.step("p3", ip.Received, sender="p1", message=Dropped(incarnation))
    assert incarnation not in world.state("p3").records
    world.step("p3", ip.Received, sender="p1", message=StoreCreation(creation, Attempt(9, "p1")))
    held = world.state("p3").names.get(creation.internal)
    assert held is None or held.stored != Attempt(9, "p1")


def test_P61_syncing_node_stores_no_creation() -> None:
    world = created()
    (incarnation,) = world.incarnations()
    creation = here(world, "p2", incarnation).record.creation
    world.crash("p3")
    world.machines["p3"].rows.clear()
    world.partition("p3")
    world.boot("p3")
    beat = liveness.heartbeat(Turn(world.state("p1"), world.now))
    world.step("p3", ip.Received, sender="p1", message=beat)
    world.step("p3", ip.Received, sender="p1", message=StoreCreation(creation, Attempt(9, "p1")))
    assert not world.state("p3").names


def test_P11_higher_attempt_is_reported_only_by_a_node_that_rejects_the_creation() -> None:
    world = formed()
    notified: list[CreationStored] = []
    world.lose = lambda _s, _to, m: isinstance(m, CreationStored) and not notified.append(m)  # type: ignore[func-returns-value]
    world.query("p1")
    world.run(SECOND)
    creation = world.state("p1").creations["myapp_users"].creation
    assert creation is not None
    requested = CreateRequest(Attempt(5, "p2"), "myapp", "users", 3)
    world.step("p3", ip.Received, sender="p2", message=requested)
    world.step("p3", ip.Received, sender="p1", message=StoreCreation(creation, creation.attempt))
    assert [(response.stored, response.higher) for response in notified] == [
        (True, 0),
        (True, 0),
        (False, 5),
    ]


def test_P61_syncing_node_promises_no_epoch() -> None:
    world = created()
    (incarnation,) = world.incarnations()
    world.crash("p3")
    world.partition("p3")
    world.boot("p3")
    assert world.syncing() == {"p3"}
    replica = here(world, "p3", incarnation)
    before, requested = (
        replica.epochs.promise,
        PromiseRequest(incarnation, 9, "sleep", replica.record.stamp),
    )
    world.step("p3", ip.Received, sender="p1", message=requested)
    assert replica.epochs.promise == before


def test_P61_syncing_node_does_not_report_a_replica_as_absent() -> None:
    """The node may have been a member before its store was lost."""
    world = created(4)
    (incarnation,) = world.incarnations()
    world.crash("p4")
    world.partition("p4")
    world.boot("p4")
    assert world.syncing() == {"p4"}
    turn = Turn(world.state("p4"), world.now)
    replica_status.send(turn, "p1", incarnation)
    assert not turn.sends
    turn.state.syncing = False
    replica_status.send(turn, "p1", incarnation)
    assert turn.sends


def test_sleep_does_not_wait_for_a_member_that_has_no_replica_yet() -> None:
    """p1 is down during the creation, and returns without a replica."""
    world = formed()
    world.crash("p1")
    world.run(5 * SECOND)
    world.query("p3")
    until(world, "database created")
    world.crash("p2")
    world.boot("p1")
    world.boot("p2")
    world.run(30 * SECOND)
    assert world.phases() == {"hibernating"}, world.story()
