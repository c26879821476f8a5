"""How a client's write begins a creation, and how the chosen members start (P10–P13).

The cluster has the nodes p1 to p5. In the first part, the node under test is p1, whose client uses
the unknown name ``myapp/users``. An attempt to create it is a number and a coordinator. ``offer``
is a response that promises the name to an attempt, and offers to be a member.

In the second part, p1 has finished the creation. ``NEW_RECORD`` is the database's first record, and
names the stores of p1, p2 and p3 as its members. An offer reserves a slot of ``max_databases``, and
``load()`` counts the slots that are in use or reserved.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, initial_record
from tests.protocol.create.states import (
    ATTEMPT,
    NAME,
    creation,
    node_that_has_offered,
    offer,
    syncing_node,
)
from tests.protocol.samples import identity_row
from tests.protocol.states import ready_node

NEW_RECORD = initial_record(creation(ATTEMPT, members=("p1", "p2", "p3")))

# --- a client begins a creation -------------------------------------------------------------------


def test_P10_first_attempt_is_broadcast_and_names_the_lowest_node_as_coordinator() -> None:
    """The first write to a name creates it, and every node may promise the name or make an
    offer."""
    node = ready_node("p1")

    effects = node.client_requests()

    assert effects.recipients(ms.CreateRequest) == [None], "it is broadcast"
    assert effects.sent_one(ms.CreateRequest).attempt == Attempt(1, "p1")


def test_P10_first_attempt_exceeds_the_one_that_the_node_has_promised() -> None:
    """Nodes that have made the same promise would reject a lower attempt."""
    node = ready_node("p1", rows.NamePromise(NAME, Attempt(5, "p1")))

    effects = node.client_requests()

    assert effects.sent_one(ms.CreateRequest).attempt == Attempt(6, "p1")


def test_syncing_node_requests_no_creation() -> None:
    """It may yet learn that the name exists, so it only keeps the client waiting."""
    node = syncing_node("p1")

    effects = node.client_requests()

    assert not effects.sent(ms.CreateRequest)
    assert not effects.actions(fx.Answer)


def test_forwarded_query_creates_nothing() -> None:
    """Another gateway has forwarded the query because it takes this node for a member of an
    existing database."""
    node = ready_node("p1")

    effects = node.client_requests(forwarded=True)

    assert not effects.sent(ms.CreateRequest)
    assert effects.action(fx.Answer).problem == "not-a-member"


def test_client_of_the_coordinator_gets_the_error_of_a_failed_creation() -> None:
    """No other node responds, so the attempt fails. The coordinator is its own requester here, and
    must notify itself like any other."""
    node = ready_node("p1")
    node.client_requests()

    effects = node.advance(limits.OFFER_WINDOW)

    assert effects.action(fx.Answer).problem == "insufficient-nodes"


def test_P10_requester_tries_the_next_coordinator_only_after_its_own_round_has_ended() -> None:
    """The timeout exists for a coordinator that may be down. While p1 itself coordinates, it only
    restarts the timeout, since a higher attempt would void its own work."""
    first = Attempt(1, "p1")
    node = ready_node("p1")
    node.client_requests()
    node.receive(offer("p2", attempt=first), sender="p2")
    node.receive(offer("p3", attempt=first), sender="p3")

    while_coordinating = node.advance(limits.COORDINATOR_TIMEOUT)
    proposed = while_coordinating.sent_one(ms.StoreCreation).creation
    # p2 has promised attempt 6 meanwhile, which ends the round.
    node.receive(
        ms.CreationStored(proposed.incarnation, first, stored=False, higher=6), sender="p2"
    )
    before_the_second_timeout = node.advance(limits.COORDINATOR_TIMEOUT - 1)
    at_the_second_timeout = node.advance(1)

    assert not while_coordinating.sent(ms.CreateRequest)
    assert not before_the_second_timeout.sent(ms.CreateRequest)
    assert at_the_second_timeout.sent_one(ms.CreateRequest).attempt == Attempt(7, "p2")


@pytest.mark.parametrize("starts", [1, 4])
def test_creations_queue_up_to_a_limit_and_are_then_rejected_as_busy(starts: int) -> None:
    """Starts take much CPU time, so only ``starts`` creations run at once. A queued one promises no
    name yet, and so adds no load."""
    node = ready_node("p1", starts=starts)

    running = [node.client_requests(f"running{number}") for number in range(starts)]
    queued = [node.client_requests(f"queued{number}") for number in range(limits.ROOM_WAITING)]
    beyond_the_limit = node.client_requests("last")

    assert all(effects.sent(ms.CreateRequest) for effects in running)
    assert not any(effects.sent(ms.CreateRequest) for effects in queued)
    assert not any(effects.actions(fx.Answer) for effects in running + queued)
    assert beyond_the_limit.action(fx.Answer).problem == "busy"
    assert len(node.state.pending) == len(node.state.names) == starts


# --- the first record arrives ---------------------------------------------------------------------


def test_P12_chosen_member_bootstraps_in_the_slot_that_its_offer_reserved() -> None:
    """The replica takes over the slot, so the offer needs no timeout any more. A client waits for
    the new database, so the start counts as requested, and goes before background starts."""
    node = node_that_has_offered("p2")

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert effects.action(fx.Start).mode == "bootstrap"
    assert node.state.replicas[NEW_RECORD.incarnation].process.requested
    assert node.state.load() == 1
    assert node.time_until("lease") is None


def test_P12_repeated_first_record_has_no_effect() -> None:
    """Messages may be repeated, and a member may bootstrap only once."""
    node = node_that_has_offered("p2")
    node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert effects.is_empty


def test_P12_chosen_member_bootstraps_even_if_its_offer_has_expired() -> None:
    """The creation is final, and the record names this store, however late it arrives."""
    node = node_that_has_offered("p2")
    assert "offer released" in node.advance(limits.OFFER_LEASE).logged

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert effects.action(fx.Start).mode == "bootstrap"


def test_P12_chosen_member_gets_no_replica_while_it_is_syncing() -> None:
    """Its store may have been restored from a backup, and have bootstrapped the database before."""
    node = syncing_node("p2")

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert not effects.actions(fx.Start)
    assert not node.state.replicas


def test_P12_member_does_not_bootstrap_if_the_record_names_another_store_of_its_node() -> None:
    """The other store may have bootstrapped already, and a second bootstrap would vote with a blank
    log. So rqlited starts as if it had data, finds none, and the member then requests to join."""
    node = ready_node("p2", identity_row("p2", store="another"))

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert effects.action(fx.Start).mode == "restart"


def test_P13_chosen_member_of_a_hibernating_database_does_not_start() -> None:
    """Such a database runs only at its first use, so its replica needs no slot yet."""
    node = node_that_has_offered("p2")

    effects = node.receive(ms.RecordUpdate(evolve(NEW_RECORD, phase="hibernating")), sender="p1")

    assert not effects.actions(fx.Start)
    assert node.state.replicas[NEW_RECORD.incarnation].state == "hibernating"
    assert node.state.load() == 0


def test_node_that_was_not_chosen_releases_its_offer() -> None:
    """Otherwise the slot would stay reserved until the offer timed out."""
    node = node_that_has_offered("p4")

    effects = node.receive(ms.RecordUpdate(NEW_RECORD), sender="p1")

    assert "offer released" in effects.logged
    assert node.state.load() == 0
