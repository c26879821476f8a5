"""What a member stores when it prepares a drop, and how an interrupted drop ends (R8)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.state.node import OrphanedData
from protocol.state.rounds import DropRound
from protocol.wire import messages as ms
from protocol.wire.records import Seal
from tests.protocol import stories
from tests.protocol.circumstances import DISCARDED, comes, down, exits, prepare_drop, recorded
from tests.protocol.creations import NAME, OTHER, OTHER_DROPPED
from tests.protocol.moments import Change, Trial, both, but, database, given, node, plus
from tests.protocol.steps import (
    answers,
    at,
    candidate,
    expires,
    promises,
    record_update,
    rows,
    voter,
)


def prepared(*changes: Change) -> Trial:
    return at(stories.dropped, "p2", "DropPrepared").when(*changes)


def test_R8_completed_drop_answers_all_waiting_operators() -> None:
    trial = at(stories.dropped, "p4", "DropRequest").when(given(request=7)).take(given(request=8))
    trial.take(comes("p1", ms.Dropped(trial.given.incarnation)))
    assert (answers(trial), trial.due("drop")) == ({7: None, 8: None}, None)


def test_stopped_member_stores_each_prepared_drop_and_reports_it_at_once() -> None:
    trial = prepared()
    trial.take(prepare_drop("p3", 9))
    assert rows(trial)["withdrawn"].epoch == trial.first(ms.DropPrepared).epoch == 9
    assert trial.take().recipients(ms.DropPrepared) == ["p3"]


def test_prepared_drop_cancels_a_pending_sleep_and_its_timers() -> None:
    trial = at(stories.falls_asleep, "p2", on=ms.SleepProposal).when()
    incarnation = trial.replica.incarnation
    trial.take(prepare_drop("p3", 9))
    assert not trial.replica.closing
    assert [kind for kind, key in trial.state.timers.names() if key == incarnation] == ["prepared"]


def test_drop_waits_for_a_down_member_but_not_for_a_candidate() -> None:
    known = at(stories.dropped, "p1", "Dropped", ms.DropPrepared)
    known.even_if(candidate("p4"))
    known.unless(both(voter("p4"), down("p4")))


def test_interrupted_drop_resumes_if_a_majority_has_prepared_it() -> None:
    trial = prepared().take(expires("prepared"))
    assert trial.due("prepared")
    trial.take(promises("p3", "withdrawn", slept=trial.replica.drop.epoch))
    solicit = trial.first(ms.PrepareDrop)
    assert (
        trial.take(comes("p3", ms.DropPrepared(solicit.incarnation, solicit.epoch))).due("prepared")
        == limits.LEASE
    )


@pytest.mark.parametrize(
    ("phase", "state", "expected"),
    [
        ("hibernating", "hibernating", ("hibernating", Seal(1, 7))),
        ("hibernating", "waking", ("active", None)),
        ("quarantined", "active", ("quarantined", None)),
    ],
)
def test_aborted_drop_keeps_the_phase_unless_a_member_has_woken(
    phase: str, state: str, expected: tuple[str, Seal | None]
) -> None:
    trial = prepared(recorded(phase=phase, seal=Seal(1, 7))).take(expires("prepared"))
    trial.take(promises("p1", state)).take(promises("p3", "hibernating"))
    record = trial.first(ms.RecordUpdate).record
    assert (record.phase, record.seal) == expected
    assert "PrepareDrop" not in trial.emitted


def test_aborted_drop_leaves_no_state_behind() -> None:
    trial = prepared().take(
        record_update(), database(drop__round=DropRound(2, set()), error="dropped?")
    )
    assert (rows(trial)["withdrawn"], trial.due("prepared")) == (None, None)
    assert (trial.replica.drop.epoch, trial.replica.drop.round, trial.replica.error) == (
        0,
        None,
        "",
    )
    for why in (database(process__state="stopping"), DISCARDED):
        assert prepared().take(record_update(), why).replica.drop.epoch


def test_clients_waiting_for_a_dropped_database_trigger_a_new_creation() -> None:
    trial = at(stories.dropped, "p2", on=ms.Dropped).when(database(waiters=[7]))
    assert trial.emitted >= {"CreateRequest", "RemoveReplica"}
    assert not answers(trial)


def test_prepared_drop_cancels_the_doubt_timer_of_a_stopped_replica() -> None:
    """The doubt timer would otherwise start a replica that has promised to stay stopped."""
    trial = at(stories.falls_asleep, "p2", on=ip.ProcessExited).when()
    assert trial.due("doubt")
    trial.take(prepare_drop("p3", 9))
    assert trial.due("doubt") is None


def test_repeated_drop_removes_the_orphaned_data_of_the_database() -> None:
    left = node(orphans={OTHER.incarnation: OrphanedData(NAME, 0)})
    trial = at(stories.dropped, "p4", "DropRequest").when(
        OTHER_DROPPED, left, given(incarnation=OTHER.incarnation, request=7)
    )
    assert (trial.first(fx.RemoveReplica), answers(trial)) == (
        fx.RemoveReplica(NAME, OTHER.incarnation),
        {7: None},
    )


def test_drop_skips_agreement_only_if_most_members_are_retired() -> None:
    queries = at(stories.dropped, "p4", "DropRequest")
    assert "Dropped" in queries.when(node(retired={"p1", "p2"})).emitted
    assert "Dropped" not in queries.when(node(retired={"p1"}), down("p1"), down("p2")).emitted


def test_record_update_keeps_the_failure_count_when_no_drop_is_prepared() -> None:
    trial = at(stories.woken, "p2", on=ip.ProcessReady).when(exits())
    assert trial.take(record_update(phase="active")).replica.process.failures == 1


def test_candidate_does_not_count_towards_the_majority_of_a_drop() -> None:
    def with_candidate() -> Trial:
        known = at(stories.dropped, "p1", "Dropped", ms.DropPrepared)
        return known.when(
            candidate("p4"),
            database(drop__round=but(prepared={"p1"})),
            given(sender="p4", now=plus(1)),
        )

    assert with_candidate().due("prepared") != limits.LEASE
    assert "Dropped" not in with_candidate().take(expires("prepared")).emitted
    most = with_candidate().take(given(sender="p2"))
    assert most.due("prepared") == limits.LEASE
    assert most.take(expires("prepared")).emitted & {"Dropped", "PromiseRequest"} == {"Dropped"}
