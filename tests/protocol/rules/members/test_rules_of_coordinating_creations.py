"""What the coordinator of a creation makes of each answer, and of each silence (P10–P14)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.state.rounds import CreationRound
from protocol.wire import messages as ms
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt, Member, initial_record, quarantined, voters
from tests.protocol.rules.circumstances import UNKNOWN, comes, down, recorded
from tests.protocol.rules.members.creations import (
    ABORTED_CREATION,
    EARLIER,
    EXISTING,
    FIRST,
    LATER,
    NAME,
    ORPHANED,
    OTHER,
    OTHER_DROPPED,
    RIVAL,
    creation,
    creation_on,
    denies,
    knows,
    moment,
    promised,
    received,
    requests,
)
from tests.protocol.rules.members.steps import AS_IT_IS, answers, expires, rows
from tests.protocol.rules.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    given,
    message_with,
    node,
    peer,
)

UNSURE = {"stance": "unsure", "offer": None}
REQUESTERS = creation(requesters={"p4", "p5"})
CLOSES = expires("offers")


def gathered(*steps: Change, why: Change = AS_IT_IS) -> Trial:
    """p1 has its own offer, and then takes these steps."""
    trial = moment("p1", on=ip.PortsReserved).when(why)
    for step in steps:
        trial.take(step)
    return trial


def waiting(why: Change = REQUESTERS) -> Trial:
    return gathered(denies("p2"), denies("p3", **UNSURE), CLOSES, why=why)


def founding(*changes: Change) -> Trial:
    return moment("p1", "CreateConfirm").when(*changes)


def reports(sender: str, state: str = "ready", **fields: Any) -> Change:
    def change(trial: Trial) -> None:
        creation = trial.state.creations[NAME].creation
        seen = voters(creation.incarnation, creation.members) if state == "ready" else ()
        comes(sender, but(**fields)(trial, ms.Report(creation.incarnation, 1, state, seen)))(trial)

    return change


def test_F3_a_request_joins_the_creation_under_way_unless_its_attempt_is_higher() -> None:
    for attempt in (EARLIER, FIRST):
        trial = gathered(requests("p4", attempt), CLOSES)
        assert (trial.recipients(ms.CreateFailed), trial.first(ms.CreateFailed).attempt) == (
            ["p4"],
            FIRST,
        )
    assert waiting().take(requests("p4", LATER)).due("retry") is None
    assert moment("p2", "ReservePorts").when().due("creation") is None


def test_F105_a_coordinator_uses_no_attempt_that_it_may_have_used_before() -> None:
    def requested(*changes: Change) -> list[tuple[Attempt, int]]:
        trial = moment("p1", "CreateRequest").when(*changes, requests("p4", replicas=5))
        return [(one.attempt, one.replication_factor) for one in trial.effects.broadcasts]

    assert requested(promised(FIRST)) == [((2, "p1"), 5)]
    assert requested(promised(LATER), ABORTED_CREATION) == [((6, "p1"), 5)]
    assert not gathered(requests("p4", LATER)).effects.broadcasts
    for why in (promised(RIVAL), both(promised(FIRST), knows(EXISTING))):
        assert not requested(why)


def test_P10_all_requesters_learn_the_newest_record_of_a_name_that_exists() -> None:
    old = denies("p2", stance="known", record=initial_record(OTHER))
    assert rows(gathered(old, why=REQUESTERS))["record"] == initial_record(OTHER)
    for trial in (
        gathered(old, why=both(REQUESTERS, knows(EXISTING))),
        waiting().take(knows(EXISTING), expires("retry")),
        founding(REQUESTERS, knows(EXISTING)),
    ):
        assert trial.recipients(ms.RecordUpdate) == ["p4", "p5"]
        assert (trial.first(ms.RecordUpdate).record, trial.due("creation")) == (EXISTING, None)
        assert not trial.effects.broadcasts
    moment("p1", "CreateConfirm").even_if(ABORTED_CREATION)
    moment("p1", "CreateConfirm").even_if(knows(founding().replica.record))
    assert (
        "StoreCreation" not in moment("p1", "StoreCreation").when(old, given(sender="p5")).emitted
    )


def test_F9_who_knows_a_dropped_database_is_told_so_and_waited_for() -> None:
    trial = gathered(denies("p2", stance="known", record=EXISTING), why=OTHER_DROPPED)
    assert trial.recipients(ms.Dropped) == trial.recipients(ms.CreateRequest) == ["p2"]
    assert trial.due("creation")
    for sender in ("p3", "p4", "p5"):
        assert not trial.take(denies(sender)).emitted


def test_P10_all_requesters_learn_the_attempt_that_has_superseded_theirs() -> None:
    for trial in (
        gathered(denies("p2", stance="superseded", higher=5), why=REQUESTERS),
        waiting().take(promised(LATER), expires("retry")),
        founding(REQUESTERS, message_with(stored=False, higher=5)),
    ):
        assert trial.recipients(ms.CreateSuperseded) == ["p4", "p5"]
        assert (trial.first(ms.CreateSuperseded).higher, trial.due("creation")) == (5, None)


def test_R40_offers_are_awaited_only_as_long_as_more_are_needed() -> None:
    away = both(down("p4"), down("p5"))
    two, three = [denies("p2")], [denies("p2"), denies("p3")]
    assert gathered(*three).due("offers") == limits.OFFER_GRACE
    assert gathered(*three, why=away).due("offers") is None
    assert gathered(*two, why=both(away, down("p3"))).due("offers") == limits.ABSENT_GRACE
    for short in (
        gathered(*two, why=creation(replication_factor=2)),
        gathered(*two, denies("p3", offer=None)),
    ):
        assert short.due("offers") == gathered().due("offers")
    begun = moment("p1", "CreateRequest").when()
    assert (begun.due("offers"), begun.due("creation")) == (
        limits.OFFER_WINDOW,
        limits.CREATION_DEADLINE,
    )


def test_P11_a_creation_needs_denials_of_most_known_nodes_however_few_are_live() -> None:
    away = both(down("p4"), down("p5"), creation(replication_factor=1))
    assert len(gathered(denies("p2"), denies("p3"), why=away).recipients(ms.StoreCreation)) == 4
    for void in (UNSURE, {"life": 0}, {"attempt": Attempt(1, "p0")}):
        assert "StoreCreation" not in gathered(denies("p2"), denies("p3", **void), why=away).emitted


def test_P11_a_creation_is_stored_by_most_known_nodes_however_few_are_live() -> None:
    second = moment("p1", on=ms.CreationStored)
    for why in (both(down("p4"), down("p5")), node(known=("p1", "p2", "p3", "p4"))):
        assert not second.when(why).emitted


def test_R44_absent_nodes_fill_up_a_creation_whose_majority_is_present() -> None:
    def closed(why: Change) -> Trial:
        return gathered(denies("p2"), denies("p3", offer=None), CLOSES, why=why)

    decommission = both(peer("p2", decommissioning=True), peer("p3", decommissioning=True))
    for why, absent in ((AS_IT_IS, "p4"), (decommission, "p3")):
        stored = closed(why).first(ms.StoreCreation).creation
        assert (stored.founder, stored.members[2:]) == ("p1", (Member(absent, "", 0),))
    assert closed(creation(replication_factor=4)).due("retry") is None
    assert answers(closed(creation(replication_factor=4))) == {1: "insufficient-nodes"}


def test_R61_a_failure_names_the_shortage_that_ends_soonest() -> None:
    def problem(*offers: dict[str, Any]) -> str:
        steps = [denies(f"p{number}", **one) for number, one in enumerate(offers, 2)]
        return gathered(*steps, why=creation(replication_factor=5)).first(ms.CreateFailed).problem

    busy, full = ({"offer": None, "shortage": it, "error": it} for it in ("busy", "max-databases"))
    short = {"room": 0}
    assert problem(full, busy, short, {}) == "busy"
    assert problem(short, full, short, {}) == "max-databases"
    assert problem(short, short, short, {}) == "insufficient-nodes", "their disks are full"
    assert problem({"offer": None}, {}, {}, {}) == "insufficient-nodes"


def test_P11_the_creation_that_was_stored_last_is_resumed_under_this_attempt() -> None:
    younger = creation_on("p5", attempt=Attempt(0, "p2"), store="bbbb")
    steps = (
        denies("p2", creation=younger, stored=younger.attempt),
        denies("p3", creation=OTHER, stored=Attempt(0, "p3")),
        denies("p4", creation=younger, stored=younger.attempt),
        CLOSES,
    )
    assert gathered(*steps, why=OTHER_DROPPED).first(ms.StoreCreation).creation == younger
    trial = gathered(*steps)
    assert trial.first(ms.StoreCreation) == ms.StoreCreation(OTHER, FIRST)
    stored = ms.CreationStored(
        OTHER.incarnation, FIRST, True, known=(KnownNode("p9", "", 0, True),)
    )
    assert trial.take(comes("p2", stored)).first(ms.StoreCreation).attempt == FIRST
    trial.take(given(sender="p3")).take(given(sender="p4"))
    assert trial.first(ms.CreateConfirm).attempt == FIRST
    assert trial.take(expires("confirm")).first(ms.CreateConfirm).attempt == FIRST


def test_P14_a_creation_has_a_durable_number_and_differs_from_that_of_a_cloned_store() -> None:
    mints = moment("p1", "StoreCreation")
    assert rows(mints.when(node(created=7), promised(RIVAL)))["identity"].created == 8
    clone = mints.when(node(entropy=bytes(32)))
    assert clone.first(ms.StoreCreation) != mints.when().first(ms.StoreCreation)


def test_P10_unsure_nodes_are_asked_again_for_the_same_requesters_in_the_same_time() -> None:
    trial = waiting(both(REQUESTERS, creation(replication_factor=2), ABORTED_CREATION))
    left = trial.due("creation")
    assert trial.due("retry") == limits.CREATION_RETRY
    assert trial.take(denies("p4")).due("offers") is None
    again = trial.take(expires("retry")).first(ms.CreateRequest)
    assert (again.attempt, again.replication_factor, trial.due("creation")) == ((2, "p1"), 2, left)
    assert trial.take(expires("creation")).recipients(ms.CreateFailed) == ["p4", "p5"]
    assert trial.first(ms.CreateFailed).problem == "insufficient-nodes"
    assert not trial.state.creations


def test_F7_a_confirm_is_repeated_until_the_member_reports_or_the_creation_ends() -> None:
    assert founding().due("confirm") == limits.CONFIRM_REPEAT
    trial = founding().take(reports("p2")).take(expires("confirm"))
    assert (trial.recipients(ms.CreateConfirm), trial.due("confirm")) == (
        ["p3"],
        limits.CONFIRM_REPEAT,
    )
    for step in (expires("confirm"), reports("p3")):
        over = founding().take(step, recorded(phase="hibernating"))
        assert (over.emitted, over.due("creation")) == (set(), None)


def test_P13_only_reports_of_exactly_the_chosen_voters_count() -> None:
    done = founding().take(reports("p2")).take(reports("p3"))
    assert (done.first(ms.RecordUpdate).record.phase, done.due("creation")) == ("active", None)
    for void in (
        reports("p2", "failed"),
        reports("p2", voters=lambda _, old: old[1:]),
        reports("p2", voters=lambda _, old: (*old, "p9.late")),
        both(reports("p2"), UNKNOWN),
    ):
        assert not founding().take(void).take(reports("p3")).emitted
    assert (
        not founding().take(reports("p2")).take(reports("p2", "failed")).take(reports("p3")).emitted
    )


def test_P13_absent_members_count_for_the_majority_that_has_to_report() -> None:
    five = but(members=lambda _, old: (*old, Member("p4", "", 0), Member("p5", "", 0)))
    assert not founding(creation(creation=five)).take(reports("p2")).take(reports("p3")).emitted


@pytest.mark.parametrize("cause", ["port_taken", "abandoned", "crashed", "binary_missing"])
def test_F9_a_creation_is_retried_only_if_that_can_help(cause: str) -> None:
    trial = founding().take(reports("p2", "failed", cause=cause))
    trial.take(comes("p2", ms.Dropped(trial.replica.incarnation)))
    assert ("CreateRequest" in trial.emitted) == (cause in ("port_taken", "abandoned"))
    assert any(cause in one.because for one in trial.effects.decisions)


@pytest.mark.parametrize("complete", [False, True])
def test_P12_at_its_deadline_a_coordinator_looks_after_its_incomplete_replica(
    complete: bool,
) -> None:
    trial = founding(creation(short=("busy", ""))).take(
        expires("creation"), database(complete=complete)
    )
    assert trial.first(fx.Answer).problem == "create-timeout"
    assert ("PromiseRequest" in trial.emitted) != complete
    assert "Dropped" not in trial.emitted


def test_F106_orphaned_creations_end_only_when_every_known_node_has_denied_the_name() -> None:
    second = creation_on("p9", store="eeee")
    most = denies("p2", creation=second, stored=EARLIER), denies("p3"), denies("p4")
    ended = gathered(*most, denies("p5"), why=ABORTED_CREATION)
    assert set(ended.effects.broadcasts) == {
        ms.Dropped(it.incarnation) for it in (second, ORPHANED)
    }
    assert ended.first(ms.StoreCreation).creation.attempt == FIRST
    assert gathered(*most, denies("p5", **UNSURE), why=ABORTED_CREATION).emitted == {
        "creation waits"
    }
    away = both(node(retired={"p9"}), down("p5"))
    assert "creation failed" in gathered(*most, why=away).emitted
    dropped = received(ms.Dropped(second.incarnation))
    assert "StoreCreation" in gathered(*most, why=both(dropped, away)).emitted


def test_F5_an_answer_to_a_higher_attempt_begins_it_unless_the_name_exists() -> None:
    overtakes = denies("p2", attempt=LATER)
    assert rows(gathered(overtakes))["name"].attempt == LATER
    assert not gathered(overtakes, why=knows(EXISTING)).emitted


def test_P15_a_creation_that_waited_tells_of_the_owner_of_the_name_if_there_is_one() -> None:
    closed = quarantined(initial_record(creation_on("p5", store="0000")))
    for why, notified in ((AS_IT_IS, closed), (knows(EXISTING), EXISTING)):
        trial = waiting().take(knows(closed), why, expires("retry"))
        assert trial.first(ms.RecordUpdate).record == notified


def test_R40_a_creation_that_still_gathers_offers_fails_at_its_deadline() -> None:
    assert answers(gathered(expires("creation"))) == {1: "create-timeout"}


def test_P11_a_response_is_matched_to_its_creation_among_several() -> None:
    other = CreationRound(
        "myapp", "other", "myapp_other", FIRST, 3, 0, creation=evolve(OTHER, name="other")
    )
    moment("p1", "CreateConfirm").even_if(
        node(creations=lambda _, old: {other.internal: other} | old)
    )
