"""What a node promises, offers and stores for a creation that another node coordinates (P10–P13).

A creation is one round of Paxos on a name, among all nodes. The node under test is p2 of five.
``create_request()`` requests ``myapp/users`` (``NAME``) in ``ATTEMPT``, which has the number 2 and
the coordinator p1. Attempts are ordered by their number, and then by their coordinator.

The stance *denied* means that the node knows no such database, and promises the name to the
attempt. An offer to be a member reserves a slot of ``max_databases``, and ``load()`` counts the
slots that are in use or reserved. ``EXISTING`` is the record of a database that has the name
already. ``PROPOSAL`` is the creation of ``ATTEMPT``, and ``OLDER_PROPOSAL`` that of a lower one.
"""

from __future__ import annotations

import pytest

from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Member, Record, initial_record, quarantined
from protocol.wire.rows import NamePromise
from tests.protocol.create.states import (
    ATTEMPT,
    EXISTING,
    NAME,
    create_request,
    creation,
    node_that_has_offered,
    syncing_node,
)
from tests.protocol.samples import RAFT_PORT, identity_row
from tests.protocol.states import idle_member, ready_node

PROPOSAL = creation(ATTEMPT)
OLDER_PROPOSAL = creation(Attempt(1, "p3"))

# --- the response to a request --------------------------------------------------------------------


def test_P10_node_durably_promises_the_name_and_sends_its_offer_to_the_coordinator() -> None:
    """Any node may broadcast the request, but only the attempt's coordinator collects responses.
    The offer names this store, because only that one may bootstrap the database."""
    node = ready_node("p2")

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.record) == ("denied", None)
    assert response.offer == Member("p2", "hp2", RAFT_PORT, store="s2")
    assert effects.stored(NamePromise) == [NamePromise(NAME, ATTEMPT)]


@pytest.mark.parametrize("promised", [Attempt(1, "p1"), ATTEMPT], ids=["lower", "the same"])
def test_P10_promise_that_is_not_higher_does_not_prevent_an_offer(promised: Attempt) -> None:
    """A promise only excludes attempts below it, so a node that has restarted can still offer."""
    node = ready_node("p2", NamePromise(NAME, promised))

    effects = node.receive(create_request(), sender="p1")

    assert effects.sent_one(ms.CreateResponse).offer


@pytest.mark.parametrize(
    "promised", [Attempt(5, "p1"), Attempt(2, "p4")], ids=["higher number", "higher coordinator"]
)
def test_P10_attempt_below_the_promise_is_superseded(promised: Attempt) -> None:
    """As in Paxos, a node never goes back on a promise. It reports the number, so that the next
    attempt can outbid it."""
    node = ready_node("p2", NamePromise(NAME, promised))

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.higher) == ("superseded", promised.n)
    assert (response.offer, response.record) == (None, None)
    assert not effects.stored(NamePromise)
    assert node.state.load() == 0


def test_P10_full_node_promises_the_name_but_makes_no_offer() -> None:
    """It cannot be a member, but its promise still counts for the majority."""
    node = ready_node("p2", max_databases=0)

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.shortage) == ("denied", "max-databases")
    assert (response.offer, response.record) == (None, None)
    assert effects.stored(NamePromise) == [NamePromise(NAME, ATTEMPT)]
    assert node.state.load() == 0


def test_full_node_makes_an_offer_for_a_database_that_is_created_asleep() -> None:
    """That database hibernates at first, so it needs no free slot."""
    node = ready_node("p2", max_databases=0)

    effects = node.receive(create_request(asleep=True), sender="p1")

    assert effects.sent_one(ms.CreateResponse).offer
    assert NAME in node.state.leases


@pytest.mark.parametrize("asleep", [False, True], ids=["created awake", "created asleep"])
def test_decommissioning_node_makes_no_offer(asleep: bool) -> None:
    """A node that is leaving the cluster gets no new replicas, not even ones that need no slot."""
    node = ready_node("p2")
    node.receive(ms.DecommissionOrder(begin=True), sender="p5")

    effects = node.receive(create_request(asleep=asleep), sender="p1")

    assert effects.sent_one(ms.CreateResponse).offer is None
    assert node.state.load() == 0


def test_P10_syncing_node_is_unsure_and_promises_nothing() -> None:
    """It cannot tell a name that does not exist from one that it has not heard of."""
    node = syncing_node("p2")

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.offer, response.record) == ("unsure", None, None)
    assert not effects.stored(NamePromise)
    assert node.state.load() == 0


def test_P10_syncing_node_reports_a_database_that_it_knows() -> None:
    """Its directory may be incomplete, but a record in it shows that the name is taken."""
    node = syncing_node("p2", EXISTING)

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.record) == ("known", EXISTING)
    assert not effects.stored(NamePromise)


@pytest.mark.parametrize("known", [EXISTING, quarantined(EXISTING)], ids=["active", "quarantined"])
def test_P10_node_that_knows_the_name_responds_with_its_record(known: Record) -> None:
    """A name must not get a second database, even while the first one is quarantined."""
    node = ready_node("p2", known)

    effects = node.receive(create_request(), sender="p3")

    response = effects.sent_one(ms.CreateResponse)
    assert effects.recipients(ms.CreateResponse) == ["p1"]
    assert (response.stance, response.record, response.offer) == ("known", known, None)
    assert not effects.stored(NamePromise)


def test_P62_P11_both_responses_carry_the_life_of_the_store_and_the_known_nodes() -> None:
    """The *life* numbers a node's stores, so that the coordinator can discount a lost one. It also
    has to count its majority over all nodes that a voter knows."""
    node = ready_node("p2", identity_row("p2", life=3))

    denial = node.receive(create_request(), sender="p1").sent_one(ms.CreateResponse)
    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    for response in (denial, effects.sent_one(ms.CreationStored)):
        assert response.life == 3
        assert [known.peer for known in response.known] == ["p1", "p3", "p4", "p5"]


@pytest.mark.parametrize("whole", [True, False], ids=["has synced before", "has never synced"])
def test_P11_syncing_node_names_other_nodes_only_if_its_store_is_whole(whole: bool) -> None:
    """A store is whole from its first sync on. Until then the node lists no other nodes, so that a
    new node's settings cannot add nodes to the cluster."""
    node = syncing_node("p2", identity_row("p2", whole=whole))

    effects = node.receive(create_request(), sender="p1")

    assert bool(effects.sent_one(ms.CreateResponse).known) == whole


@pytest.mark.parametrize("max_databases", [100, 0], ids=["with an offer", "without an offer"])
def test_P11_stored_creation_survives_a_higher_promise_and_is_reported(max_databases: int) -> None:
    """A majority may have stored it, so the new coordinator has to learn of it and finish it."""
    stored_in = Attempt(1, "p5")
    promise = NamePromise(NAME, stored_in, OLDER_PROPOSAL, stored_in)
    node = ready_node("p2", promise, max_databases=max_databases)

    effects = node.receive(create_request(), sender="p1")

    response = effects.sent_one(ms.CreateResponse)
    assert (response.creation, response.stored) == (OLDER_PROPOSAL, stored_in)
    assert effects.stored(NamePromise) == [NamePromise(NAME, ATTEMPT, OLDER_PROPOSAL, stored_in)]


def test_P11_repeated_offer_reports_a_creation_that_was_stored_meanwhile() -> None:
    """Every denial must include the stored creation, or a coordinator could propose another."""
    node = node_that_has_offered("p2")
    node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    response = node.receive(create_request(), sender="p1").sent_one(ms.CreateResponse)

    assert (response.creation, response.stored) == (PROPOSAL, ATTEMPT)


# --- the slot of an offer -------------------------------------------------------------------------


def test_repeated_request_gets_the_same_offer() -> None:
    """A repeated message must not reserve a second slot, or release the first one."""
    node = ready_node("p2")
    first = node.receive(create_request(), sender="p1")

    second = node.receive(create_request(), sender="p1")

    assert second.messages == [("p1", first.sent_one(ms.CreateResponse))]
    assert second.logged == ["create request received"]
    assert node.state.load() == 1


@pytest.mark.parametrize(
    "higher", [Attempt(5, "p1"), Attempt(2, "p4")], ids=["higher number", "higher coordinator"]
)
def test_offer_for_a_higher_attempt_replaces_the_earlier_one(higher: Attempt) -> None:
    """An offer counts only in its own attempt, and one name needs only one slot."""
    node = node_that_has_offered("p2")

    effects = node.receive(create_request(higher), sender="p4")

    assert "offer released" in effects.logged
    assert effects.sent_one(ms.CreateResponse).offer
    assert node.state.load() == 1


def test_offer_for_another_name_takes_a_second_slot_and_reports_the_room_that_was_left() -> None:
    """Both databases may be placed here, so the first offer's slot no longer counts as free."""
    node = node_that_has_offered("p2")

    effects = node.receive(create_request(Attempt(5, "p1"), name="orders"), sender="p1")

    assert "offer released" not in effects.logged
    assert effects.sent_one(ms.CreateResponse).room == node.config.max_databases - 1
    assert node.state.load() == 2


def test_offer_is_released_if_no_record_arrives_in_time() -> None:
    """The coordinator may have died, and the slot must not stay reserved for ever."""
    node = node_that_has_offered("p2")

    before_the_deadline = node.advance(limits.OFFER_LEASE - 1)
    at_the_deadline = node.advance(1)

    assert "offer released" not in before_the_deadline.logged
    assert at_the_deadline.logged == ["offer released"]
    assert node.state.load() == 0


def test_node_with_an_offer_polls_the_coordinator_until_a_record_arrives() -> None:
    """The broadcast of the record may be lost, and anti-entropy would bring it only much later."""
    node = node_that_has_offered("p2")

    for _ in range(2):
        assert not node.advance(limits.CREATION_REPEAT - 1).sent(ms.LookupRequest)
        assert node.advance(1).recipients(ms.LookupRequest) == ["p1"]
    node.receive(ms.RecordUpdate(EXISTING), sender="p1")

    assert not node.advance(limits.CREATION_REPEAT).sent(ms.LookupRequest)


def test_full_node_offers_the_slot_of_an_idle_follower_for_a_new_database() -> None:
    """A local client would wait in a queue until a slot is free, but another node's creation
    cannot. So p2 counts on the slot of a database that is idle here, and can be put to sleep."""
    node = idle_member("p2", leader="p1", max_databases=1)

    effects = node.receive(create_request(name="orders"), sender="p1")

    assert effects.sent_one(ms.CreateResponse).room == 1


@pytest.mark.parametrize(("max_databases", "room"), [(1, 0), (2, 1)], ids=["full", "one free slot"])
def test_slot_of_an_idle_follower_is_not_offered_for_a_replacement(
    max_databases: int, room: int
) -> None:
    """A follower gets no queries, so it looks idle even if its database is busy. Its slot would
    then not become free, and the replacement replica could never copy its data."""
    orders = initial_record(creation(ATTEMPT, members=("p1", "p3", "p4"), name="orders"))
    node = idle_member("p2", leader="p1", max_databases=max_databases)
    node.receive(ms.RecordUpdate(orders), sender="p1")

    effects = node.receive(ms.ReplacementNeeded(orders.incarnation), sender="p1")

    assert effects.sent_one(ms.ReplacementOffer).room == room


# --- storing a creation ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    "promise",
    [
        NamePromise(NAME, Attempt(1, "p1")),
        NamePromise(NAME, ATTEMPT, OLDER_PROPOSAL, stored=Attempt(1, "p3")),
    ],
    ids=["lower promise", "creation of a lower attempt"],
)
def test_P11_node_durably_stores_a_creation_over_anything_lower(promise: NamePromise) -> None:
    """As in Paxos, a node accepts a value unless it has promised a higher attempt."""
    node = ready_node("p2", promise)

    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    assert effects.stored(NamePromise) == [NamePromise(NAME, ATTEMPT, PROPOSAL, stored=ATTEMPT)]
    assert effects.sent_one(ms.CreationStored).stored


def test_P11_node_confirms_a_creation_that_it_has_stored_already() -> None:
    """A repeated message must not look like a rejection, which would end the attempt."""
    node = ready_node("p2", NamePromise(NAME, ATTEMPT, PROPOSAL, stored=ATTEMPT))

    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    response = effects.sent_one(ms.CreationStored)
    assert (response.stored, response.attempt) == (True, ATTEMPT)


@pytest.mark.parametrize(
    "promise",
    [
        NamePromise(NAME, Attempt(2, "p4")),
        NamePromise(NAME, ATTEMPT, OLDER_PROPOSAL, stored=ATTEMPT),
    ],
    ids=["higher promise", "another creation in the same attempt"],
)
def test_P11_node_rejects_a_creation_that_conflicts_with_its_promise(promise: NamePromise) -> None:
    """Otherwise two creations of one name could each be stored by a majority."""
    node = ready_node("p2", promise)

    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    assert not effects.sent_one(ms.CreationStored).stored
    assert not effects.writes


def test_P11_node_rejects_a_creation_whose_database_was_dropped() -> None:
    """Nothing may bring a dropped database back."""
    node = ready_node("p2")
    node.receive(ms.Dropped(PROPOSAL.incarnation), sender="p5")

    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    assert not effects.sent_one(ms.CreationStored).stored
    assert not effects.writes


def test_P11_node_that_knows_another_database_of_the_name_sends_that_record_instead() -> None:
    """A name must not get a second database, and the coordinator has to learn of the first."""
    node = ready_node("p2", EXISTING)

    effects = node.receive(ms.StoreCreation(PROPOSAL, ATTEMPT), sender="p1")

    assert effects.messages == [("p1", ms.RecordUpdate(EXISTING))]
    assert not effects.writes
