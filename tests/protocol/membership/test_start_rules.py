"""What a member does when its start is slow or rejected, when its node is unhealthy (P78), and when
it has to start on an incomplete copy. The node under test is p2."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.hibernate.states import INDEX, member_that_is_copying, member_that_lost_its_data
from tests.protocol.membership.states import active_record, other_database
from tests.protocol.samples import DATABASE, member_rows, record
from tests.protocol.states import hibernating_member, ready_node, serving_member, waking_member


def restarted_member(*others: Any, **settings: Any) -> ScriptedNode:
    """Return a member of an active database after a restart of its node. Its rqlited starts."""
    stored = [row for each in (active_record(), *others) for row in member_rows(each)]
    return ready_node("p2", *stored, hibernation_timeout=0, **settings)


# --- slow and rejected starts ---------------------------------------------------------------------


def test_only_the_progress_of_the_current_start_is_announced() -> None:
    node = waking_member("p2")
    earlier = node.replica.process.run - 1

    assert not node.rqlited_reports(ip.StartProgressed, run=earlier).sent(ms.WakeProgress)
    assert node.rqlited_reports(ip.StartProgressed).sent(ms.WakeProgress)
    assert not serving_member("p2").rqlited_reports(ip.StartProgressed).sent(ms.WakeProgress)


@pytest.mark.parametrize(
    ("state", "exits", "deadline"),
    [
        (waking_member, False, limits.WAKE_DEADLINE),
        (member_that_is_copying, False, limits.COPY_WINDOW),
        (member_that_is_copying, True, limits.WAKE_DEADLINE),
    ],
)
def test_progress_renews_the_deadline_which_is_long_only_for_a_running_copy(
    state: Any, exits: bool, deadline: int
) -> None:
    node = state("p2")
    node.advance(SECOND)
    if exits:
        node.rqlited_exits("crashed")

    effects = node.receive(ms.WakeProgress(DATABASE), sender="p1")

    assert node.time_until("wake") == deadline
    assert effects.action(fx.ExtendWake)


def test_progress_of_a_node_that_is_no_member_is_ignored() -> None:
    assert waking_member("p2").receive(ms.WakeProgress(DATABASE), sender="p4").is_empty


def test_progress_extends_no_wake_if_none_is_under_way() -> None:
    node = serving_member("p2")

    assert node.receive(ms.WakeProgress(DATABASE), sender="p1").is_empty
    assert node.time_until("wake") is None


def lag_for(node: ScriptedNode, duration: int) -> Output:
    """Let time pass, during which the node handles each of its timers late."""
    effects = Output()
    end = node.now + duration
    while node.now < end:
        node.now = max(node.now, node.engine.deadline or 0) + limits.LAG_COUNTED
        effects += node.step(ip.Tick)
    return effects


def test_lagging_node_gives_a_start_more_time_counted_from_its_last_progress() -> None:
    node = waking_member("p2", health_interval=SECOND, wake_deadline=4 * SECOND)
    for peer in node.peers:
        node.receive_heartbeat(peer, interval=3600 * SECOND)

    effects = lag_for(node, 6 * SECOND)
    assert effects.actions(fx.ExtendWake)
    for _ in range(3):
        node.receive(ms.WakeProgress(DATABASE), sender="p1")
        effects += lag_for(node, 5 * SECOND)

    assert "wake failed" not in effects.logged
    assert "wake failed" in lag_for(node, 20 * SECOND).logged


def test_overdue_start_of_an_active_database_keeps_its_place_in_the_queue() -> None:
    """The other members cannot hibernate the database until it has run here."""
    queued = other_database(2, phase="active")
    node = restarted_member(queued, max_databases=1)
    node.rqlited_becomes_ready()

    effects = node.advance(limits.WAKE_DEADLINE)

    assert "wake failed" not in effects.logged
    assert node.state.queued_starts == {queued.incarnation}
    assert node.time_until("wake") == limits.WAKE_DEADLINE


@pytest.mark.parametrize("state", [restarted_member, lambda: hibernating_member("p2")])
def test_rejections_are_ignored_unless_a_hibernating_database_is_waking(state: Any) -> None:
    node = state()

    for peer in ("p1", "p3"):
        assert node.receive(ms.WakeRejected(DATABASE), sender=peer).is_empty


# --- an unhealthy node ----------------------------------------------------------------------------


@pytest.mark.parametrize("is_needed", [False, True])
def test_P78_client_waits_for_an_unhealthy_member_only_if_the_quorum_needs_it(
    is_needed: bool,
) -> None:
    node = hibernating_member("p2")
    node.step(ip.RqlitedChecked, "not found")
    if is_needed:
        node.peer_goes_down("p3")

    node.client_requests()

    assert bool(node.replica.waiters) == is_needed


@pytest.mark.parametrize("event", ["recovery", "member down", "nothing"])
def test_P78_unhealthy_member_stands_back_until_it_recovers_or_is_needed(event: str) -> None:
    node = waking_member("p2")
    node.step(ip.RqlitedChecked, "not found")
    node.rqlited_exits("binary_missing")

    if event == "recovery":
        node.step(ip.RqlitedChecked, "")
    if event == "member down":
        node.peer_goes_down("p3")
    node.advance(node.config.health_interval)

    assert bool(node.replica.membership.lost) == (event == "nothing")


def test_P78_unhealthy_member_keeps_serving() -> None:
    node = serving_member("p2")
    node.step(ip.RqlitedChecked, "not found")

    node.client_requests()

    assert not node.replica.membership.lost


def test_P78_unhealthy_member_without_data_still_needs_a_copy_after_its_recovery() -> None:
    node = member_that_lost_its_data("p2")
    node.step(ip.RqlitedChecked, "not found")
    node.client_requests()

    node.step(ip.RqlitedChecked, "")

    assert node.advance(limits.REBUILD_REPEAT_MAX).sent(ms.JoinRequest)


def test_P78_member_whose_start_has_failed_stands_back_until_a_start_succeeds() -> None:
    node = restarted_member()
    node.rqlited_exits("disk")

    node.advance(node.config.health_interval)

    assert node.replica.membership.lost == "unhealthy"


def test_P78_crashes_on_an_unhealthy_node_do_not_count_as_damage() -> None:
    node = restarted_member()
    node.step(ip.RqlitedChecked, "not found")

    effects = Output()
    for failures in range(limits.DAMAGED):
        effects += node.rqlited_exits("crashed")
        node.advance(2 * limits.RESTART_BACKOFF << failures)

    assert "replica unusable" not in effects.logged


@pytest.mark.parametrize("has_begun", [False, True])
def test_P37_short_disk_pauses_no_copy_that_is_not_running(has_begun: bool) -> None:
    node = (member_that_is_copying if has_begun else member_that_lost_its_data)("p2")
    if has_begun:
        node.rqlited_exits("crashed")

    effects = node.step(ip.DiskChanged, short=True) + node.advance(0)

    assert "copy paused" not in effects.logged


def close_ports(node: ScriptedNode, port: Any) -> Output:
    effects = Output()
    for peer in node.peers:
        effects += node.step(ip.PortsChecked, peer, "first", (port,))
    return effects + node.advance(0)


def test_P78_replica_is_restarted_once_when_the_raft_port_closes() -> None:
    """It would fall ever further behind. After the restart, a strong read has succeeded."""
    node = serving_member("p2", hibernation_timeout=0)
    node.advance(1)

    effects = close_ports(node, "raft")
    assert not effects.action(fx.Gate).open
    assert effects.action(fx.Terminate)

    node.rqlited_exits("stopped")
    node.rqlited_becomes_ready()
    assert not node.advance(node.config.health_interval).actions(fx.Terminate)


@pytest.mark.parametrize("case", ["gateway port", "member down", "starting"])
def test_P78_replica_is_not_restarted_if_that_cannot_help_or_the_quorum_needs_it(case: str) -> None:
    node = (waking_member if case == "starting" else serving_member)("p2")
    node.advance(1)
    if case == "member down":
        node.peer_goes_down("p3")

    effects = close_ports(node, "gateway" if case == "gateway port" else "raft")

    assert not effects.actions(fx.Terminate)


def offered_room(node: ScriptedNode, incarnation: str, size: int = 60) -> int:
    effects = node.receive(ms.ReplacementNeeded(incarnation, size), sender="p1")
    return effects.sent_one(ms.ReplacementOffer).room


def test_R44_offer_reserves_its_disk_space_until_it_expires() -> None:
    other = other_database(2)
    node = ready_node("p4", record(), other)
    node.step(ip.DiskChanged, short=False, spare=100)
    assert offered_room(node, DATABASE)

    node.advance(limits.OFFERED_SPACE - 1)
    assert not offered_room(node, other.incarnation)
    node.advance(1)
    assert offered_room(node, other.incarnation, size=100)


def test_P78_node_on_probation_offers_no_room() -> None:
    node = ready_node("p4", record())

    node.step(ip.RqlitedChecked, "not found")
    node.step(ip.RqlitedChecked, "")

    assert not offered_room(node, DATABASE)


# --- starting alone -------------------------------------------------------------------------------


def member_that_started_alone() -> ScriptedNode:
    """Return a voter with an incomplete copy, which has started without an order since p3 is down."""
    node = member_that_is_copying("p2")
    node.rqlited_exits("crashed")
    effects = node.peer_goes_down("p3") + node.advance(SECOND)
    assert "copy resumed" in effects.logged
    return node


def test_P54_voter_starts_alone_after_five_unanswered_join_requests() -> None:
    node = member_that_is_copying("p2")
    effects = node.rqlited_exits("crashed")

    for _ in range(40):
        effects += node.advance(SECOND)
        if "copy resumed" in effects.logged:
            break

    assert effects.action(fx.Start).mode == "restart"
    assert effects.recipients(ms.JoinRequest).count("p1") == limits.REBUILD_UNANSWERED


def test_P54_member_that_started_alone_keeps_requesting_to_join_while_it_starts() -> None:
    """It may never have become a voter."""
    node = member_that_started_alone()

    for _ in range(2):
        node.receive(ms.WakeProgress(DATABASE), sender="p1")
        effects = node.advance(limits.REBUILD_REPEAT_MAX)
        assert effects.recipients(ms.JoinRequest) == ["p1", "p3"]
        assert not effects.actions(fx.Start)


def test_P54_member_that_started_alone_requests_no_join_between_an_exit_and_its_next_try() -> None:
    node = member_that_started_alone()

    node.rqlited_exits("crashed")

    assert node.time_until("rebuild") is None


@pytest.mark.parametrize("is_alone", [True, False])
def test_P54_join_order_ends_only_a_start_without_an_order(is_alone: bool) -> None:
    node = member_that_started_alone() if is_alone else member_that_is_copying("p2")

    effects = node.receive(ms.JoinOrder(node.record, "token", INDEX), sender="p1")

    assert bool(effects.actions(fx.Terminate)) == is_alone


def test_P54_member_that_started_alone_does_not_serve_an_incomplete_copy() -> None:
    node = member_that_started_alone()

    assert "copy complete" not in node.rqlited_becomes_ready(applied=INDEX - 1).logged
    node.advance(limits.REPROBE)
    assert "copy complete" in node.probe_returns(applied=INDEX).logged
