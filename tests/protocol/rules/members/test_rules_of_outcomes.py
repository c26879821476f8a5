"""The outcome of a creation without a coordinator (P12), and of a duplicate of a name (P15)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.create import orphaned
from protocol.wire import messages as ms
from protocol.wire.records import acknowledged, initial_record
from protocol.wire.rows import Outcome
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    CLOSING,
    OTHER_EPOCHS,
    OUTBID,
    SYNCING,
    UNKNOWN,
    comes,
    down,
    exits,
    recorded,
    without,
)
from tests.protocol.rules.members.creations import (
    EXISTING,
    LATER,
    OTHER,
    creation_on,
    knows,
    moment,
)
from tests.protocol.rules.members.steps import (
    AS_IT_IS,
    actions,
    answers,
    at,
    candidate,
    expires,
    promises,
    record_update,
    rows,
)
from tests.protocol.rules.moments import Change, Trial, both, but, database, given, node, plus

SERVES = {"ready": True, "complete": True}
VOTED = database(joined=True)


def failed(cause: str = "crashed", before: Change = AS_IT_IS) -> Trial:
    """The start of p2 has failed, and it asks for an epoch."""
    trial = moment("p2", "Start").when().take(before, exits(cause))
    return trial.take(expires("takeover"), database(reported=8))


def ready() -> Trial:
    """p3 has seen all voters, and asks for an epoch."""
    return moment("p3", "Report").when().take(expires("takeover"), down("p1"), down("p2"))


def decided(trial: Trial, *changes: Change, **status: Any) -> bool | None:
    """Whether the creation is finished, once p1 has promised the epoch. None: nothing is decided."""
    trial.take(*changes, promises("p1", "creating", **status))
    return (
        trial.first(ms.StoreOutcome).outcome.finished if "StoreOutcome" in trial.emitted else None
    )


@pytest.mark.parametrize(
    ("cause", "before", "expected"),
    [
        ("port_taken", AS_IT_IS, False),
        ("binary_missing", AS_IT_IS, False),
        ("data_missing", database(joined=True, complete=True), False),
        ("port_taken", VOTED, None),
        ("crashed", AS_IT_IS, None),
        ("killed", AS_IT_IS, None),
        ("disk", AS_IT_IS, None),
        ("port_taken", node(life=2), None),
        ("port_taken", both(node(life=2), without("p3")), False),
    ],
)
def test_P12_a_possible_voter_aborts_no_creation_that_another_has_seen_complete(
    cause: str, before: Change, expected: bool | None
) -> None:
    assert decided(failed(cause, before), complete=True) is expected
    assert decided(failed(cause, before), ready=True) is False


def test_P13_a_member_finishes_a_creation_only_while_it_runs_with_all_voters() -> None:
    assert decided(ready()) is True
    for why in (database(voters=()), database(process__state="stopping"), database(state="waking")):
        trial = ready()
        assert (decided(trial, why), trial.due("backoff")) == (None, None)


def test_P12_who_can_decide_nothing_starts_again_and_does_not_put_that_off() -> None:
    trial = failed()
    decided(trial, **SERVES)
    pause = trial.due("backoff")
    decided(trial.take(given(now=plus(1)), expires("takeover")), **SERVES)
    assert trial.due("backoff") == pause - 1


@pytest.mark.parametrize("phase", ["active", "hibernating"])
def test_P12_one_promise_that_tells_of_a_success_prevents_a_drop(phase: str) -> None:
    trial = failed()
    assert decided(trial, record=evolve(acknowledged(trial.replica.record), phase=phase)) is None


@pytest.mark.parametrize("finished", [False, True])
def test_P12_the_latest_stored_outcome_holds_whatever_it_is_and_whoever_has_it(
    finished: bool,
) -> None:
    old, new = Outcome("", 2, not finished), Outcome("", 3, finished)
    for own, other in ((old, new), (new, old)):
        assert decided(failed(before=database(outcome=own)), outcome=other) is finished
    assert decided(ready(), outcome=new) is finished


@pytest.mark.parametrize(("member", "effect"), [(failed, "Dropped"), (ready, "RecordUpdate")])
def test_P12_an_outcome_is_told_once_most_members_have_stored_it_in_this_epoch(
    member: Callable[[], Trial], effect: str
) -> None:
    def stored(*changes: Change) -> Trial:
        trial = member()
        decided(trial)
        outcome = rows(trial)["outcome"]
        assert effect not in trial.emitted
        return trial.take(
            comes("p1", ms.OutcomeStored(outcome.incarnation, outcome.epoch)), *changes
        )

    assert stored().emitted & {"Dropped", "RecordUpdate"} == {effect}
    assert not stored().take().emitted
    outsider = given(sender="p4")
    for void in (*OTHER_EPOCHS, UNKNOWN, OUTBID, outsider, both(outsider, candidate("p4"))):
        assert not stored(void).emitted
    for other in (plus(-1), plus(1)):
        assert not stored(database(deciding=but(outcome=but(epoch=other)))).emitted


@pytest.mark.parametrize(
    ("members", "retired", "here", "expected"),
    [
        (3, 1, AS_IT_IS, False),
        (3, 2, AS_IT_IS, True),
        (3, 2, recorded(phase="hibernating"), False),
        (3, 2, VOTED, False),
        (2, 1, VOTED, True),
        (2, 1, database(complete=True), False),
        (2, 1, database(joined=True, outcome=Outcome("", 2, True)), False),
        (2, 1, database(joined=True, outcome=Outcome("", 2, False)), True),
    ],
)
def test_F106_a_creation_counts_as_aborted_only_if_this_member_rules_out_a_success(
    members: int, retired: int, here: Change, expected: bool
) -> None:
    trial = moment("p2", "Start").when()
    size = recorded(creation=but(members=lambda _, old: old[:members]))
    both(size, here, node(retired={*("p1", "p3")[:retired]}))(trial)
    assert orphaned.aborted(trial.state, trial.replica.record) == expected


def test_P12_a_member_keeps_the_outcome_of_a_member_until_the_creation_ends() -> None:
    def requested(*changes: Change) -> Trial:
        trial = moment("p2", "Start").when()
        return trial.take(
            comes("p3", ms.StoreOutcome(Outcome(trial.replica.incarnation, 3, True))), *changes
        )

    for why in (OUTBID, given(sender="p4"), recorded(phase="hibernating")):
        assert (requested(why).emitted, rows(requested(why))) == ({"ReplicaStatus"}, {})
    assert not requested(SYNCING).emitted
    trial = requested()
    assert trial.recipients(ms.OutcomeStored) == ["p3"]
    assert trial.take(given(sender="p1")).first(ms.ReplicaStatus).outcome.epoch == 3
    assert (
        rows(trial.take(record_update(phase="active")))["outcome"],
        trial.replica.creation.outcome,
    ) == (
        None,
        None,
    )


def test_P13_a_drop_that_is_being_stored_ends_with_the_news_of_a_success() -> None:
    trial = failed()
    decided(trial)
    stored = comes(
        "p1", ms.OutcomeStored(trial.replica.incarnation, trial.replica.epochs.promise.epoch)
    )
    assert "Dropped" not in trial.take(record_update(phase="active")).take(stored).emitted


SUPERSEDED = comes("p5", ms.RecordUpdate(evolve(EXISTING, creation=evolve(OTHER, attempt=LATER))))


def test_P15_a_quarantine_ends_all_work_on_the_replica_once() -> None:
    trial = at(stories.rebuilt, "p1", "JoinOrder").when(SUPERSEDED, CLOSING, database(waiters=[7]))
    assert trial.emitted >= {"Terminate", "Forget", "Route"}
    assert (trial.replica.membership.change, trial.replica.closing, trial.due("idle")) == (
        None,
        0,
        None,
    )
    assert OTHER.incarnation in trial.replica.error
    assert (answers(trial), trial.replica.waiters) == ({}, [])
    assert not trial.take(record_update()).emitted


def test_P15_nobody_reads_the_sealed_copy_of_a_quarantined_database() -> None:
    trial = at(stories.read_asleep, "p1", "SealedCopy").when().take(SUPERSEDED)
    assert not trial.first(fx.SealedCopy).open


def test_P15_a_quarantine_opens_no_gate_of_a_database_that_is_not_ready() -> None:
    chosen = initial_record(creation_on("p1", "p4", "p5", attempt=LATER))
    trial = at(stories.rebuilt, "p1", "JoinOrder").when(
        knows(chosen), record_update(phase="quarantined")
    )
    assert "quarantined" in trial.emitted
    assert not any(gate.open for gate in actions(trial, fx.Gate))


def test_P15_a_quarantined_replica_is_not_started_for_doubt_of_its_sleep() -> None:
    trial = at(stories.falls_asleep, "p2", on=ip.ProcessExited).when()
    assert trial.due("doubt")
    assert trial.take(SUPERSEDED).due("doubt") is None
