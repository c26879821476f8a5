"""How the coordinator of a creation handles responses and timeouts (P10–P14)."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import limits
from protocol.state.rounds import CreationRound
from protocol.wire import messages as ms
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt, Member, initial_record, quarantined
from tests.protocol.circumstances import comes, down
from tests.protocol.creations import (
    EARLIER,
    EXISTING,
    FIRST,
    LATER,
    OTHER,
    OTHER_DROPPED,
    RIVAL,
    creation,
    creation_on,
    denies,
    knows,
    moment,
    promised,
    requests,
)
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    given,
    message_with,
    node,
    peer,
)
from tests.protocol.steps import AS_IT_IS, answers, expires, rows

UNSURE = {"stance": "unsure", "offer": None}
REQUESTERS = creation(requesters={"p4", "p5"})
CLOSES = expires("offers")


def gathered(*steps: Change, why: Change = AS_IT_IS) -> Trial:
    """Let the coordinator p1 receive its own offer, and then take these steps."""
    trial = moment("p1", "create request received").when()
    why(trial)
    for step in steps:
        trial.take(step)
    return trial


def waiting(why: Change = REQUESTERS) -> Trial:
    return gathered(denies("p2"), denies("p3", **UNSURE), CLOSES, why=why)


def publishes(*changes: Change) -> Trial:
    return moment("p1", "database created").when(*changes)


def test_request_joins_the_running_creation_unless_its_attempt_is_higher() -> None:
    for attempt in (EARLIER, FIRST):
        trial = gathered(requests("p4", attempt), CLOSES)
        assert (trial.recipients(ms.CreateFailed), trial.first(ms.CreateFailed).attempt) == (
            ["p4"],
            FIRST,
        )
    assert waiting().take(requests("p4", LATER)).due("retry") is None
    assert moment("p2", "CreateResponse").when().due("creation") is None


def test_coordinator_never_reuses_an_attempt_number() -> None:
    def requested(*changes: Change) -> list[tuple[Attempt, int]]:
        trial = moment("p1", "CreateRequest").when(*changes, requests("p4", replicas=5))
        return [
            (request.attempt, request.replication_factor) for request in trial.effects.broadcasts
        ]

    assert requested(promised(FIRST)) == [((2, "p1"), 5)]
    assert requested(promised(LATER)) == [((6, "p1"), 5)]
    assert not gathered(requests("p4", LATER)).effects.broadcasts
    for why in (promised(RIVAL), both(promised(FIRST), knows(EXISTING))):
        assert not requested(why)


def test_P10_requesters_of_an_existing_name_receive_its_newest_record() -> None:
    old = denies("p2", stance="known", record=initial_record(OTHER))
    assert rows(gathered(old, why=REQUESTERS))["record"] == initial_record(OTHER)
    for trial in (
        gathered(old, why=both(REQUESTERS, knows(EXISTING))),
        waiting().take(knows(EXISTING), expires("retry")),
        publishes(REQUESTERS, knows(EXISTING)),
    ):
        assert trial.recipients(ms.RecordUpdate) == ["p4", "p5"]
        assert (trial.first(ms.RecordUpdate).record, trial.due("creation")) == (EXISTING, None)
        assert not trial.effects.broadcasts
    assert (
        "StoreCreation" not in moment("p1", "StoreCreation").when(old, given(sender="p5")).emitted
    )


def test_coordinator_notifies_and_waits_for_a_node_that_missed_a_drop() -> None:
    trial = gathered(denies("p2", stance="known", record=EXISTING), why=OTHER_DROPPED)
    assert trial.recipients(ms.Dropped) == trial.recipients(ms.CreateRequest) == ["p2"]
    assert trial.due("creation")
    for sender in ("p3", "p4", "p5"):
        assert not trial.take(denies(sender)).emitted


def test_P10_requesters_are_notified_of_the_attempt_that_superseded_theirs() -> None:
    for trial in (
        gathered(denies("p2", stance="superseded", higher=5), why=REQUESTERS),
        waiting().take(promised(LATER), expires("retry")),
        publishes(REQUESTERS, message_with(stored=False, higher=5)),
    ):
        assert trial.recipients(ms.CreateSuperseded) == ["p4", "p5"]
        assert (trial.first(ms.CreateSuperseded).higher, trial.due("creation")) == (5, None)


def test_R40_coordinator_waits_for_offers_only_while_it_needs_more() -> None:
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


def test_P11_creation_needs_denials_from_a_majority_of_known_nodes() -> None:
    """A denial is a node's statement that it knows no database of this name. Nodes that are down
    still count towards the size of the majority."""
    away = both(down("p4"), down("p5"), creation(replication_factor=1))
    assert len(gathered(denies("p2"), denies("p3"), why=away).recipients(ms.StoreCreation)) == 4
    for void in (UNSURE, {"life": 0}, {"attempt": Attempt(1, "p0")}):
        assert "StoreCreation" not in gathered(denies("p2"), denies("p3", **void), why=away).emitted


def test_P11_creation_must_be_stored_by_a_majority_of_known_nodes() -> None:
    second = moment("p1", on=ms.CreationStored)
    for why in (both(down("p4"), down("p5")), node(known=("p1", "p2", "p3", "p4"))):
        assert not second.when(why).emitted


def test_R44_absent_nodes_fill_the_member_list_if_a_majority_has_offered() -> None:
    def closed(why: Change) -> Trial:
        return gathered(denies("p2"), denies("p3", offer=None), CLOSES, why=why)

    decommission = both(peer("p2", decommissioning=True), peer("p3", decommissioning=True))
    for why, absent in ((AS_IT_IS, "p4"), (decommission, "p3")):
        stored = closed(why).first(ms.StoreCreation).creation
        assert (stored.members[0].peer, stored.members[2:]) == ("p1", (Member(absent, "", 0),))
    assert closed(creation(replication_factor=4)).due("retry") is None
    assert answers(closed(creation(replication_factor=4))) == {1: "insufficient-nodes"}


def test_R61_failed_creation_reports_the_shortage_that_ends_soonest() -> None:
    def problem(*offers: dict[str, Any]) -> str:
        steps = [denies(f"p{number}", **offer) for number, offer in enumerate(offers, 2)]
        return gathered(*steps, why=creation(replication_factor=5)).first(ms.CreateFailed).problem

    busy, full = (
        {"offer": None, "shortage": shortage, "error": shortage}
        for shortage in ("busy", "max-databases")
    )
    short = {"offer": None, "error": "its disk is short"}
    assert problem(full, busy, short, {}) == "busy"
    assert problem(short, full, short, {}) == "max-databases"
    assert problem(short, short, short, {}) == "insufficient-nodes", "they are unhealthy"
    assert problem({"offer": None}, {}, {}, {}) == "insufficient-nodes"


def test_P11_coordinator_resumes_the_most_recently_stored_creation() -> None:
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
    assert trial.first(ms.RecordUpdate).record == initial_record(OTHER)


def test_P14_creation_number_is_durable_and_a_cloned_store_creates_a_different_database() -> None:
    mints = moment("p1", "StoreCreation")
    assert rows(mints.when(node(created=7), promised(RIVAL)))["identity"].created == 8
    clone = mints.when(node(entropy=bytes(32)))
    assert clone.first(ms.StoreCreation) != mints.when().first(ms.StoreCreation)


def test_P10_retry_for_unsure_nodes_keeps_the_requesters_and_the_deadline() -> None:
    trial = waiting(both(REQUESTERS, creation(replication_factor=2)))
    left = trial.due("creation")
    assert trial.due("retry") == limits.CREATION_RETRY
    assert trial.take(denies("p4")).due("offers") is None
    again = trial.take(expires("retry")).first(ms.CreateRequest)
    assert (again.attempt, again.replication_factor, trial.due("creation")) == ((2, "p1"), 2, left)
    assert trial.take(expires("creation")).recipients(ms.CreateFailed) == ["p4", "p5"]
    assert trial.first(ms.CreateFailed).problem == "insufficient-nodes"
    assert not trial.state.creations


def test_response_to_a_higher_attempt_starts_that_attempt_unless_the_name_exists() -> None:
    overtakes = denies("p2", attempt=LATER)
    assert rows(gathered(overtakes))["name"].attempt == LATER
    assert not gathered(overtakes, why=knows(EXISTING)).emitted


def test_P15_retried_creation_reports_the_live_database_rather_than_a_quarantined_one() -> None:
    closed = quarantined(initial_record(creation_on("p5", store="0000")))
    for why, notified in ((AS_IT_IS, closed), (knows(EXISTING), EXISTING)):
        trial = waiting().take(knows(closed), why, expires("retry"))
        assert trial.first(ms.RecordUpdate).record == notified


def test_R40_creation_times_out_while_still_collecting_offers() -> None:
    assert answers(gathered(expires("creation"))) == {1: "create-timeout"}


def test_P11_response_is_matched_to_its_creation_among_several() -> None:
    other = CreationRound(
        "myapp", "other", "myapp_other", FIRST, 3, 0, creation=evolve(OTHER, name="other")
    )
    moment("p1", "database created").even_if(
        node(creations=lambda _, old: {other.internal: other} | old)
    )
