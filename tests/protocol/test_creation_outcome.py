"""The outcome of a creation whose coordinator is down is decided once, whichever member decides it
and whichever is cut off at that moment (P12)."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol.cluster import liveness, replica_status
from protocol.create import decision, takeover
from protocol.limits import SECOND
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import (
    CreateRequest,
    CreationStored,
    Dropped,
    OutcomeStored,
    PromiseRequest,
    PromiseResponse,
    RecordUpdate,
    ReplicaStatus,
    ReplicaStatusRequest,
    Report,
    StoreCreation,
    StoreOutcome,
)
from protocol.wire.records import Attempt, Stamp, acknowledged
from protocol.wire.rows import Outcome
from tests.protocol.setups import agreed, being_created, created, dies_unseen, formed, here, until

COUNT = 4
"""One node more than members, so that an aborted creation can be retried without the member that is
cut off."""


def test_P12_a_member_that_finishes_a_creation_and_is_cut_off_is_not_contradicted() -> None:
    world = formed(COUNT)
    incarnation = being_created(world)
    for peer in ("p2", "p3"):
        here(world, peer, incarnation).creation.complete = False
    cut: list[str] = []

    def lose(sender: str, to: str, message: object) -> bool:
        if sender == "p1" and isinstance(message, RecordUpdate):
            cut.append(to)
        return bool(cut) and "p1" in (sender, to)

    world.lose = lose
    world.run(11 * SECOND)  # p1's attempt is over: it takes over the creation as a member
    assert cut, "p1 has finished it"
    assert world.states()["p1"] in ("active", "idle"), "and serves"
    for peer in ("p2", "p3"):
        dies_unseen(world, peer, incarnation)
    world.run(12 * SECOND)
    assert not world.events("creation aborted"), world.story()
    assert len(world.events("creation finished")) > 1, "somebody carried it on"
    cut.clear()
    world.lose = lambda *_: False
    world.run(15 * SECOND)
    assert world.incarnations() == {incarnation}
    assert "creating" not in world.phases()
    agreed(world)


def test_P12_a_drop_that_nobody_has_heard_of_is_carried_on() -> None:
    """p2 aborts the creation, p3 has stored that, and p2 is dead: p1 and p3 see all voters, and
    finish nothing."""
    world = formed(COUNT)
    incarnation = being_created(world)
    for peer in ("p1", "p2", "p3"):
        here(world, peer, incarnation).creation.complete = False
    world.lose = lambda sender, to, message: (
        isinstance(message, Report)
        or "p1" in (sender, to)
        or (sender == "p2" and isinstance(message, Dropped))
    )
    dies_unseen(world, "p2", incarnation)
    until(world, "creation aborted")
    assert world.events("creation aborted") == ["p2"], world.story()
    world.crash("p2")  # at once: its next heartbeat would tell p3 that its directory differs
    world.lose = lambda *_: False
    world.run(15 * SECOND)
    assert not world.events("creation finished"), world.story()
    assert incarnation not in world.incarnations()
    world.boot("p2")
    world.run(5 * SECOND)
    agreed(world)


def test_P12_a_drop_that_no_majority_has_stored_is_not_one() -> None:
    """p2 would abort the creation, but is cut off before any node stores that. It keeps its data,
    and the others finish."""
    world = formed(COUNT)
    incarnation = being_created(world)
    for peer in ("p2", "p3"):
        here(world, peer, incarnation).creation.complete = False
    cut: list[str] = []

    def lose(sender: str, to: str, message: object) -> bool:
        if sender == "p2" and isinstance(message, StoreOutcome):
            cut.append(to)
        alone = "p2" in (sender, to) and (bool(cut) or "p1" in (sender, to))
        return alone or isinstance(message, Report)

    world.lose = lose
    dies_unseen(world, "p2", incarnation)
    world.run(20 * SECOND)
    assert cut, world.story()
    assert not world.events("creation aborted")
    assert world.events("creation finished"), world.story()
    world.lose = lambda *_: False
    world.run(15 * SECOND)
    assert world.incarnations() == {incarnation}
    agreed(world)


def test_P12_who_stores_an_outcome_promises_its_epoch_and_no_lower_one_after_it() -> None:
    world = formed(COUNT)
    incarnation = being_created(world)
    world.partition("p1")
    world.step("p3", ip.Received, sender="p2", message=StoreOutcome(Outcome(incarnation, 5, False)))
    replica = here(world, "p3", incarnation)
    assert (replica.epochs.promise.epoch, replica.epochs.promise.holder) == (5, "p2")
    sent: list[object] = []
    world.lose = lambda sender, _to, message: sender == "p3" and bool(sent.append(message))
    world.step("p3", ip.Received, sender="p1", message=StoreOutcome(Outcome(incarnation, 4, True)))
    world.step("p3", ip.Received, sender="p1", message=StoreOutcome(Outcome(incarnation, 5, True)))
    assert replica.creation.outcome == Outcome(incarnation, 5, False)
    world.cut.clear()
    world.step(
        "p3",
        ip.Received,
        sender="p1",
        message=PromiseRequest(incarnation, 6, "create", Stamp(1, 0, 0)),
    )
    world.step("p3", ip.Received, sender="p1", message=StoreOutcome(Outcome(incarnation, 5, False)))
    answers = [one for one in sent if isinstance(one, PromiseResponse)]
    assert [one.status.outcome for one in answers] == [Outcome(incarnation, 5, False)]
    assert not any(isinstance(one, OutcomeStored) for one in sent)
    assert isinstance(sent[-1], ReplicaStatus), "who refuses says how it stands (P4)"


def test_P12_F24_a_stored_outcome_survives_its_process_and_ends_with_the_creation() -> None:
    world = formed(COUNT)
    incarnation = being_created(world)
    outcome = Outcome(incarnation, 5, True)
    world.step("p3", ip.Received, sender="p2", message=StoreOutcome(outcome))
    assert codec.decode_row(world.machines["p3"].rows[f"outcome/{incarnation}"]) == outcome
    world.crash("p3")
    world.boot("p3")
    assert here(world, "p3", incarnation).creation.outcome == outcome
    world.lose = lambda *_: False
    world.run(30 * SECOND)
    assert world.incarnations() == {incarnation}, "it was finished"
    assert here(world, "p3", incarnation).creation.outcome is None
    assert not [
        key
        for machine in world.machines.values()
        for key in machine.rows
        if key.startswith("outcome/")
    ]


def test_P12_a_non_member_stores_no_outcome_and_is_notified_how_the_creation_ended() -> None:
    world = created(COUNT)
    (incarnation,) = world.incarnations()
    outcome = Outcome(incarnation, 9, False)
    sent: list[object] = []
    world.lose = lambda _s, _t, message: bool(sent.append(message))
    world.step("p3", ip.Received, sender="p2", message=StoreOutcome(outcome))
    world.step("p4", ip.Received, sender="p2", message=StoreOutcome(outcome))
    world.step("p3", ip.Received, sender="p4", message=StoreOutcome(outcome))
    statuses = [one for one in sent if isinstance(one, ReplicaStatus)]
    assert len(statuses) == len(sent) == 3
    assert all(one.record is not None and one.record.phase == "active" for one in statuses)
    world.step("p3", ip.Received, sender="p2", message=ReplicaStatusRequest(incarnation))
    assert world.incarnations() == {incarnation}


def test_P12_R40_an_ordinary_creation_pays_nothing_for_it() -> None:
    world = created()
    assert {name for name, _size in world.sent} & {
        "StoreOutcome",
        "OutcomeStored",
        "PromiseRequest",
    } == set()


def test_P61_a_node_that_listens_stores_no_outcome() -> None:
    """It may have promised the epoch to another coordinator, before its store went back."""
    world = formed()
    incarnation = being_created(world)
    world.crash("p3")
    world.partition("p3")
    world.boot("p3")
    assert world.syncing() == {"p3"}
    requested = StoreOutcome(Outcome(incarnation, 5, finished=False))
    world.step("p3", ip.Received, sender="p1", message=requested)
    assert here(world, "p3", incarnation).creation.outcome is None


def test_F26_no_node_stores_a_creation_that_was_dropped() -> None:
    world = formed()
    incarnation = being_created(world)
    creation = here(world, "p3", incarnation).record.creation
    world.step("p3", ip.Received, sender="p1", message=Dropped(incarnation))
    assert incarnation not in world.state("p3").records
    world.step("p3", ip.Received, sender="p1", message=StoreCreation(creation, Attempt(9, "p1")))
    held = world.state("p3").names.get(creation.internal)
    assert held is None or held.stored != Attempt(9, "p1")


def test_P61_a_syncing_node_stores_no_creation() -> None:
    world = formed()
    incarnation = being_created(world)
    creation = here(world, "p2", incarnation).record.creation
    world.crash("p3")
    world.machines["p3"].rows.clear()
    world.partition("p3")
    world.boot("p3")
    beat = liveness.heartbeat(Turn(world.state("p1"), world.now))
    world.step("p3", ip.Received, sender="p1", message=beat)
    world.step("p3", ip.Received, sender="p1", message=StoreCreation(creation, Attempt(9, "p1")))
    assert not world.state("p3").names


def test_P11_only_a_node_that_does_not_store_a_creation_names_a_higher_attempt() -> None:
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
    assert [(one.stored, one.higher) for one in notified] == [(True, 0), (True, 0), (False, 5)]


def test_P61_a_node_that_listens_promises_no_epoch() -> None:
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


def test_P61_a_node_that_listens_does_not_say_that_it_has_nothing_of_a_database() -> None:
    """It may have been a member before its store was lost."""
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


@pytest.mark.parametrize("finished", ["here", "elsewhere"])
def test_P12_no_member_decides_the_outcome_of_a_creation_that_has_ended(finished: str) -> None:
    """Its members promise the epoch when one of them has learned that the creation is finished."""
    world = formed(COUNT)
    incarnation = being_created(world)
    replica = here(world, "p2", incarnation)
    turn, requested = Turn(world.state("p2"), world.now), PromiseRound(9, "create")
    others = here(world, "p3", incarnation)
    if finished == "here":
        replica.state = "waking"
    else:
        others.record = acknowledged(others.record)
    requested.granted, requested.statuses = {"p3"}, {"p3": replica_status.of(others)}
    takeover.take_over(turn, replica, requested)
    assert replica.creation.deciding is None
    assert not turn.sends


def test_P12_of_several_outcomes_the_one_of_the_latest_epoch_is_carried_on() -> None:
    """An earlier one was stored by no majority, or the later one would be the same."""
    world = formed(COUNT)
    incarnation = being_created(world)
    requested = PromiseRound(9, "create")
    for peer, epoch in (("p1", 5), ("p2", 3)):
        replica = here(world, peer, incarnation)
        replica.creation.outcome = Outcome(incarnation, epoch, finished=epoch == 5)
        requested.granted.add(peer)
        requested.statuses[peer] = replica_status.of(replica)
    assert decision.stored_before(requested) == Outcome(incarnation, 5, finished=True)


def test_F156_a_member_that_has_no_copy_yet_is_not_waited_for() -> None:
    """p1 is away during the creation, and back when a member has to finish it in place of p2."""
    world = formed()
    world.crash("p1")
    world.run(5 * SECOND)
    world.query("p3")
    until(world, "creation confirmed")
    world.crash("p2")
    world.boot("p1")
    world.boot("p2")
    world.run(30 * SECOND)
    assert world.phases() == {"hibernating"}, world.story()
