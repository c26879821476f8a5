"""Each condition of a creation (P10–P13)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt, Member
from tests.protocol.rules.circumstances import (
    DECOMMISSIONING,
    FULL,
    OUTBID,
    SYNCING,
    UNKNOWN,
    comes,
    down,
    passes,
    recorded,
)
from tests.protocol.rules.members.creations import EARLIER, LATER, creation, moment, promised
from tests.protocol.rules.moments import (
    both,
    but,
    database,
    each,
    given,
    message_with,
    node,
    plus,
)


def test_P10_F8_each_attempt_is_higher_and_names_the_next_coordinator() -> None:
    queries = moment("p1", "CreateRequest")
    queries.unless(SYNCING, given(forwarded=True))
    queries.even_if(node(config=but(starts=1)))
    assert queries.when().first(ms.CreateRequest).attempt == (1, "p1")
    trial = queries.when(promised(LATER))
    assert trial.first(ms.CreateRequest).attempt == (6, "p1")
    assert not trial.take(passes("attempt")).emitted
    assert trial.due("attempt") == limits.COORDINATOR_TIMEOUT
    assert trial.take(passes("attempt"), node(creations={})).first(ms.CreateRequest).attempt == (
        7,
        "p2",
    )


@pytest.mark.parametrize(("starts", "at_once"), [(1, 1), (4, 2), (6, 3)])
def test_F129_creations_wait_for_each_other_up_to_a_limit(starts: int, at_once: int) -> None:
    trial = moment("p1", "CreateRequest").when(node(config=but(starts=starts)))
    for number in range(1, at_once * (1 + limits.CREATIONS_WAITING)):
        trial.take(given(name=f"d{number}", request=plus(1)))
        assert ("CreateRequest" in trial.emitted) == (number < at_once)
        assert "Answer" not in trial.emitted
    assert trial.take(given(name="last")).first(fx.Answer).problem == "busy"
    assert "myapp_last" not in trial.state.pending
    assert not trial.take(SYNCING).emitted


def test_F2_a_node_reserves_ports_once_for_each_attempt() -> None:
    reserves = moment("p2", "ReservePorts")
    reserves.unless(SYNCING, DECOMMISSIONING, FULL, promised(LATER))
    reserves.even_if(promised(EARLIER), promised(Attempt(1, "p1")))
    assert reserves.when().take().emitted == {"create request received"}
    request = comes("p1", reserves.when().given.message)
    assert "CreateResponse" in moment("p2", "CreateResponse").when().take(request).emitted
    assert reserves.when().take(message_with(attempt=LATER)).emitted >= {
        "ReleasePorts",
        "ReservePorts",
    }
    assert (
        "ReleasePorts"
        not in reserves.when().take(message_with(attempt=LATER, name="other")).emitted
    )


def test_P15_who_asks_for_a_name_with_two_databases_learns_the_one_that_owns_it() -> None:
    trial = moment("p4", on=ms.RecordUpdate).when()
    newer = but(incarnation="ffffffffffffffff-1-00000000", attempt=LATER)
    trial.take(message_with(record=but(creation=newer)))
    trial.take(comes("p2", ms.CreateRequest(Attempt(9, "p2"), "myapp", "users", 3)))
    assert trial.first(ms.CreateResponse).record.creation.attempt == LATER


def test_P11_a_creation_is_built_from_the_denials_of_this_attempt() -> None:
    stores = moment("p1", "StoreCreation")
    stores.unless(
        message_with(attempt=EARLIER),
        message_with(stance="superseded"),
        creation(phase="waiting"),
        message_with(known=(KnownNode("p9", "", 0, True),)),
    )
    assert stores.when().recipients(ms.StoreCreation) == ["p2", "p3", "p4", "p5"]


def test_R61_a_creation_that_fails_says_why_to_all_that_took_part() -> None:
    few = moment("p1", on=ms.CreateResponse).when().take(passes("offers"))
    assert "only 2 of 5 known nodes" in few.first(fx.Answer).detail
    assert few.recipients(ms.CreateFailed) == ["p2"]
    four = node(
        known=("p1", "p2", "p3", "p4"),
        nodes=lambda _, old: {name: old[name] for name in old if name != "p5"},
    )
    half = moment("p1", on=ms.CreateResponse).when().take(passes("offers"), four)
    assert "a majority of 3 is needed" in half.first(fx.Answer).detail
    full = message_with(offer=None, shortage="max-databases", error="full")
    for replicas, problem in ((5, "max-databases"), (6, "insufficient-nodes")):
        failed = moment("p1", "StoreCreation").when(full, creation(replication_factor=replicas))
        assert failed.first(ms.CreateFailed).problem == problem
        assert ("Answer" in failed.emitted) == (problem != "max-databases"), "it waits for room"


def test_P11_a_creation_is_confirmed_when_a_majority_has_stored_it() -> None:
    answers = moment("p2", "CreationStored")
    answers.unless(SYNCING)
    for why, expected in (
        (both(), (True, 0)),
        (node(names={}), (True, 0)),
        (promised(LATER), (False, 5)),
    ):
        answer = answers.when(why).first(ms.CreationStored)
        assert (answer.stored, answer.higher) == expected
    confirms = moment("p1", "CreateConfirm")
    confirms.unless(
        UNKNOWN,
        message_with(attempt=EARLIER),
        message_with(stored=False),
        message_with(life=0),
        given(sender="p2"),
        creation(phase="founding"),
    )
    assert confirms.when().take(passes("confirm")).recipients(ms.CreateConfirm) == ["p2", "p3"]


def test_F2_a_chosen_member_starts_on_the_ports_of_its_offer() -> None:
    starts = moment("p2", "Start")
    starts.unless(message_with(record=but(phase="active")))
    for lapsed in (node(leases={}), node(leases=each(raft=1)), node(leases=each(attempt=LATER))):
        assert starts.when(lapsed).first(ms.Report).cause == "port_taken"
    assert starts.when().replica.process.requested
    assert not starts.when().take().emitted
    moment("p4", "ReleasePorts").unless(node(leases=each(attempt=LATER)))


def test_P13_a_creation_is_finished_when_most_members_have_seen_all_voters() -> None:
    moment("p3", "Report").unless(OUTBID, given(voters=lambda _, old: old[1:]))
    finishes = moment("p1", "database created")
    finishes.unless(creation(phase="storing"), creation(reports={}), node(creations={}))
    assert not finishes.when(recorded(phase="active")).state.creations


def test_F9_a_creation_is_tried_three_times() -> None:
    confirms = moment("p1", "CreateConfirm")
    dropped = comes("p2", ms.Dropped(confirms.when().replica.incarnation))
    again = confirms.when().take(dropped, creation(tries=2))
    assert again.first(ms.CreateRequest).attempt == (2, "p1")
    assert [one.tries for one in again.state.creations.values()] == [3]
    assert "creation failed" in confirms.when().take(dropped, creation(tries=3)).emitted
    outbid = confirms.when().take(dropped, promised(LATER))
    assert outbid.first(ms.CreateRequest).attempt == (6, "p1")


def test_F8_a_member_takes_over_a_creation_if_it_is_the_first_or_has_failed() -> None:
    starts = moment("p2", "Start")
    for why, polls in (
        (both(), False),
        (down("p1"), True),
        (database(process__state="none"), True),
        (database(process__state="none", complete=True), False),
    ):
        assert ("PromiseRequest" in starts.when().take(passes("takeover"), why).emitted) == polls
    assert not moment("p1", "Start").when().take(passes("takeover")).emitted


def test_P12_an_orphaned_creation_is_aborted_only_when_all_nodes_have_responded() -> None:
    stores = moment("p1", "StoreCreation")
    old = evolve(
        stores.when().first(ms.StoreCreation).creation,
        incarnation="aaaa-1-00",
        members=(Member("p9", "", 1),),
    )
    known = both(node(retired={"p9"}), creation(answers=each(creation=old, stored=EARLIER)))
    assert stores.when(known).emitted >= {"creation aborted", "Dropped", "StoreCreation"}
    early = stores.when(known, passes("offers"))
    assert "Dropped" not in early.emitted
    assert "p5 may know" in early.first(fx.Answer).detail


def test_F5_an_answer_begins_a_creation_only_if_it_has_overtaken_its_request() -> None:
    answered = moment("p1", on=ms.CreateResponse)
    unpromised, over = node(names={}), node(creations={})
    assert "create request received" in answered.when(unpromised, over).emitted
    for other in (unpromised, over, both(unpromised, over, SYNCING)):
        assert not answered.when(other).emitted


def test_P11_nodes_that_an_answer_names_are_asked_too() -> None:
    named = message_with(known=tuple(KnownNode(one, "", 0, True) for one in ("p8", "p9")))
    assert moment("p1", on=ms.CreateResponse).when(named).recipients(ms.CreateRequest) == [
        "p8",
        "p9",
    ]
    assert moment("p1", on=ms.CreationStored).when(named).recipients(ms.StoreCreation) == [
        "p8",
        "p9",
    ]


def test_P8_only_reports_of_members_finish_a_creation() -> None:
    reported = moment("p1", on=ms.Report)
    for second, counts in (("p2", True), ("p4", False)):
        trial = reported.when(creation(reports={}), given(sender="p3")).take(given(sender=second))
        assert ("database created" in trial.emitted) == counts


@pytest.mark.parametrize(("life", "finished"), [(1, False), (2, True)])
def test_P12_a_member_that_never_was_a_voter_aborts_a_creation_unless_it_lost_a_store(
    life: int, finished: bool
) -> None:
    trial = moment("p2", "Start").when().take(passes("takeover"), database(process__state="none"))
    solicit = trial.first(ms.PromiseRequest)
    serves = ms.ReplicaStatus(
        solicit.incarnation, solicit.epoch, "creating", ready=True, complete=True
    )
    trial.take(
        comes("p3", ms.PromiseResponse(solicit.incarnation, solicit.epoch, True, serves)),
        node(life=life),
    )
    assert trial.first(ms.StoreOutcome).outcome.finished == finished
