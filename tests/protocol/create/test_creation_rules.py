"""The conditions for each step of a creation (P10–P13)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt
from tests.protocol.circumstances import (
    DECOMMISSIONING,
    FULL,
    SYNCING,
    passes,
)
from tests.protocol.creations import EARLIER, LATER, moment, promised
from tests.protocol.moments import (
    both,
    but,
    given,
    message_with,
    node,
    plus,
)


def test_P10_each_creation_attempt_is_higher_and_names_the_next_coordinator() -> None:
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


@pytest.mark.parametrize("starts", [1, 4])
def test_creations_queue_up_to_a_limit_and_are_then_rejected_as_busy(starts: int) -> None:
    trial = moment("p1", "CreateRequest").when(node(config=but(starts=starts)))
    for number in range(1, starts + limits.ROOM_WAITING):
        trial.take(given(name=f"d{number}", request=plus(1)))
        assert ("CreateRequest" in trial.emitted) == (number < starts)
        assert "Answer" not in trial.emitted
    assert trial.take(given(name="last", request=plus(1))).first(fx.Answer).problem == "busy"
    assert len(trial.state.pending) == len(trial.state.names) == starts


def test_node_makes_one_offer_per_creation_attempt() -> None:
    offers = moment("p2", "CreateResponse")
    for why in (SYNCING, DECOMMISSIONING, FULL, promised(LATER)):
        trial = offers.when(why)
        assert (trial.first(ms.CreateResponse).offer, trial.state.leases) == (None, {})
    for why in (promised(EARLIER), promised(Attempt(1, "p1"))):
        assert offers.when(why).first(ms.CreateResponse).offer
    repeated = offers.when().take()
    assert repeated.emitted == {"create request received", "CreateResponse"}
    assert repeated.first(ms.CreateResponse) == offers.when().first(ms.CreateResponse)
    later = offers.when().take(message_with(attempt=LATER))
    assert "offer released" in later.emitted
    assert later.first(ms.CreateResponse).offer
    other = offers.when().take(message_with(attempt=LATER, name="other"))
    assert "offer released" not in other.emitted


def test_chosen_member_starts_in_the_slot_that_its_offer_reserved() -> None:
    starts = moment("p2", "Start")
    starts.unless(SYNCING, message_with(record=but(phase="hibernating")))
    assert starts.when(node(store="another")).first(fx.Start).mode == "restart", "no bootstrap"
    starts.even_if(node(leases={}))
    trial = starts.when()
    assert (trial.replica.process.requested, trial.due("lease")) == (True, None)
    assert not trial.take().emitted
    assert moment("p4", "offer released").when().state.load() == 0


def test_response_starts_a_creation_only_if_it_overtook_its_request() -> None:
    answered = moment("p1", on=ms.CreateResponse)
    unpromised, over = node(names={}), node(creations={})
    assert "create request received" in answered.when(unpromised, over).emitted
    for other in (unpromised, over, both(unpromised, over, SYNCING)):
        assert not answered.when(other).emitted


def test_P11_coordinator_also_contacts_the_nodes_that_a_response_names() -> None:
    named = message_with(known=tuple(KnownNode(peer, "", 0, True) for peer in ("p8", "p9")))
    assert moment("p1", on=ms.CreateResponse).when(named).recipients(ms.CreateRequest) == [
        "p8",
        "p9",
    ]
    assert moment("p1", on=ms.CreationStored).when(named).recipients(ms.StoreCreation) == [
        "p8",
        "p9",
    ]
