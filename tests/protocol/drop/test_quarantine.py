"""When two databases have one name, every node chooses the same winner from their creations, in any
order. The loser is stopped, kept and reported (P15)."""

from __future__ import annotations

import random
from copy import deepcopy

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from protocol import effects as fx
from protocol import inputs as ip
from protocol.cluster import directory
from protocol.config import Config
from protocol.ids import Dot, incarnation_id
from protocol.limits import SECOND
from protocol.report import views
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import Dropped, RecordUpdate
from protocol.wire.records import (
    Attempt,
    Creation,
    Member,
    Record,
    Seal,
    Stamp,
    Version,
    by_creation,
    join,
    quarantined,
)
from protocol.wire.rows import ReplicaDirectory
from tests.protocol.setups import agreed, asleep, created, formed
from tests.protocol.several import Group, Machine, Several

LATE, EARLY = Attempt(9, "p9"), Attempt(0, "p0")
ELSEWHERE = (Member("p4", "hp4", 7999),)


def other(attempt: Attempt, members: tuple[Member, ...] = ELSEWHERE, name: str = "users") -> Record:
    """Return the record of another database with this name, whose creation the cluster never
    saw."""
    creation = Creation(
        incarnation_id(Dot("ff", 1), "f00d"),
        "myapp",
        name,
        len(members),
        members,
        attempt,
    )
    return Record(creation, Version(1, 3, 0, "ff"), "active", members, Stamp(1, 0, 0))


def notify(world: Several, record: Record, *peers: str) -> None:
    receive(world, RecordUpdate(record), *peers)


def receive(world: Several, message: object, *peers: str) -> None:
    """Deliver the message to each of these nodes, by default to all, from some other node."""
    for peer in peers or tuple(world.machines):
        sender = next(other_peer for other_peer in world.machines if other_peer != peer)
        world.step(peer, ip.Received, sender=sender, message=message)


def phase(world: Several, incarnation: str) -> set[str]:
    return {
        machine.node.state.records[incarnation].phase
        for machine in world.machines.values()
        if machine.node
    }


def test_P15_name_conflict_keeps_one_database_serving_and_quarantines_the_other() -> None:
    world = created(4)
    (mine,) = world.incarnations()
    acts: list[tuple[str, object]] = []
    execute = world.execute

    def intercept(machine: Machine, action: object) -> None:
        acts.append((machine.peer, action))
        execute(machine, action)

    world.execute = intercept
    notify(world, other(LATE), "p2")
    world.run(5 * SECOND)
    assert phase(world, mine) == {"quarantined"}, world.story()
    assert phase(world, other(LATE).incarnation) == {"active"}
    assert {peer for peer, action in acts if isinstance(action, fx.Terminate)} == {"p1", "p2", "p3"}
    assert {
        peer
        for peer, action in acts
        if isinstance(action, fx.Forget) and action.incarnation == mine
    } >= {"p1", "p2", "p3"}
    assert not [action for _peer, action in acts if isinstance(action, fx.RemoveReplica | fx.Start)]
    assert not world.groups[mine].running
    assert set(world.events("quarantined")) == {"p1", "p2", "p3"}
    assert set(world.events("conflict")) >= {"p2"}
    agreed(world)
    late = world.query("p1")
    world.run(SECOND)
    assert world.hops(late) == ["p4"], "clients of the name are served by the chosen one"
    for peer in world.machines:
        state = world.state(peer)
        assert any(
            "CONFLICT" in line and mine in line
            for line in map(str, views.node(state, world.now).advice)
        )
        (shown,) = [
            view
            for view in views.directory(state, state.records.values())
            if view.incarnation == mine
        ]
        assert "quarantined" in shown.error
        assert (shown.phase, state.load()) == ("quarantined", 0)


def test_P15_older_database_loses_a_name_conflict_despite_a_higher_version() -> None:
    world = created(4)
    (mine,) = world.incarnations()
    notify(world, evolve(other(EARLY), version=Version(1, 99, 7, "zz")))
    world.run(2 * SECOND)
    assert phase(world, mine) == {"active"}
    assert phase(world, other(EARLY).incarnation) == {"quarantined"}
    assert world.problem(world.query("p1")) is None
    world.run(20 * SECOND)
    assert phase(world, mine) == {"hibernating"}, "the winner is not affected"


def test_P15_quarantine_survives_restarts_and_the_winners_drop_and_blocks_creation() -> None:
    world = created(4)
    (mine,) = world.incarnations()
    notify(world, other(LATE))
    world.run(2 * SECOND)
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    for peer in world.machines:
        world.boot(peer)
    world.run(5 * SECOND)
    assert phase(world, mine) == {"quarantined"}
    assert not world.groups[mine].running
    receive(world, Dropped(other(LATE).incarnation))
    world.run(5 * SECOND)
    assert world.incarnations() == {mine}
    assert phase(world, mine) == {"quarantined"}
    for peer in ("p1", "p4"):
        answer = world.answers[world.query(peer)]
        assert isinstance(answer, fx.Answer)
        assert "quarantined until an operator decides" in answer.detail
        assert mine in answer.detail
    world.run(15 * SECOND)
    assert world.incarnations() == {mine}
    assert not world.groups[mine].running


def test_P15_clients_of_a_quarantined_database_are_routed_to_the_winner() -> None:
    world = asleep(4)
    (mine,) = world.incarnations()
    inside, outside = world.query("p1"), world.query("p4")
    assert {inside, outside}.isdisjoint(world.answers), "both wait for the wake"
    chosen = evolve(other(LATE), members=(Member("p3", "hp3", 7999),))
    notify(world, chosen)
    world.run(2 * SECOND)
    assert phase(world, mine) == {"quarantined"}
    assert [world.hops(request) for request in (inside, outside)] == [["p3"], ["p3"]], world.story()


def test_P15_node_with_both_conflicting_databases_reopens_the_winners_gate() -> None:
    """A worker maps a name to the gate that opened last, which was that of the quarantined
    database."""
    world = formed(2, 1)
    world.query("p1")
    world.run(2 * SECOND)
    (first,) = world.incarnations()
    state = world.state("p1")
    older = other(EARLY, (Member("p1", "hp1", 7999),))
    gates: list[fx.Gate | fx.Forget] = []
    execute = world.execute

    def intercept(machine: Machine, action: object) -> None:
        if isinstance(action, fx.Gate | fx.Forget):
            gates.append(action)
        execute(machine, action)

    world.execute = intercept
    world.groups[older.incarnation] = Group()
    replica = state.replicas[first]
    copy = evolve(deepcopy(replica), record=older)
    copy.epochs.promise = evolve(replica.epochs.promise, incarnation=older.incarnation)
    state.add_replica(copy)
    world.machines["p1"].rows |= {
        f"promise/{older.incarnation}": codec.encode(copy.epochs.promise),
        f"instance/{older.incarnation}": codec.encode(
            ReplicaDirectory(older.incarnation, older.creation.internal)
        ),
    }
    notify(world, older, "p1")
    world.run(SECOND)
    assert state.replicas[older.incarnation].state == "quarantined"
    last = gates[-1]
    assert isinstance(last, fx.Gate)
    assert (last.incarnation, last.open) == (first, True)


# --- the choice -----------------------------------------------------------------------------------


def creations(draws: list[tuple[int, int, int]]) -> list[Record]:
    found: dict[str, Record] = {}
    for n, (attempt, coordinator, store) in enumerate(draws):
        creation = other(Attempt(attempt, f"p{coordinator}")).creation
        creation = evolve(creation, incarnation=incarnation_id(Dot(f"s{store}", n % 2 + 1), f"{n}"))
        found[creation.incarnation] = evolve(other(LATE), creation=creation)
    return list(found.values())


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.integers(1, 3), st.integers(1, 2), st.integers(1, 2)), min_size=2, max_size=5
    ),
    st.lists(st.integers(0, 9), min_size=2, max_size=4),
    st.randoms(use_true_random=False),
)
def test_P15_name_conflict_has_the_same_winner_in_every_merge_order(
    draws: list[tuple[int, int, int]], nodes: list[int], chance: random.Random
) -> None:
    records = creations(draws)
    chosen = max(records, key=by_creation)
    states: list[NodeState] = []
    for _node in nodes:
        state = NodeState(Config("p1"), store="aa")
        order = [*records, *chance.sample(records, chance.randrange(len(records)))]
        chance.shuffle(order)
        for record in order:
            busier = evolve(
                record, version=Version(1, 3 + chance.randrange(3), 0, "ff")
            )  # traffic changes nothing
            directory.merge(Turn(state, 1), busier)
        states.append(state)
        free = [
            record.incarnation for record in state.records.values() if record.phase != "quarantined"
        ]
        assert free == [chosen.incarnation]
        assert directory.chosen(state, "myapp_users") == state.records[chosen.incarnation]
    for state in states:  # The nodes still agree after exchanging their records.
        for record in [
            known_record for peer in states for known_record in list(peer.records.values())
        ]:
            directory.merge(Turn(state, 1), record)
    assert (
        len(
            {
                tuple(
                    sorted(
                        (incarnation, record.phase) for incarnation, record in state.records.items()
                    )
                )
                for state in states
            }
        )
        == 1
    )


WRITTEN = st.tuples(
    st.integers(0, 1),
    st.integers(1, 3),
    st.sampled_from(("active", "hibernating")),
    st.booleans(),
    st.integers(0, 2),
)


def written(draw: tuple[int, int, str, bool, int]) -> Record:
    generation, epoch, _phase, parted, stamp = draw
    sealed = epoch % 2 == 0
    record = evolve(
        other(LATE),
        version=Version(generation, epoch, 0, "ff"),
        phase="hibernating" if sealed else "active",
        seal=Seal(epoch, 7) if sealed else None,
        members=(Member(f"p{stamp}", "h", 7000),),
        stamp=Stamp(1, stamp, 0),
    )
    return quarantined(record) if parted else record


@given(WRITTEN, WRITTEN, WRITTEN)
def test_P15_record_merge_stays_a_semilattice_with_quarantines(
    one: tuple[int, int, str, bool, int],
    two: tuple[int, int, str, bool, int],
    three: tuple[int, int, str, bool, int],
) -> None:
    a, b, c = written(one), written(two), written(three)
    assert join(a, b) == join(b, a)
    assert join(a, join(b, c)) == join(join(a, b), c)
    assert join(a, a) == a
    assert join(join(a, b), a) == join(a, b)


def test_P15_only_a_later_generation_ends_a_quarantine() -> None:
    state = NodeState(Config("p1"), store="aa")
    loser = other(EARLY)
    for record in (quarantined(loser), evolve(loser, version=Version(1, 50, 0, "ff"))):
        directory.merge(Turn(state, 1), record)
    assert state.records[loser.incarnation].phase == "quarantined"
    assert state.records[loser.incarnation].version.epoch == 50
    directory.merge(Turn(state, 1), evolve(loser, version=Version(2, 1, 0, "ff")))
    assert state.records[loser.incarnation].phase == "active"
