"""What a node promises, stores and starts for a creation that another node coordinates
(P10–P13)."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Member, initial_record, quarantined
from protocol.wire.rows import NamePromise
from tests.protocol import stories
from tests.protocol.circumstances import DECOMMISSIONING, FULL, SYNCING, comes
from tests.protocol.creations import (
    EARLIER,
    EXISTING,
    FIRST,
    LATER,
    NAME,
    OTHER,
    OTHER_DROPPED,
    RIVAL,
    THIRD,
    knows,
    moment,
    promised,
    received,
    requests,
)
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    given,
    message_with,
    node,
)
from tests.protocol.steps import at, expires, rows


def offered(*changes: Change) -> Trial:
    return moment("p2", "CreateResponse").when(*changes)


def test_P10_create_response_goes_to_the_coordinator_whoever_sent_the_request() -> None:
    for why, stance in (
        (FULL, "denied"),
        (SYNCING, "unsure"),
        (both(SYNCING, knows(EXISTING)), "known"),
        (knows(quarantined(EXISTING)), "known"),
        (promised(RIVAL), "superseded"),
    ):
        trial = offered(why, given(sender="p3"))
        answer = trial.first(ms.CreateResponse)
        assert (trial.recipients(ms.CreateResponse), answer.stance) == (["p1"], stance)
        assert ("name" in rows(trial)) == (stance == "denied")
        assert bool(answer.record) == (stance == "known")
    assert offered(given(sender="p3")).recipients(ms.CreateResponse) == ["p1"]
    assert offered(promised(LATER)).first(ms.CreateResponse).higher == LATER.n
    assert offered(FULL).first(ms.CreateResponse).shortage == "max-databases"


def test_P62_P11_create_response_carries_the_store_life_and_the_known_nodes() -> None:
    stored = moment("p2", "CreationStored").when(node(life=3)).first(ms.CreationStored)
    for answer in (offered(node(life=3)).first(ms.CreateResponse), stored):
        assert answer.life == 3
        assert {known.peer for known in answer.known} >= {"p1", "p3", "p4", "p5"}
    assert not offered(SYNCING, node(whole=False)).first(ms.CreateResponse).known


def test_P11_stored_creation_survives_higher_promises_and_is_reported_in_every_denial() -> None:
    stored = Attempt(0, "p3")
    held = both(promised(FIRST, OTHER, stored), message_with(attempt=RIVAL))
    assert rows(offered(held))["name"] == NamePromise(NAME, RIVAL, OTHER, stored)
    repeated = offered().take(promised(FIRST, OTHER, stored), requests("p1"))
    for trial in (offered(held), offered(held, FULL), repeated):
        answer = trial.first(ms.CreateResponse)
        assert (answer.creation, answer.stored) == (OTHER, stored)


def test_offer_reports_the_room_left_after_other_offers() -> None:
    another = received(ms.CreateRequest(FIRST, "myapp", "other", 3))
    assert offered(another).state.load() == 2
    assert offered(another).first(ms.CreateResponse).room == 99
    assert offered().take(requests("p1")).first(ms.CreateResponse).offer == Member(
        "p2", "hp2", 7001, store=offered().state.store
    )


def test_offer_lease_ends_at_its_deadline_or_on_a_rival_attempt() -> None:
    assert offered().due("lease") == limits.OFFER_LEASE
    assert "offer released" in offered().take(requests("p4", RIVAL)).emitted
    trial = offered().take(expires("lease"))
    assert (trial.emitted, trial.state.load()) == ({"offer released"}, 0)


def test_P11_node_durably_stores_at_most_one_creation_per_attempt() -> None:
    def requested(why: Change) -> Trial:
        return offered(why, comes("p1", ms.StoreCreation(OTHER, FIRST)))

    for why in (promised(EARLIER), promised(FIRST, THIRD, EARLIER)):
        assert rows(requested(why))["name"] == NamePromise(NAME, FIRST, OTHER, FIRST)
    again = requested(promised(FIRST, OTHER, FIRST)).first(ms.CreationStored)
    assert (again.stored, again.attempt) == (True, FIRST)
    for why in (promised(RIVAL), promised(FIRST, THIRD, FIRST), OTHER_DROPPED):
        trial = requested(why)
        assert (trial.first(ms.CreationStored).stored, rows(trial)) == (False, {})
    assert requested(knows(initial_record(THIRD))).emitted == {"RecordUpdate"}


def test_node_with_an_offer_polls_for_the_record_until_it_arrives() -> None:
    trial = offered().take(expires("outcome"))
    assert trial.recipients(ms.LookupRequest) == ["p1"]
    assert trial.due("outcome") == limits.CREATION_REPEAT
    assert trial.take(comes("p1", ms.RecordUpdate(EXISTING))).due("outcome") is None


def test_database_created_asleep_needs_no_free_slot() -> None:
    assert offered(FULL, message_with(asleep=True)).state.leases
    assert not offered(DECOMMISSIONING, message_with(asleep=True)).state.leases


def test_full_node_offers_the_slot_of_an_idle_follower_only_for_a_new_database() -> None:
    """The follower's database may be in use on its leader, and a copy would then never complete."""

    def requested(message: object) -> Trial:
        idle = at(stories.falls_asleep, "p2", "database idle").when()
        return idle.take(node(config=but(max_databases=1)), knows(elsewhere), comes("p1", message))

    elsewhere = evolve(EXISTING, creation=evolve(OTHER, name="elsewhere"))
    assert requested(ms.ReplacementNeeded(OTHER.incarnation)).first(ms.ReplacementOffer).room == 0
    assert requested(ms.CreateRequest(FIRST, "myapp", "new", 3)).first(ms.CreateResponse).room == 1
