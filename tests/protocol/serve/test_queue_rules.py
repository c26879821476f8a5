"""Which requests are queued for want of CPU time or of a slot, and when they leave the queue.

The node under test is usually p4, which has no replica, and may begin one wake or creation at a
time for each application. The databases ``users``, ``orders`` and ``notes`` hibernate.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.limits import ROOM_POLL, START_SHARE
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Record, quarantined
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, member_rows, record, record_from_p1
from tests.protocol.states import ready_node

USERS = record()
ORDERS = record(incarnation="s2-2-00", name="orders")
NOTES = record(incarnation="s2-3-00", name="notes")


def woken(asleep: Record) -> ms.RecordUpdate:
    version = record_from_p1(epoch=EPOCH + 2).version
    return ms.RecordUpdate(evolve(asleep, phase="active", version=version))


def intents(effects: Output) -> list[str]:
    return [intent.incarnation for intent in effects.sent(ms.WakeIntent)]


def non_member_that_wakes_orders(*stored: Any) -> ScriptedNode:
    node = ready_node("p4", USERS, ORDERS, NOTES, *stored, starts=1)
    assert intents(node.client_requests("orders")) == [ORDERS.incarnation]
    return node


# --- wakes on other nodes -------------------------------------------------------------------------


def test_remote_wakes_take_turns_and_the_next_begins_as_soon_as_one_has_ended() -> None:
    """The members start whatever this node requests, so the limit has to be applied here."""
    node = non_member_that_wakes_orders()

    queued = node.client_requests("users") + node.client_requests("notes") + node.advance(1)
    resumed = node.receive(woken(ORDERS), sender="p1") + node.advance(0)

    assert [notice.shortage for notice in queued.actions(fx.ExtendWake)] == ["busy", "busy"]
    assert intents(queued) == []
    assert intents(resumed) == [DATABASE]


@pytest.mark.parametrize(("waited", "expected"), [(START_SHARE - 1, []), (START_SHARE, [DATABASE])])
def test_remote_wake_delays_the_next_one_only_for_its_time_share(
    waited: int, expected: list[str]
) -> None:
    """One that lasts longer probably waits for a member."""
    node = non_member_that_wakes_orders()
    node.advance(waited)

    assert intents(node.client_requests("users")) == expected


def test_next_remote_wake_begins_as_soon_as_one_has_failed() -> None:
    node = non_member_that_wakes_orders()
    node.client_requests("users")
    node.advance(1)

    for peer in ("p1", "p2"):
        node.receive(ms.WakeRejected(ORDERS.incarnation), sender=peer)

    assert intents(node.advance(0)) == [DATABASE]


def test_further_request_does_not_make_the_queue_poll_earlier() -> None:
    """A poll walks the whole queue, so a flood of requests would take quadratic time."""
    node = non_member_that_wakes_orders()
    node.client_requests("users")
    node.advance(1)

    node.client_requests("notes")

    assert node.time_until("slot") == ROOM_POLL - 1


def test_full_node_evicts_nothing_for_a_queued_wake_on_other_nodes() -> None:
    others = record(members=("p1", "p3", "p4")).members
    remote = [evolve(database, members=others) for database in (ORDERS, NOTES)]
    node = ready_node("p2", *member_rows(USERS), *remote, starts=1, max_databases=1)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")
    node.rqlited_becomes_ready()
    node.advance(limits.LEAST_AWAKE)
    node.client_requests("orders")

    assert node.client_requests("notes").actions(fx.ExtendWake)
    assert not node.advance(ROOM_POLL).sent(ms.SleepRequest)


def test_queued_request_is_rejected_at_its_deadline() -> None:
    node = ready_node("p4", USERS, ORDERS, starts=1, room_deadline=2 * ROOM_POLL)
    node.client_requests("orders")
    node.client_requests("users")

    assert not node.advance(2 * ROOM_POLL - 1).actions(fx.Answer)
    assert node.advance(1).action(fx.Answer).problem == "busy"


def test_second_client_of_a_remote_wake_is_not_queued() -> None:
    """It causes no further start."""
    node = non_member_that_wakes_orders()

    assert node.client_requests("orders").is_empty

    effects = node.receive(woken(ORDERS), sender="p1")
    assert [route.request for route in effects.actions(fx.Route)] == [1, 2]


def test_client_that_waits_for_unreachable_members_delays_no_wake() -> None:
    """Its database is awake, so nothing starts for it."""
    node = ready_node("p4", USERS, woken(ORDERS).record, starts=1)
    for peer in MEMBERS:
        node.peer_goes_down(peer)
    node.client_requests("orders")

    assert intents(node.client_requests("users")) == [DATABASE]


def test_client_that_waits_for_unreachable_members_is_not_queued_behind_a_wake() -> None:
    node = ready_node("p4", USERS, woken(ORDERS).record, starts=1)
    for peer in MEMBERS:
        node.peer_goes_down(peer)
    node.client_requests("users")

    assert node.client_requests("orders").is_empty


def test_P61_creation_that_waits_for_the_sync_delays_no_wake() -> None:
    node = ScriptedNode("p4", USERS, starts=1)
    node.boot()
    node.client_requests("new")

    assert intents(node.client_requests("users")) == [DATABASE]


def test_wake_whose_replica_serves_no_longer_counts_against_the_limit() -> None:
    stored = [row for database in (USERS, ORDERS) for row in member_rows(database)]
    node = ready_node("p2", *stored, starts=1)
    node.client_requests("users")
    node.client_requests("orders")
    node.advance(1)

    effects = node.rqlited_becomes_ready() + node.advance(0)

    assert intents(effects) == [ORDERS.incarnation]


def test_admitted_request_does_not_make_later_ones_queue_behind_it() -> None:
    """It keeps its entry until it is answered, but it has had its turn."""
    stored = [row for database in (USERS, ORDERS, NOTES) for row in member_rows(database)]
    node = ready_node("p2", *stored, starts=1)
    node.client_requests("users")
    node.client_requests("orders")
    node.rqlited_becomes_ready()
    node.advance(START_SHARE)

    assert intents(node.client_requests("notes")) == [NOTES.incarnation]


def test_request_whose_creation_found_no_room_keeps_its_place_in_a_full_queue() -> None:
    """Only new requests are rejected, because this one has waited longest."""
    node = non_member_that_wakes_orders()
    node.client_requests("new")
    effects = node.receive(woken(ORDERS), sender="p1") + node.advance(0)
    attempt = effects.sent_one(ms.CreateRequest).attempt
    for _ in range(limits.ROOM_WAITING):
        assert not node.client_requests("users").actions(fx.Answer)
    assert node.client_requests("users").action(fx.Answer).problem == "busy"

    failed = ms.CreateFailed(attempt, "myapp", "new", "max-databases", "all are full")

    assert not node.receive(failed, sender="p1").actions(fx.Answer)


def test_creation_is_tried_again_exactly_when_its_pause_has_ended() -> None:
    """All three nodes have to be members, and only an attempt shows whether they have room."""
    node = ready_node("p3", cluster=MEMBERS)
    attempt = node.client_requests("new").sent_one(ms.CreateRequest).attempt
    failed = ms.CreateFailed(attempt, "myapp", "new", "max-databases", "p1 is full")
    node.receive(failed, sender="p1")
    pause = node.state.room_waits[1].not_before - node.now

    assert not node.advance(pause - 1).sent(ms.CreateRequest)
    assert node.advance(ROOM_POLL).sent(ms.CreateRequest)


# --- requests that no longer need what they wait for ----------------------------------------------


def test_queued_client_is_routed_when_another_node_has_woken_its_database() -> None:
    node = non_member_that_wakes_orders()
    node.client_requests("users")

    effects = node.receive(woken(USERS), sender="p1") + node.advance(ROOM_POLL)

    assert effects.action(fx.Route).request == 2
    assert not node.state.room_waits


def test_queued_client_is_rejected_when_its_database_is_quarantined() -> None:
    node = non_member_that_wakes_orders()
    node.client_requests("users")

    effects = node.receive(ms.RecordUpdate(quarantined(USERS)), sender="p1")
    effects += node.advance(ROOM_POLL)

    assert effects.action(fx.Answer).problem == "instance-failed"


def test_queued_writers_of_one_name_all_join_the_creation_that_the_first_requests() -> None:
    node = non_member_that_wakes_orders()
    node.client_requests("new")
    node.client_requests("new")
    assert (node.receive(woken(ORDERS), sender="p1") + node.advance(0)).sent(ms.CreateRequest)

    created = record(phase="active", incarnation="s2-4-00", name="new")
    effects = node.receive(ms.RecordUpdate(created), sender="p1")

    assert [route.request for route in effects.actions(fx.Route)] == [2, 3]


def test_queued_client_of_a_member_without_data_needs_no_slot_here() -> None:
    """Only the other members start."""
    stored = (*member_rows(USERS), rows.Joining(DATABASE, join=4), ORDERS)
    node = ready_node("p2", *stored, starts=1, max_databases=1)
    node.client_requests("orders")
    node.client_requests("users")
    assert node.receive(ms.CreateRequest(USERS.creation.attempt, "other", "new", 3), sender="p1")
    assert node.state.load() == 1

    effects = node.receive(woken(ORDERS), sender="p1") + node.advance(0)

    assert intents(effects) == [DATABASE]
