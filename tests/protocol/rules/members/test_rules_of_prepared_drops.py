"""What a member keeps of a drop, and how one that was interrupted ends (R8, F164, F165)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.state.node import OrphanedData
from protocol.state.rounds import DropRound
from protocol.wire import messages as ms
from protocol.wire.records import Seal
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import DISCARDED, comes, down, exits, prepare_drop, recorded
from tests.protocol.rules.members.creations import NAME, OTHER, OTHER_DROPPED
from tests.protocol.rules.members.steps import (
    answers,
    at,
    candidate,
    expires,
    promises,
    record_update,
    rows,
    voter,
)
from tests.protocol.rules.moments import Change, Trial, both, but, database, given, node, plus


def prepared(*changes: Change) -> Trial:
    return at(stories.dropped, "p2", "DropPrepared").when(*changes)


def test_R8_all_operators_that_wait_for_a_drop_are_told_of_it() -> None:
    trial = at(stories.dropped, "p4", "DropRequest").when(given(request=7)).take(given(request=8))
    trial.take(comes("p1", ms.Dropped(trial.given.incarnation)))
    assert (answers(trial), trial.due("drop")) == ({7: None, 8: None}, None)


def test_F164_a_member_without_a_process_stores_each_withdrawal_and_reports_at_once() -> None:
    trial = prepared()
    trial.take(prepare_drop("p3", 9))
    assert rows(trial)["withdrawn"].epoch == trial.first(ms.DropPrepared).epoch == 9
    assert trial.take().recipients(ms.DropPrepared) == ["p3"]


def test_F164_a_withdrawal_ends_a_sleep_that_was_prepared_and_its_deadlines() -> None:
    trial = at(stories.falls_asleep, "p2", on=ms.SleepProposal).when()
    incarnation = trial.replica.incarnation
    trial.take(prepare_drop("p3", 9))
    assert not trial.replica.closing
    assert [kind for kind, key in trial.state.timers.names() if key == incarnation] == ["prepared"]


def test_F164_a_drop_waits_for_a_member_that_is_down_but_not_for_a_candidate() -> None:
    known = at(stories.dropped, "p1", "Dropped", ms.DropPrepared)
    known.even_if(candidate("p4"))
    known.unless(both(voter("p4"), down("p4")))


def test_F165_a_drop_goes_on_if_most_members_have_withdrawn_the_database() -> None:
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
def test_F165_a_spared_database_stays_as_it_was_unless_a_member_has_woken(
    phase: str, state: str, expected: tuple[str, Seal | None]
) -> None:
    trial = prepared(recorded(phase=phase, seal=Seal(1, 7))).take(expires("prepared"))
    trial.take(promises("p1", state)).take(promises("p3", "hibernating"))
    record = trial.first(ms.RecordUpdate).record
    assert (record.phase, record.seal) == expected
    assert "PrepareDrop" not in trial.emitted


def test_F165_nothing_is_left_of_a_drop_that_came_to_nothing() -> None:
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


def test_F10_clients_that_wait_for_a_dropped_database_get_a_new_one() -> None:
    trial = at(stories.dropped, "p2", on=ms.Dropped).when(database(waiters=[7]))
    assert trial.emitted >= {"CreateRequest", "RemoveReplica"}
    assert not answers(trial)


def test_F164_a_withdrawn_replica_is_not_started_for_doubt_of_its_sleep() -> None:
    trial = at(stories.falls_asleep, "p2", on=ip.ProcessExited).when()
    assert trial.due("doubt")
    trial.take(prepare_drop("p3", 9))
    assert trial.due("doubt") is None


def test_F80_a_drop_of_what_is_gone_throws_away_what_is_left_of_it() -> None:
    left = node(orphans={OTHER.incarnation: OrphanedData(NAME, 0)})
    trial = at(stories.dropped, "p4", "DropRequest").when(
        OTHER_DROPPED, left, given(incarnation=OTHER.incarnation, request=7)
    )
    assert (trial.first(fx.RemoveReplica), answers(trial)) == (
        fx.RemoveReplica(NAME, OTHER.incarnation),
        {7: None},
    )


def test_F67_the_word_of_an_operator_is_enough_only_if_most_members_are_retired() -> None:
    queries = at(stories.dropped, "p4", "DropRequest")
    assert "Dropped" in queries.when(node(retired={"p1", "p2"})).emitted
    assert "Dropped" not in queries.when(node(retired={"p1"}), down("p1"), down("p2")).emitted


def test_F165_a_record_ends_no_drop_where_there_was_none() -> None:
    trial = at(stories.woken, "p2", on=ip.ProcessReady).when(exits())
    assert trial.take(record_update(phase="active")).replica.process.failures == 1


def test_F164_a_candidate_is_no_part_of_the_majority_that_has_prepared_a_drop() -> None:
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
