"""How clients wait for a creation, and when a name is reported as unknown (R1, R23).

The node under test is p5 of five. Its clients use ``myapp/users`` (``NAME``), which it does not
know, and their requests get the ids 1, 2 and so on. A write makes p5 a *requester*: it broadcasts
an attempt to create the name, which is a number and a coordinator, and makes an offer itself. A
request with ``creates=False`` begins a *lookup* at all nodes instead, in which p5 counts itself as
sure that the name is unknown. ``EXISTING`` is the record of a database that has the name.

A creation is a round of Paxos: nodes *promise* the name to an attempt, and then *store* the
proposed creation. It is final once a majority has stored it, and its record is published then.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, initial_record
from protocol.wire.rows import NamePromise
from tests.protocol.create.states import (
    ATTEMPT,
    EXISTING,
    NAME,
    creation,
    node_that_has_offered,
    response,
    syncing_node,
)
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.states import ready_node


def requester_with_two_clients(**settings: Any) -> ScriptedNode:
    """Return p5 just after it has broadcast attempt 1, which names p1. Clients 1 and 2 wait."""
    node = ready_node("p5", **settings)
    assert node.client_requests().sent_one(ms.CreateRequest).attempt == Attempt(1, "p1")
    node.client_requests()
    return node


def requester_in_attempt_2_of_p2() -> ScriptedNode:
    """Return p5 just after its first attempt has timed out. Clients 1 and 2 wait."""
    node = requester_with_two_clients()
    effects = node.advance(limits.COORDINATOR_TIMEOUT)
    assert effects.sent_one(ms.CreateRequest).attempt == Attempt(2, "p2")
    return node


def errors_by_client(effects: Output) -> dict[int, str | None]:
    """Return the problem in each answer, by the id of its request."""
    return {answer.request: answer.problem for answer in effects.actions(fx.Answer)}


# --- waiting for a creation -----------------------------------------------------------------------


def test_R40_all_clients_of_a_creation_time_out_at_the_request_deadline() -> None:
    """No coordinator responds, and clients must not wait for ever. Afterwards nobody wants the
    database, so the attempts end too."""
    node = requester_with_two_clients()

    before_the_deadline = node.advance(limits.REQUEST_DEADLINE - 1)
    at_the_deadline = node.advance(1)
    afterwards = node.advance(limits.COORDINATOR_TIMEOUT)

    assert not errors_by_client(before_the_deadline)
    assert errors_by_client(at_the_deadline) == {1: "create-timeout", 2: "create-timeout"}
    assert not afterwards.sent(ms.CreateRequest)


def test_R40_clients_of_a_syncing_node_time_out_at_the_request_deadline() -> None:
    """The node requests no creation until it has synced, which may never happen."""
    node = syncing_node("p5")
    node.client_requests()
    node.client_requests()

    assert not errors_by_client(node.advance(limits.REQUEST_DEADLINE - 1))
    assert errors_by_client(node.advance(1)) == {1: "create-timeout", 2: "create-timeout"}


def test_number_of_clients_waiting_for_one_name_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a slow creation would let the queue grow without limit."""
    monkeypatch.setattr(limits, "WAITERS", 3)
    node = requester_with_two_clients()

    third = node.client_requests()
    fourth = node.client_requests()

    assert not errors_by_client(third)
    assert errors_by_client(fourth) == {4: "busy"}


def test_oldest_queued_creation_begins_as_soon_as_the_running_one_ends() -> None:
    """Only one creation may run at a time here, and the others wait in the order of arrival."""
    node = requester_with_two_clients(starts=1)
    node.client_requests("second")
    node.client_requests("last")

    failure = ms.CreateFailed(Attempt(1, "p1"), "myapp", "users", "insufficient-nodes", detail="")
    node.receive(failure, sender="p1")
    effects = node.advance(0)

    assert [request.name for request in effects.sent(ms.CreateRequest)] == ["second"]


def test_oldest_queued_creation_begins_once_the_running_one_is_slow() -> None:
    """A slow creation probably waits for another node and takes no CPU time, so it must not hold up
    the queue. The node polls the queue to notice that."""
    node = requester_with_two_clients(starts=1)
    node.client_requests("second")
    node.client_requests("last")
    node.advance(0)
    assert node.time_until("slot") == limits.ROOM_POLL

    while_it_is_recent = node.advance(limits.START_SHARE - 1)
    once_it_is_slow = node.advance(1)

    assert not while_it_is_recent.sent(ms.CreateRequest)
    assert [request.name for request in once_it_is_slow.sent(ms.CreateRequest)] == ["second"]


def test_node_that_made_an_offer_joins_that_attempt_until_it_times_out() -> None:
    """A higher attempt would only void the offers made so far, so p5 sends its request to the
    coordinator alone. That one may be down, so the usual timeout applies."""
    node = node_that_has_offered("p5")

    at_the_request = node.client_requests()
    before_the_timeout = node.advance(limits.COORDINATOR_TIMEOUT - 1)
    at_the_timeout = node.advance(1)

    assert at_the_request.recipients(ms.CreateRequest) == ["p1"]
    assert at_the_request.sent_one(ms.CreateRequest).attempt == ATTEMPT
    assert not before_the_timeout.sent(ms.CreateRequest)
    assert at_the_timeout.sent_one(ms.CreateRequest).attempt == Attempt(ATTEMPT.n + 1, "p2")


def test_node_that_made_an_offer_begins_its_own_attempt_for_another_name() -> None:
    """Each name has its own attempts, so there is none to join."""
    node = node_that_has_offered("p5")

    effects = node.client_requests("orders")

    assert effects.recipients(ms.CreateRequest) == [None], "it is broadcast"


def test_attempts_rotate_through_the_nodes_that_are_live_and_not_syncing() -> None:
    """A coordinator that has timed out may be down, so each attempt names the next one. Naming a
    node that cannot coordinate would waste a timeout."""
    node = requester_with_two_clients()
    node.receive_heartbeat("p2", syncing=True)
    node.peer_goes_down("p3")

    effects = node.advance(2 * limits.COORDINATOR_TIMEOUT)
    # p5 coordinates the third attempt itself, and moves on only after that round has ended.
    node.receive(response("superseded", attempt=Attempt(3, "p5"), higher=4), sender="p1")
    effects += node.advance(limits.COORDINATOR_TIMEOUT)

    attempts = [request.attempt for request in effects.sent(ms.CreateRequest)]
    assert [attempt.coordinator for attempt in attempts] == ["p4", "p5", "p1"]


def test_P10_next_attempt_exceeds_every_attempt_that_superseded_this_one() -> None:
    """A node that has promised attempt 7 rejects anything lower, whichever notice came last."""
    node = requester_with_two_clients()
    node.receive(ms.CreateSuperseded("myapp", "users", higher=7), sender="p1")
    node.receive(ms.CreateSuperseded("myapp", "users", higher=4), sender="p1")

    before_the_timeout = node.advance(limits.COORDINATOR_TIMEOUT - 1)
    at_the_timeout = node.advance(1)

    assert not before_the_timeout.sent(ms.CreateRequest)
    assert at_the_timeout.sent_one(ms.CreateRequest).attempt == Attempt(8, "p2")


@pytest.mark.parametrize(
    ("failed", "releases_offer"),
    [
        pytest.param(Attempt(2, "p2"), True, id="the current attempt"),
        pytest.param(Attempt(5, "p1"), True, id="higher number"),
        pytest.param(Attempt(2, "p1"), False, id="same number, lower coordinator"),
    ],
)
def test_failure_of_an_attempt_whose_number_is_not_lower_rejects_the_clients(
    failed: Attempt, releases_offer: bool
) -> None:
    """Such a failure is current, so the clients get its error at once. The node's offer ends too,
    unless it was made to a higher attempt, which may still choose this node."""
    node = requester_in_attempt_2_of_p2()

    failure = ms.CreateFailed(failed, "myapp", "users", "insufficient-nodes", detail="")
    effects = node.receive(failure, sender=failed.coordinator)

    assert errors_by_client(effects) == {1: "insufficient-nodes", 2: "insufficient-nodes"}
    assert ("offer released" in effects.logged) == releases_offer
    assert (node.time_until("lease") is None) == releases_offer
    assert node.time_until("request") is None


@pytest.mark.parametrize(
    ("failed", "name"),
    [(Attempt(1, "p1"), "users"), (Attempt(2, "p2"), "orders")],
    ids=["earlier attempt", "another name"],
)
def test_failure_of_another_creation_leaves_the_clients_and_the_offer_alone(
    failed: Attempt, name: str
) -> None:
    """The attempt for which the clients wait may still succeed. So the node keeps the slot that it
    has offered for a replica, until the timer ``lease`` ends that offer."""
    node = requester_in_attempt_2_of_p2()

    failure = ms.CreateFailed(failed, "myapp", name, "insufficient-nodes", detail="")
    effects = node.receive(failure, sender=failed.coordinator)

    assert effects.is_empty
    assert node.time_until("request") is not None
    assert node.time_until("lease") is not None


@pytest.mark.parametrize("shortage", ["busy", "max-databases"])
def test_clients_keep_waiting_if_other_nodes_have_no_room_for_a_creation(shortage: str) -> None:
    """A lack of CPU time or of slots usually ends in a moment, and many clients never retry."""
    node = requester_with_two_clients()

    failure = ms.CreateFailed(Attempt(1, "p1"), "myapp", "users", shortage, detail="")
    effects = node.receive(failure, sender="p1")

    assert not errors_by_client(effects)
    assert node.state.room_waits.keys() == {1, 2}


# --- responding to another node's lookup ----------------------------------------------------------


@pytest.mark.parametrize(
    ("promise", "sure"),
    [
        pytest.param(NamePromise(NAME, ATTEMPT), True, id="only a promise"),
        pytest.param(NamePromise(NAME, ATTEMPT, creation(ATTEMPT), ATTEMPT), False, id="creation"),
    ],
)
def test_lookup_miss_is_sure_only_if_the_node_stores_no_creation_of_the_name(
    promise: NamePromise, sure: bool
) -> None:
    """A stored creation may have become final elsewhere, whereas a promise creates nothing."""
    node = ready_node("p5", promise)

    effects = node.receive(ms.LookupRequest("token", NAME), sender="p1")

    assert effects.sent_one(ms.LookupMiss).sure == sure


def test_lookup_miss_is_sure_if_the_stored_creation_was_dropped() -> None:
    """A dropped database never comes back, so its creation leaves no doubt about the name."""
    stored = creation(ATTEMPT)
    node = ready_node("p5", NamePromise(NAME, ATTEMPT, stored, ATTEMPT))
    node.receive(ms.Dropped(stored.incarnation), sender="p3")

    effects = node.receive(ms.LookupRequest("token", NAME), sender="p1")

    assert effects.sent_one(ms.LookupMiss).sure


def test_syncing_node_does_not_report_a_name_as_unknown() -> None:
    """It cannot tell a name that does not exist from one that it has not heard of."""
    node = syncing_node("p5")

    effects = node.receive(ms.LookupRequest("token", NAME), sender="p1")

    assert effects.is_empty


def test_node_responds_to_a_lookup_with_the_record_if_it_has_one() -> None:
    """The sender has missed the creation, and needs the record to serve its client."""
    node = ready_node("p5", EXISTING)

    effects = node.receive(ms.LookupRequest("token", NAME), sender="p1")

    assert effects.messages == [("p1", ms.RecordUpdate(EXISTING))]


def test_node_responds_to_a_lookup_with_both_records_if_the_name_has_two_databases() -> None:
    """That can happen after a cluster was split. With both records, the sender picks the same
    winner as every other node."""
    node = ready_node("p5", EXISTING)
    node.receive(ms.RecordUpdate(initial_record(creation(ATTEMPT))), sender="p3")

    effects = node.receive(ms.LookupRequest("token", NAME), sender="p1")

    assert effects.recipients(ms.RecordUpdate) == ["p1", "p1"]


# --- looking up a name ----------------------------------------------------------------------------


def test_R23_lookup_ends_once_a_majority_is_sure_that_the_name_is_unknown() -> None:
    """A majority stores each creation, so one of these three would know of it. The client is
    answered only once, and no request is repeated afterwards."""
    node = ready_node("p5")
    token = node.client_requests(creates=False).sent_one(ms.LookupRequest).token

    after_p1 = node.receive(ms.LookupMiss(token, sure=True), sender="p1")
    after_p2 = node.receive(ms.LookupMiss(token, sure=True), sender="p2")
    afterwards = node.receive(ms.LookupMiss(token, sure=True), sender="p3")
    afterwards += node.advance(limits.INQUIRY_AGAIN)

    assert not errors_by_client(after_p1)
    assert errors_by_client(after_p2) == {1: "no-such-database"}
    assert afterwards.is_empty


def test_R23_lookup_ends_once_all_nodes_have_responded_even_if_they_are_not_sure() -> None:
    """They are not sure because they have stored a creation of the name. But no node has its
    record, so that database has never served, and may be reported as unknown."""
    node = ready_node("p5")
    token = node.client_requests(creates=False).sent_one(ms.LookupRequest).token
    for peer in ("p1", "p2", "p3"):
        node.receive(ms.LookupMiss(token, sure=False), sender=peer)

    effects = node.receive(ms.LookupMiss(token, sure=False), sender="p4")

    assert errors_by_client(effects) == {1: "no-such-database"}


def test_R23_lookup_does_not_count_a_node_that_was_retired_after_its_response() -> None:
    """The majority is counted over the four nodes that are left, so p5 needs two of the others."""
    node = ready_node("p5")
    token = node.client_requests(creates=False).sent_one(ms.LookupRequest).token
    node.receive(ms.LookupMiss(token, sure=True), sender="p1")
    node.receive_heartbeat("p2", retired=("p1",))

    after_p2 = node.receive(ms.LookupMiss(token, sure=True), sender="p2")
    after_p3 = node.receive(ms.LookupMiss(token, sure=True), sender="p3")

    assert not errors_by_client(after_p2)
    assert errors_by_client(after_p3) == {1: "no-such-database"}


def test_R23_lookup_is_repeated_to_all_nodes_that_are_not_sure_yet() -> None:
    """Those that have stored a creation may get its record, and the node that is down may know the
    database. So the responses of all live nodes do not end the lookup."""
    node = ready_node("p5")
    node.peer_goes_down("p4")
    token = node.client_requests(creates=False).sent_one(ms.LookupRequest).token
    node.receive(ms.LookupMiss(token, sure=True), sender="p1")
    node.receive(ms.LookupMiss(token, sure=False), sender="p2")
    node.receive(ms.LookupMiss(token, sure=False), sender="p3")

    effects = node.advance(limits.INQUIRY_AGAIN)

    assert effects.recipients(ms.LookupRequest) == ["p2", "p3", "p4"]


def test_lookup_token_is_unique_per_process_and_request() -> None:
    """A late response to an earlier lookup must not match, and request ids begin anew after a
    restart."""
    node = ready_node("p5")

    first = node.step(ip.DatabaseRequest, request=1, app="myapp", name="users", creates=False)
    second = node.step(ip.DatabaseRequest, request=2, app="myapp", name="users", creates=False)
    node.boot_and_sync()
    third = node.step(ip.DatabaseRequest, request=1, app="myapp", name="users", creates=False)

    tokens = {effects.sent_one(ms.LookupRequest).token for effects in (first, second, third)}
    assert len(tokens) == 3


def test_R23_lookup_begins_while_a_bare_majority_is_live() -> None:
    """Three of five nodes can still confirm that the name is unknown."""
    node = ready_node("p5")
    node.peer_goes_down("p1")
    node.peer_goes_down("p2")

    effects = node.client_requests(creates=False)

    assert effects.sent(ms.LookupRequest)
    assert not errors_by_client(effects)


def test_R23_lookup_fails_at_once_without_a_live_majority() -> None:
    """The nodes that are down may have the database, so the error must not be
    ``no-such-database``."""
    node = ready_node("p5")
    for peer in ("p1", "p2", "p3"):
        node.peer_goes_down(peer)

    effects = node.client_requests(creates=False)

    assert errors_by_client(effects) == {1: "members-unheard"}
    assert node.advance(limits.INQUIRY_AGAIN).is_empty


def test_R23_lookup_on_a_syncing_node_only_waits_until_the_request_deadline() -> None:
    """The node has just booted, and has heard from no peer. It may not know yet how many nodes
    exist, so it neither counts a majority nor gives up early."""
    node = ScriptedNode("p5")
    node.boot()

    at_the_request = node.client_requests(creates=False)
    assert node.time_until("inquiry") == limits.INQUIRY_AGAIN
    before_the_deadline = node.advance(limits.REQUEST_DEADLINE - 1)
    at_the_deadline = node.advance(1)

    assert at_the_request.is_empty
    assert not errors_by_client(before_the_deadline)
    assert errors_by_client(at_the_deadline) == {1: "members-unheard"}


def test_lookup_limit_applies_per_application() -> None:
    """Each lookup sends messages to all nodes, so their number is bounded. One application must not
    use up the lookups of the others."""
    node = ready_node("p5")
    for _ in range(limits.INQUIRIES):
        assert not errors_by_client(node.client_requests(creates=False))

    same_application = node.client_requests(creates=False)
    other_application = node.client_requests(app="another", creates=False)

    assert same_application.action(fx.Answer).problem == "busy"
    assert not same_application.sent(ms.LookupRequest)
    assert other_application.sent(ms.LookupRequest)
    assert not errors_by_client(other_application)


def test_record_ends_all_lookups_of_its_name_and_no_others() -> None:
    """The database exists, so its clients are routed to its members. The record says nothing about
    another name."""
    node = ready_node("p5")
    node.client_requests("users", creates=False)
    node.client_requests("users", creates=False)
    node.client_requests("orders", creates=False)

    effects = node.receive(ms.RecordUpdate(EXISTING), sender="p3")

    assert [route.request for route in effects.actions(fx.Route)] == [1, 2]
    assert not errors_by_client(effects)
