"""How the coordinator of a creation handles responses and timeouts (P10–P14).

A creation is one round of Paxos on a name, among all nodes. The node under test is p1 of five. It
coordinates ``ATTEMPT`` (number 2, coordinator p1) to create ``myapp/users`` with three replicas.
Attempts are ordered by their number, and then by their coordinator. Unless a test says otherwise,
p4 and p5 are the *requesters*, whose clients wait, and p1 has made an offer itself.

A response is *denied* if its sender knows no such database and promises the name to the attempt.
``offer(...)`` is a denial that also offers to be a member. A syncing node responds *unsure*.
``EXISTING`` is the record of a database that has the name already.

A requester broadcasts its request, and all nodes respond to the coordinator. So a response can
arrive before the request does, and the coordinator then begins the attempt as if it had the
request. Its *round* is what it holds in memory about the running attempt.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, Creation, Member, Record, initial_record, quarantined
from tests.protocol.create.states import (
    ATTEMPT,
    EXISTING,
    NAME,
    create_request,
    creation,
    offer,
    response,
    syncing_node,
)
from tests.protocol.driver import ScriptedNode
from tests.protocol.states import ready_node


def coordinator_collecting_offers(*, replicas: int = 3, **settings: Any) -> ScriptedNode:
    """Return p1 just after p4 and p5 have requested the creation. It has only its own offer."""
    node = ready_node("p1", **settings)
    node.receive(create_request(replicas=replicas), sender="p4")
    node.receive(create_request(replicas=replicas), sender="p5")
    return node


def coordinator_while_p4_and_p5_are_down(*, replicas: int = 3) -> ScriptedNode:
    """Return p1 just after p2 has requested the creation. It has only its own offer."""
    node = ready_node("p1")
    node.peer_goes_down("p4")
    node.peer_goes_down("p5")
    node.receive(create_request(replicas=replicas), sender="p2")
    return node


def coordinator_waiting_to_retry(*, replicas: int = 3) -> ScriptedNode:
    """Return p1 at the end of the offer window. It has only two denials, its own and that of p2,
    but it will try again because p3 is syncing."""
    node = coordinator_collecting_offers(replicas=replicas)
    node.receive(offer("p2"), sender="p2")
    node.receive(response("unsure"), sender="p3")
    assert "creation waits" in node.advance(limits.OFFER_WINDOW).logged
    return node


def coordinator_storing_a_creation(**settings: Any) -> tuple[ScriptedNode, Creation]:
    """Return p1, and the creation that it has just sent to all nodes. Only p1 has stored it."""
    node = coordinator_collecting_offers(**settings)
    node.receive(offer("p2"), sender="p2")
    node.receive(offer("p3"), sender="p3")
    return node, node.advance(limits.OFFER_GRACE).sent_one(ms.StoreCreation).creation


# --- the beginning of an attempt ------------------------------------------------------------------


@pytest.mark.parametrize("attempt", [Attempt(1, "p1"), ATTEMPT], ids=["lower", "the same"])
def test_request_that_is_not_higher_joins_the_running_attempt(attempt: Attempt) -> None:
    """A new round would void the offers made so far. So p3 becomes one more requester, and is
    notified when the running attempt fails for lack of responses."""
    node = coordinator_collecting_offers()

    node.receive(create_request(attempt), sender="p3")
    effects = node.advance(limits.OFFER_WINDOW)

    assert effects.recipients(ms.CreateFailed) == ["p3", "p4", "p5"]
    assert effects.sent_one(ms.CreateFailed).attempt == ATTEMPT


def test_higher_request_replaces_the_running_attempt_and_cancels_its_retry() -> None:
    """A retry that outlived its attempt would outbid the new one. Here the new attempt runs
    undisturbed, until it fails for lack of responses."""
    node = coordinator_waiting_to_retry()

    effects = node.receive(create_request(Attempt(5, "p1")), sender="p4")
    effects += node.advance(limits.OFFER_WINDOW)

    assert not effects.sent(ms.CreateRequest)
    assert effects.sent_one(ms.CreateFailed).attempt == Attempt(5, "p1")


def test_node_does_not_coordinate_an_attempt_that_names_another_node() -> None:
    """All nodes get the request, but they respond only to the coordinator that it names. A round on
    any other node would report a false failure."""
    node = ready_node("p1")

    node.receive(create_request(Attempt(2, "p3")), sender="p4")
    effects = node.advance(limits.CREATION_DEADLINE)

    assert not effects.sent(ms.CreateFailed)


@pytest.mark.parametrize("promised", [2, 5], ids=["the requested attempt", "a higher attempt"])
def test_coordinator_skips_the_attempts_that_it_may_have_used(promised: int) -> None:
    """An attempt may propose only one creation, and a stored promise to an attempt of its own shows
    that p1 may have proposed one before its restart."""
    node = ready_node("p1", rows.NamePromise(NAME, Attempt(promised, "p1")))

    effects = node.receive(create_request(Attempt(2, "p1"), replicas=5), sender="p4")

    assert effects.recipients(ms.CreateRequest) == [None], "it is broadcast"
    assert effects.sent(ms.CreateRequest) == [
        create_request(Attempt(promised + 1, "p1"), replicas=5)
    ]


@pytest.mark.parametrize(
    "promised", [Attempt(1, "p1"), Attempt(2, "p4")], ids=["lower", "of another coordinator"]
)
def test_coordinator_keeps_the_requested_attempt_after_any_other_promise(promised: Attempt) -> None:
    """Neither promise suggests that p1 has used the requested attempt, so it need not broadcast a
    higher one."""
    node = ready_node("p1", rows.NamePromise(NAME, promised))

    effects = node.receive(create_request(Attempt(2, "p1")), sender="p4")

    assert not effects.sent(ms.CreateRequest)


def test_coordinator_does_not_skip_a_used_attempt_if_the_name_exists() -> None:
    """Its own record ends the creation at once, so a higher attempt would serve no purpose."""
    node = ready_node("p1", rows.NamePromise(NAME, ATTEMPT), EXISTING)

    effects = node.receive(create_request(ATTEMPT), sender="p4")

    assert not effects.sent(ms.CreateRequest)
    assert effects.recipients(ms.RecordUpdate) == ["p4"]


def test_response_that_overtakes_its_request_begins_the_attempt() -> None:
    """The request to the coordinator may be late or lost, and the offer should count anyway."""
    node = ready_node("p1")

    effects = node.receive(offer("p2"), sender="p2")

    assert effects.stored(rows.NamePromise) == [rows.NamePromise(NAME, ATTEMPT)]


def test_response_to_a_higher_attempt_begins_that_attempt() -> None:
    """The response shows that a requester has moved on, and that its request is late or lost."""
    node = coordinator_collecting_offers()

    effects = node.receive(offer("p2", attempt=Attempt(5, "p1")), sender="p2")

    assert effects.stored(rows.NamePromise) == [rows.NamePromise(NAME, Attempt(5, "p1"))]


def test_response_to_a_higher_attempt_is_ignored_if_the_name_exists() -> None:
    """Such a response would otherwise begin that attempt, but nothing is left to create."""
    node = coordinator_collecting_offers()
    node.receive(ms.RecordUpdate(EXISTING), sender="p3")

    effects = node.receive(offer("p2", attempt=Attempt(5, "p1")), sender="p2")

    assert effects.is_empty


def test_response_does_not_revive_an_attempt_that_has_ended() -> None:
    """A response begins an attempt only if p1 has not had its request yet. The stored promise shows
    that p1 had this one before its restart, so the response is merely late, and is ignored."""
    node = ready_node("p1", rows.NamePromise(NAME, ATTEMPT))

    effects = node.receive(offer("p2"), sender="p2")

    assert effects.is_empty


def test_response_begins_no_attempt_on_a_syncing_node() -> None:
    """A syncing node does not coordinate, because it may not have heard of the name yet."""
    node = syncing_node("p1")

    effects = node.receive(offer("p2"), sender="p2")

    assert effects.is_empty


def test_response_to_the_running_attempt_does_not_repeat_its_request() -> None:
    """p1 makes up for a missing request by sending one to itself. A running round shows that it has
    had the request, even without a stored promise, so it sends none."""
    node = coordinator_collecting_offers()
    # No inputs separate a round from its promise. It is removed so that only the round decides.
    del node.state.names[NAME]
    del node.store[f"name/{NAME}"]

    effects = node.receive(offer("p2"), sender="p2")

    assert effects.is_empty


# --- the name exists, or a higher attempt holds it ------------------------------------------------


def test_P10_one_response_with_a_record_ends_the_creation_despite_enough_offers() -> None:
    """A name must never get two databases. The coordinator stores the record, and sends it to the
    requesters instead."""
    node = coordinator_collecting_offers()
    for peer in ("p2", "p3", "p4"):
        node.receive(offer(peer), sender=peer)

    effects = node.receive(response("known", record=EXISTING), sender="p5")

    assert effects.stored(Record) == [EXISTING]
    assert effects.recipients(ms.RecordUpdate) == ["p4", "p5"]
    assert not effects.sent(ms.StoreCreation)
    assert not node.state.creations


def test_P10_requesters_of_an_existing_name_receive_its_newest_record() -> None:
    """The node that responds may be behind, so the coordinator merges that record with its own."""
    newer = evolve(EXISTING, version=EXISTING.version._replace(epoch=7))
    node = coordinator_collecting_offers()
    node.receive(ms.RecordUpdate(newer), sender="p3")

    effects = node.receive(response("known", record=EXISTING), sender="p2")

    assert effects.messages == [("p4", ms.RecordUpdate(newer)), ("p5", ms.RecordUpdate(newer))]
    assert node.advance(limits.CREATION_DEADLINE).is_empty


def test_P10_retry_sends_the_requesters_a_record_that_has_arrived_meanwhile() -> None:
    """The name exists by now, so there is no further attempt."""
    node = coordinator_waiting_to_retry()
    update = ms.RecordUpdate(EXISTING)
    node.receive(update, sender="p3")

    effects = node.advance(limits.CREATION_RETRY)

    assert effects.messages == [("p4", update), ("p5", update)]
    assert not node.state.creations


@pytest.mark.parametrize("has_winner", [True, False], ids=["beside the winner", "alone"])
def test_P15_retry_reports_a_quarantined_database_only_if_the_name_has_no_other(
    has_winner: bool,
) -> None:
    """Of two databases with one name, clients must reach the one that is not quarantined. But even
    a quarantined database keeps the name from being created again."""
    loser = quarantined(initial_record(creation(Attempt(1, "p2"))))
    node = coordinator_waiting_to_retry()
    node.receive(ms.RecordUpdate(loser), sender="p3")
    if has_winner:
        node.receive(ms.RecordUpdate(EXISTING), sender="p3")

    effects = node.advance(limits.CREATION_RETRY)

    assert effects.sent_one(ms.RecordUpdate).record == (EXISTING if has_winner else loser)


def test_P10_stored_creation_is_not_published_if_another_database_has_the_name() -> None:
    """p3 completes the majority, but the name would get a second database. So only the existing
    record is sent, to the requesters."""
    node, proposed = coordinator_storing_a_creation()
    stored = ms.CreationStored(proposed.incarnation, ATTEMPT, stored=True)
    update = ms.RecordUpdate(EXISTING)
    node.receive(stored, sender="p2")
    node.receive(update, sender="p5")

    effects = node.receive(stored, sender="p3")

    assert effects.messages == [("p4", update), ("p5", update)]
    assert not node.state.creations


def test_P10_coordinator_notifies_and_waits_for_a_node_that_missed_a_drop() -> None:
    """A dropped database does not hold its name. p2 is requested again, and counts as not having
    responded until it does."""
    node = coordinator_collecting_offers()
    node.receive(ms.Dropped(EXISTING.incarnation), sender="p5")

    after_stale_record = node.receive(response("known", record=EXISTING), sender="p2")
    after_the_others = node.receive(offer("p3"), sender="p3")
    after_the_others += node.receive(offer("p4"), sender="p4")
    after_the_others += node.receive(offer("p5"), sender="p5")
    after_second_response = node.receive(offer("p2"), sender="p2")

    assert after_stale_record.messages == [
        ("p2", ms.Dropped(EXISTING.incarnation)),
        ("p2", create_request()),
    ]
    assert after_the_others.is_empty
    assert after_second_response.sent(ms.StoreCreation)


def test_P10_superseded_response_ends_the_attempt_and_notifies_the_requesters() -> None:
    """The coordinator of the higher attempt may be down, so the requesters need its number to
    outbid it."""
    node = coordinator_collecting_offers()

    effects = node.receive(response("superseded", higher=5), sender="p2")

    assert effects.recipients(ms.CreateSuperseded) == ["p4", "p5"]
    assert effects.sent_one(ms.CreateSuperseded).higher == 5
    assert not node.state.creations


def test_P10_coordinator_does_not_retry_after_it_has_promised_a_higher_attempt() -> None:
    """A retry would void the offers for p3's attempt. The requesters get its number instead, so
    that they can outbid it if p3 is down."""
    node = coordinator_waiting_to_retry()
    node.receive(create_request(Attempt(5, "p3")), sender="p3")

    effects = node.advance(limits.CREATION_RETRY)

    assert effects.recipients(ms.CreateSuperseded) == ["p4", "p5"]
    assert effects.sent_one(ms.CreateSuperseded).higher == 5
    assert not node.state.creations


def test_P10_rejected_store_request_ends_the_attempt_and_notifies_the_requesters() -> None:
    """p3 has promised the name to a higher attempt, so its response does not complete the majority.
    The requesters need the number of that attempt to outbid it."""
    node, proposed = coordinator_storing_a_creation()
    node.receive(ms.CreationStored(proposed.incarnation, ATTEMPT, stored=True), sender="p2")

    rejection = ms.CreationStored(proposed.incarnation, ATTEMPT, stored=False, higher=5)
    effects = node.receive(rejection, sender="p3")

    assert effects.recipients(ms.CreateSuperseded) == ["p4", "p5"]
    assert effects.sent_one(ms.CreateSuperseded).higher == 5
    assert not node.state.creations


# --- collecting offers ----------------------------------------------------------------------------


def test_R40_coordinator_with_enough_offers_waits_only_briefly_for_the_rest() -> None:
    """It has three offers and a majority, so two slow nodes must not delay the creation."""
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(offer("p3"), sender="p3")

    assert not node.advance(limits.OFFER_GRACE - 1).sent(ms.StoreCreation)
    assert node.advance(1).sent(ms.StoreCreation)


def test_R40_coordinator_with_enough_offers_does_not_wait_for_nodes_that_are_down() -> None:
    """All live nodes have responded. The creation is sent to all known nodes nevertheless, because
    its majority is counted over them."""
    node = coordinator_while_p4_and_p5_are_down()
    node.receive(offer("p2"), sender="p2")

    effects = node.receive(offer("p3"), sender="p3")

    assert effects.recipients(ms.StoreCreation) == ["p2", "p3", "p4", "p5"]
    assert node.time_until("offers") is None


def test_R40_coordinator_that_lacks_an_offer_waits_a_moment_for_nodes_that_are_down() -> None:
    """A node that seems down may be up, and could still make the third offer."""
    node = coordinator_while_p4_and_p5_are_down()
    node.receive(offer("p2"), sender="p2")
    node.receive(response("denied", offer=None), sender="p3")

    assert not node.advance(limits.ABSENT_GRACE - 1).sent(ms.StoreCreation)
    assert node.advance(1).sent(ms.StoreCreation)


def test_R40_coordinator_that_lacks_an_offer_waits_the_whole_window_for_live_nodes() -> None:
    """A majority has denied the name, but p4 or p5 may still make the third offer."""
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(response("denied", offer=None), sender="p3")

    assert not node.advance(limits.OFFER_WINDOW - 1).sent(ms.StoreCreation)
    assert node.advance(1).sent(ms.StoreCreation)


def test_R40_coordinator_that_lacks_a_majority_waits_the_whole_window_and_then_fails() -> None:
    """Two offers are enough for two replicas, but the name needs the denials of three nodes."""
    node = coordinator_collecting_offers(replicas=2)
    node.receive(offer("p2"), sender="p2")

    assert not node.advance(limits.OFFER_WINDOW - 1).sent(ms.CreateFailed)
    assert node.advance(1).sent_one(ms.CreateFailed).problem == "insufficient-nodes"


def test_R40_creation_times_out_while_still_collecting_offers() -> None:
    """Each repetition of p3's response restarts the wait for the nodes that are down. The deadline
    of the whole creation keeps that from going on for ever."""
    node = coordinator_while_p4_and_p5_are_down()
    node.receive(offer("p2"), sender="p2")
    interval = limits.ABSENT_GRACE // 2

    failures = []
    for _ in range(limits.CREATION_DEADLINE // interval):
        node.receive(response("denied", offer=None), sender="p3")
        failures += node.advance(interval).sent(ms.CreateFailed)

    assert {failure.problem for failure in failures} == {"create-timeout"}


@pytest.mark.parametrize(
    ("of_p3", "counts"),
    [
        pytest.param(offer("p3"), True, id="denial"),
        pytest.param(response("unsure"), False, id="unsure"),
        pytest.param(offer("p3", attempt=Attempt(1, "p1")), False, id="earlier attempt"),
    ],
)
def test_P11_creation_needs_denials_from_a_majority_of_known_nodes(
    of_p3: ms.CreateResponse, counts: bool
) -> None:
    """Nodes that are down may know the name, so even one replica needs three of the five nodes.
    Only a denial of this very attempt is a promise to it."""
    node = coordinator_while_p4_and_p5_are_down(replicas=1)
    node.receive(offer("p2"), sender="p2")

    effects = node.receive(of_p3, sender="p3")

    assert bool(effects.sent(ms.StoreCreation)) == counts


@pytest.mark.parametrize(
    ("life", "counts"), [(1, False), (2, True)], ids=["lost store", "current store"]
)
def test_P11_denial_from_a_lost_store_does_not_count(life: int, counts: bool) -> None:
    """p2 reports that p3 is on its second store (its second *life*). A promise that p3 made with
    the first one is forgotten, so it cannot complete the majority."""
    node = coordinator_while_p4_and_p5_are_down(replicas=1)
    second_store = ms.KnownNode("p3", store="new", life=2, joined=True)
    node.receive(offer("p2", known=(second_store,)), sender="p2")

    effects = node.receive(offer("p3", life=life), sender="p3")

    assert bool(effects.sent(ms.StoreCreation)) == counts


def test_P11_coordinator_also_sends_the_request_to_the_new_nodes_that_a_response_names() -> None:
    """Nodes may join during a creation. Two majorities intersect only if each is counted over all
    nodes that its voters know."""
    node = coordinator_collecting_offers()
    new_nodes = tuple(ms.KnownNode(peer, store="", life=0, joined=True) for peer in ("p8", "p9"))

    effects = node.receive(offer("p2", known=new_nodes), sender="p2")

    assert effects.recipients(ms.CreateRequest) == ["p8", "p9"]


def test_P10_coordinator_retries_for_a_syncing_node_in_a_higher_attempt() -> None:
    """p3 may soon have synced. An offer that arrives during the pause is too late for the old
    attempt, although it would have completed the majority."""
    node = coordinator_waiting_to_retry(replicas=2)
    node.receive(offer("p4"), sender="p4")

    during_the_pause = node.advance(limits.CREATION_RETRY - 1)
    after_the_pause = node.advance(1)

    assert during_the_pause.is_empty
    assert after_the_pause.sent(ms.CreateRequest) == [create_request(Attempt(3, "p1"), replicas=2)]


def test_P10_retries_keep_the_requesters_and_the_deadline_of_the_first_attempt() -> None:
    """A node that never finishes syncing must not prolong the creation. At the deadline, the
    requesters learn why the attempts have failed."""
    node = coordinator_waiting_to_retry()
    deadline = node.now - limits.OFFER_WINDOW + limits.CREATION_DEADLINE
    for number in (3, 4):
        node.advance(limits.CREATION_RETRY)
        node.receive(response("unsure", attempt=Attempt(number, "p1")), sender="p3")
        node.advance(limits.OFFER_WINDOW)

    before_the_deadline = node.advance(deadline - node.now - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.sent(ms.CreateFailed)
    assert at_the_deadline.recipients(ms.CreateFailed) == ["p4", "p5"]
    assert at_the_deadline.sent_one(ms.CreateFailed).problem == "insufficient-nodes"
    assert not node.state.creations


# --- choosing the members -------------------------------------------------------------------------


def test_R44_node_that_has_not_responded_fills_the_member_list() -> None:
    """Two of three members are enough to serve. The third is listed without an address, and joins
    later or is replaced."""
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(response("denied", offer=None), sender="p3")

    members = node.advance(limits.OFFER_WINDOW).sent_one(ms.StoreCreation).creation.members

    assert [member.peer for member in members] == ["p1", "p2", "p4"]
    assert members[2] == Member("p4", host="", raft=0)


def test_R44_decommissioning_node_fills_the_member_list_unless_it_is_listed_already() -> None:
    """p3 has made no offer, but is listed without an address like a node that has not responded,
    and is replaced later. p2 was chosen for its offer, and must not be listed twice."""
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(response("denied", offer=None), sender="p3")
    node.receive_heartbeat("p2", decommissioning=True)
    node.receive_heartbeat("p3", decommissioning=True)

    members = node.advance(limits.OFFER_WINDOW).sent_one(ms.StoreCreation).creation.members

    assert [member.peer for member in members] == ["p1", "p2", "p3"]
    assert members[2] == Member("p3", host="", raft=0)


def test_R44_creation_fails_unless_a_majority_of_its_members_has_offered() -> None:
    """Two offers are no majority of four members, so p4 and p5 do not fill the list. No node is
    syncing, so there is no retry either."""
    node = coordinator_collecting_offers(replicas=4)
    node.receive(offer("p2"), sender="p2")
    node.receive(response("denied", offer=None), sender="p3")

    effects = node.advance(limits.OFFER_WINDOW)

    assert effects.sent_one(ms.CreateFailed).problem == "insufficient-nodes"
    assert not node.advance(limits.CREATION_RETRY).sent(ms.CreateRequest)


BUSY = response("denied", shortage="busy", error="others are starting")
FULL = response("denied", shortage="max-databases", error="all slots are in use")
UNHEALTHY = response("denied", error="its disk is short")


@pytest.mark.parametrize(
    ("responses", "problem"),
    [
        ([FULL, BUSY, UNHEALTHY], "busy"),
        ([UNHEALTHY, FULL, UNHEALTHY], "max-databases"),
        ([UNHEALTHY, UNHEALTHY, UNHEALTHY], "insufficient-nodes"),
        ([response("denied"), offer("p3"), offer("p4")], "insufficient-nodes"),
    ],
    ids=["one is busy", "one is full", "all are unhealthy", "no reason is given"],
)
def test_R61_failed_creation_reports_the_shortage_that_ends_soonest(
    responses: list[ms.CreateResponse], problem: str
) -> None:
    """Five replicas need offers from all nodes. The clients keep waiting if the problem is a lack
    of CPU time (``busy``) or of slots (``max-databases``), since those usually end in a moment."""
    node = coordinator_collecting_offers(replicas=5)
    for sender, message in zip(("p2", "p3", "p4"), responses, strict=True):
        node.receive(message, sender=sender)

    effects = node.receive(offer("p5"), sender="p5")

    assert effects.sent_one(ms.CreateFailed).problem == problem


def test_P11_coordinator_resumes_the_most_recently_stored_creation() -> None:
    """As in Paxos, only the value that was stored under the highest attempt can be final already.
    It does not matter which one was proposed first, or how many nodes report it."""
    stored_last = creation(Attempt(1, "p2"))
    other = creation(Attempt(1, "p3"))
    node = coordinator_collecting_offers()
    node.receive(offer("p2", creation=other, stored=Attempt(1, "p3")), sender="p2")
    node.receive(offer("p3", creation=stored_last, stored=Attempt(1, "p4")), sender="p3")
    node.receive(offer("p4", creation=other, stored=Attempt(1, "p3")), sender="p4")

    effects = node.advance(limits.OFFER_GRACE)

    assert effects.sent_one(ms.StoreCreation) == ms.StoreCreation(stored_last, ATTEMPT)


def test_P11_coordinator_does_not_resume_a_creation_whose_database_was_dropped() -> None:
    """Nothing may bring a dropped database back, so the other stored creation is resumed."""
    dropped = creation(Attempt(1, "p4"))
    other = creation(Attempt(1, "p3"))
    node = coordinator_collecting_offers()
    node.receive(ms.Dropped(dropped.incarnation), sender="p5")
    node.receive(offer("p2", creation=other, stored=Attempt(1, "p3")), sender="p2")
    node.receive(offer("p3", creation=dropped, stored=Attempt(1, "p4")), sender="p3")

    effects = node.advance(limits.OFFER_GRACE)

    assert effects.sent_one(ms.StoreCreation).creation == other


def test_P14_number_of_a_new_creation_is_durable_even_if_nothing_else_is_written() -> None:
    """A store numbers its creations for the databases' ids, and must never use a number twice. p1
    has promised a higher attempt meanwhile, so it does not store its own proposal, but the others
    get it."""
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(offer("p3"), sender="p3")
    node.receive(create_request(Attempt(5, "p4")), sender="p4")
    number = node.state.created + 1

    effects = node.advance(limits.OFFER_GRACE)

    assert effects.sent_one(ms.StoreCreation).creation.dot.n == number
    assert [identity.created for identity in effects.stored(rows.Identity)] == [number]
    assert not effects.stored(rows.NamePromise)


def test_P14_cloned_store_creates_a_different_incarnation() -> None:
    """A clone repeats the store's id and number (the *dot*), so the incarnation also has a nonce
    from the entropy of the process."""
    original = ready_node("p1")
    clone = ready_node("p1")
    clone.boot_and_sync()  # Each further boot gets other entropy.

    proposed = []
    for node in (original, clone):
        node.receive(create_request(), sender="p4")
        node.receive(offer("p2"), sender="p2")
        node.receive(offer("p3"), sender="p3")
        proposed.append(node.advance(limits.OFFER_GRACE).sent_one(ms.StoreCreation).creation)

    assert proposed[0].dot == proposed[1].dot
    assert proposed[0].incarnation != proposed[1].incarnation


# --- storing the creation -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("cluster", "down"),
    [(("p1", "p2", "p3", "p4", "p5"), ("p4", "p5")), (("p1", "p2", "p3", "p4"), ())],
    ids=["two of five are down", "four nodes"],
)
def test_P11_record_is_published_once_a_majority_of_known_nodes_has_stored_the_creation(
    cluster: tuple[str, ...], down: tuple[str, ...]
) -> None:
    """Every later attempt must find the creation. So neither a majority of the live nodes nor half
    of all nodes is enough, and p1 needs two others in both cases."""
    node, proposed = coordinator_storing_a_creation(cluster=cluster)
    for peer in down:
        node.peer_goes_down(peer)
    stored = ms.CreationStored(proposed.incarnation, ATTEMPT, stored=True)

    after_p2 = node.receive(stored, sender="p2")
    after_p3 = node.receive(stored, sender="p3")

    assert after_p2.is_empty
    assert after_p3.sent_one(ms.RecordUpdate).record == initial_record(proposed)


def test_P11_new_nodes_that_a_response_names_get_the_creation_and_enlarge_the_majority() -> None:
    """Two majorities intersect only if each is counted over all nodes that its voters know, so p1
    needs four of seven. The resumed creation is sent under p1's attempt, not its original one."""
    resumed = creation(Attempt(1, "p3"))
    node = coordinator_collecting_offers()
    node.receive(offer("p2"), sender="p2")
    node.receive(offer("p3", creation=resumed, stored=resumed.attempt), sender="p3")
    node.advance(limits.OFFER_GRACE)
    new_nodes = tuple(ms.KnownNode(peer, store="", life=0, joined=True) for peer in ("p8", "p9"))
    stored = ms.CreationStored(resumed.incarnation, ATTEMPT, stored=True, known=new_nodes)

    after_p2 = node.receive(stored, sender="p2")
    after_p3 = node.receive(stored, sender="p3")
    after_p4 = node.receive(stored, sender="p4")

    assert after_p2.recipients(ms.StoreCreation) == ["p8", "p9"]
    assert after_p2.sent_one(ms.StoreCreation) == ms.StoreCreation(resumed, ATTEMPT)
    assert after_p3.is_empty
    assert after_p4.sent_one(ms.RecordUpdate).record == initial_record(resumed)


def test_P11_response_counts_for_its_own_creation_among_several() -> None:
    """A node coordinates several names at once, and only the incarnation in a response tells which
    creation was stored."""
    node, _ = coordinator_storing_a_creation()
    node.receive(create_request(name="orders"), sender="p4")
    node.receive(offer("p2", name="orders"), sender="p2")
    node.receive(offer("p3", name="orders"), sender="p3")
    orders = node.advance(limits.OFFER_GRACE).sent_one(ms.StoreCreation).creation
    stored = ms.CreationStored(orders.incarnation, ATTEMPT, stored=True)

    node.receive(stored, sender="p2")
    effects = node.receive(stored, sender="p3")

    assert effects.sent_one(ms.RecordUpdate).record == initial_record(orders)
