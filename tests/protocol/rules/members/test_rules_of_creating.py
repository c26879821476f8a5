"""Each condition of a creation (P10–P13)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt
from tests.protocol.rules.circumstances import (
    DECOMMISSIONING,
    FULL,
    SYNCING,
    UNKNOWN,
    comes,
    passes,
)
from tests.protocol.rules.members.creations import EARLIER, LATER, creation, moment, promised
from tests.protocol.rules.moments import (
    both,
    but,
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
    confirms = moment("p1", "database created")
    confirms.unless(
        UNKNOWN,
        message_with(attempt=EARLIER),
        message_with(stored=False),
        message_with(life=0),
        given(sender="p2"),
        creation(phase="fetching"),
    )
    assert not confirms.when().state.creations


def test_F2_a_chosen_member_starts_on_the_ports_of_its_offer() -> None:
    starts = moment("p2", "Start")
    starts.unless(SYNCING, node(store="another"), message_with(record=but(phase="hibernating")))
    starts.even_if(node(leases=each(internal="myapp_other")))
    trial = starts.when()
    assert (trial.replica.process.http, trial.replica.process.raft) == (5001, 7001)
    assert (trial.replica.process.requested, trial.due("lease")) == (True, None)
    assert not trial.take().emitted
    assert moment("p4", "ReleasePorts").when().state.load() == 0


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
