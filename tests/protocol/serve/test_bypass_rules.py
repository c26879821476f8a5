"""When a member sends its clients to the other members, although it has a replica.

The node under test is p2. A *passive* request must neither wake its database nor keep it awake. A
*forwarded* request comes from another node's gateway, and is never forwarded again.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import QUORUM_POLL
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import initial_record, quarantined
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.hibernate.states import member_that_lost_its_data, snapshotting_member
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    MEMBERS,
    member,
    member_rows,
    record,
    record_from_p1,
    store_id,
)
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    idle_member,
    ready_node,
    serving_member,
    waking_member,
)

ACTIVE = ms.RecordUpdate(record_from_p1(phase="active", epoch=EPOCH + 2))


def routed(effects: Output) -> list[int]:
    return [route.request for route in effects.actions(fx.Route)]


def p1_reports(node: ScriptedNode, state: str = "active") -> Output:
    return node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 2, state), sender="p1")


def member_that_starts_late(**settings: int) -> ScriptedNode:
    """Return a member that has just learned that the others have woken the database."""
    node = hibernating_member("p2", **settings)
    node.receive(ACTIVE, sender="p1")
    return node


def hibernating_member_without_data() -> ScriptedNode:
    return ready_node("p2", *member_rows(record()), rows.Joining(DATABASE, join=4))


def member_that_follows_a_sleep() -> ScriptedNode:
    node = serving_member("p2")
    node.receive(ms.RecordUpdate(record_from_p1(epoch=SLEEP_EPOCH)), sender="p1")
    return node


# --- slow and queued starts -----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("waited", "state", "expected"),
    [
        pytest.param(QUORUM_POLL - 1, "active", [], id="the start is not slow yet"),
        pytest.param(QUORUM_POLL, "waking", [], id="the other member starts too"),
        pytest.param(QUORUM_POLL, "active", [1], id="the other member serves"),
    ],
)
def test_client_of_a_slow_start_is_routed_once_another_member_serves(
    waited: int, state: str, expected: list[int]
) -> None:
    node = member_that_starts_late()
    node.client_requests()
    node.advance(waited)

    assert routed(p1_reports(node, state)) == expected


def test_client_of_a_slow_start_keeps_waiting_until_the_record_says_that_others_serve() -> None:
    """It could not be routed yet, and would miss the end of the local start."""
    node = waking_member("p2")
    node.client_requests()
    node.advance(QUORUM_POLL)

    p1_reports(node)

    assert node.rqlited_becomes_ready().action(fx.Answer) == fx.Answer(1)


def test_new_clients_bypass_a_slow_start_only_while_another_member_is_known_to_serve() -> None:
    """The others may have lost their quorum since, and then only the local start helps."""
    node = member_that_starts_late()
    node.advance(QUORUM_POLL)
    p1_reports(node)

    node.advance(2 * QUORUM_POLL - 1)
    assert routed(node.client_requests()) == [1]

    node.advance(1)
    assert routed(node.client_requests()) == []


def test_member_serves_its_clients_itself_as_soon_as_its_slow_start_has_ended() -> None:
    node = member_that_starts_late()
    node.advance(QUORUM_POLL)
    p1_reports(node)
    node.rqlited_becomes_ready()

    assert node.client_requests().action(fx.Answer) == fx.Answer(1)


def test_forwarded_client_of_a_queued_start_is_sent_back_only_if_another_member_serves() -> None:
    """Until that is known, the start may be queued on all members, and each would reject it."""
    node = member_that_starts_late(max_databases=0)

    assert not node.client_requests(forwarded=True).actions(fx.Answer)
    assert routed(node.client_requests()) == [2]

    rejected = p1_reports(node).action(fx.Answer)
    assert (rejected.request, rejected.problem) == (1, "not-a-member")
    assert "still starting on this node" in rejected.detail

    node.advance(3 * QUORUM_POLL)
    assert node.client_requests(forwarded=True).action(fx.Answer).problem == "not-a-member"


def test_bypass_of_a_queued_start_lasts_until_the_start_can_have_polled_the_others() -> None:
    """A queued start requests no status, so nothing would renew the bypass before its spawn."""
    other = record(incarnation="s2-2-00", name="other")
    node = ready_node("p2", *member_rows(record()), *member_rows(other), max_databases=1)
    node.receive(ms.WakeIntent(other.incarnation, EPOCH), sender="p1")
    node.rqlited_becomes_ready(other.incarnation)
    node.receive(ACTIVE, sender="p1")
    p1_reports(node)
    node.advance(QUORUM_POLL)
    node.receive(ms.Dropped(other.incarnation), sender="p1")
    assert node.rqlited_exits("stopped", other.incarnation).actions(fx.Start)

    node.advance(2 * QUORUM_POLL - 1)
    assert routed(node.client_requests()) == [1]

    node.advance(1)
    assert routed(node.client_requests()) == []


def test_client_of_a_queued_first_start_is_not_routed() -> None:
    """The record of a new database is active before any member serves it."""
    node = ready_node("p2", max_databases=0)
    members = tuple(member(peer, store=store_id(peer)) for peer in MEMBERS)
    created = initial_record(evolve(record().creation, members=members))
    node.receive(ms.RecordUpdate(created), sender="p1")
    node.rqlited_exits("bootstrapped")
    assert node.state.queued_starts

    assert routed(node.client_requests()) == []


def test_client_keeps_waiting_for_a_start_that_has_only_crashed() -> None:
    node = member_that_starts_late()
    node.client_requests()

    assert routed(node.rqlited_exits("crashed") + node.receive(ACTIVE, sender="p1")) == []


def test_client_waits_for_the_strong_read_after_a_cancelled_stop() -> None:
    """rqlited is ready, but the other members may be exiting."""
    node = snapshotting_member("p2")
    node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p1")

    assert node.client_requests().is_empty


# --- members that cannot serve --------------------------------------------------------------------


def test_member_without_room_for_its_start_routes_waiting_and_new_clients() -> None:
    node = member_that_starts_late()
    node.client_requests()

    effects = node.rqlited_exits("no_room") + node.receive(ACTIVE, sender="p1")

    assert routed(effects) == [1]
    assert routed(node.client_requests()) == [2]


def test_member_without_room_keeps_its_client_while_no_other_member_serves() -> None:
    """The next attempt may find room."""
    node = waking_member("p2")
    node.client_requests()
    node.rqlited_exits("no_room")
    node.receive(ms.RecordUpdate(record()), sender="p1")
    node.advance(2 * limits.RESTART_BACKOFF)

    assert node.rqlited_becomes_ready().action(fx.Answer) == fx.Answer(1)


@pytest.mark.parametrize(("down", "expected"), [((), [1]), (("p3",), [])])
def test_P37_member_with_a_short_disk_routes_a_write_only_if_the_others_are_a_quorum(
    down: tuple[str, ...], expected: list[int]
) -> None:
    node = serving_member("p2")
    node.step(ip.DiskChanged, short=True)
    for peer in down:
        node.peer_goes_down(peer)

    assert routed(node.client_requests(disk_short=True)) == expected
    assert routed(node.client_requests()) == []


def test_P78_unhealthy_member_leaves_the_wake_for_its_client_to_the_others() -> None:
    node = hibernating_member("p2")
    node.step(ip.RqlitedChecked, error="the binary is missing")
    node.client_requests()

    assert routed(node.receive(ACTIVE, sender="p1")) == [1]


def test_member_without_data_does_not_tell_another_gateway_that_it_is_starting() -> None:
    node = member_that_lost_its_data("p2")

    detail = node.client_requests(forwarded=True).action(fx.Answer).detail

    assert "no longer has a replica" in detail
    assert "served by p1, p3," in detail


def test_replaced_member_does_not_tell_another_gateway_that_it_is_stalled() -> None:
    """Its rqlited is still exiting."""
    node = serving_member("p2")
    stamp = node.record.stamp._replace(epoch=9)
    replaced = record_from_p1(phase="active", epoch=9, members=("p1", "p3", "p4"), stamp=stamp)
    node.receive(ms.RecordUpdate(replaced), sender="p1")

    detail = node.client_requests(forwarded=True).action(fx.Answer).detail

    assert detail == "myapp/users is served by p1, p3, p4, not by this node"


def test_P15_waiting_client_of_a_member_without_data_is_rejected_at_a_quarantine() -> None:
    """The same record names another member, to which the client must not be routed."""
    node = serving_member("p2", record(phase="active", members=("p2",), replicas=1), leader="p2")
    node.rqlited_exits("data_missing")
    node.client_requests()
    stamp = node.record.stamp._replace(epoch=9)
    grown = record_from_p1(epoch=9, members=("p1", "p2"), replicas=1, stamp=stamp)

    effects = node.receive(ms.RecordUpdate(quarantined(grown)), sender="p1")

    assert effects.action(fx.Answer).problem == "instance-failed"


def test_timeout_of_a_remote_wake_says_why_this_member_could_not_serve() -> None:
    without_data = hibernating_member_without_data()
    failing = waking_member("p2")
    failing.rqlited_exits("disk", detail="I/O error")

    for node, cause in ((without_data, "without its data"), (failing, "I/O error")):
        node.client_requests()
        detail = node.advance(node.config.wake_deadline).action(fx.Answer).detail
        assert "p2 (this node, " in detail
        assert cause in detail


# --- passive requests -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "falling_asleep",
    [
        pytest.param(lambda: hibernating_member("p2"), id="hibernating"),
        pytest.param(lambda: draining_member("p2"), id="draining"),
        pytest.param(member_that_follows_a_sleep, id="following"),
        pytest.param(lambda: ready_node("p4", record()), id="no member"),
    ],
)
def test_passive_request_neither_wakes_a_database_nor_cancels_its_sleep(
    falling_asleep: Callable[[], ScriptedNode],
) -> None:
    effects = falling_asleep().client_requests(passive=True)

    assert effects.action(fx.Answer).problem == "busy"
    assert not effects.messages


def test_passive_request_is_served_by_an_idle_replica_and_leaves_it_idle() -> None:
    node = idle_member("p2")

    assert node.client_requests(passive=True).action(fx.Answer) == fx.Answer(1)
    assert node.replica.state == "idle"


def test_passive_request_is_routed_by_a_stopped_member_without_data_if_the_others_run() -> None:
    """The state of a replica without data says nothing about the database."""
    node = ready_node("p2", *member_rows(record(phase="active")), rows.Joining(DATABASE, join=4))

    assert routed(node.client_requests(passive=True)) == [1]
