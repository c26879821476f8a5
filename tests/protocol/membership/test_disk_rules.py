"""What a member does about a damaged replica, and about disks without room."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from tests.protocol.hibernate.states import member_that_is_copying
from tests.protocol.membership.states import active_record
from tests.protocol.samples import DATABASE, MEMBERS, record
from tests.protocol.states import hibernating_member, ready_node, serving_member, waking_member


@pytest.mark.parametrize(("count", "requests_copy"), [(2, False), (3, True)])
def test_damaged_replica_is_given_up_only_if_the_others_are_a_majority(
    count: int, requests_copy: bool
) -> None:
    """One of two members could not admit the other again, so the database would be lost."""
    node = serving_member("p2", active_record(wanted=count, members=MEMBERS[:count]))

    effects = node.rqlited_exits("data_damaged") + node.advance(0)

    assert bool(effects.sent(ms.JoinRequest)) == requests_copy


def test_member_without_a_replica_makes_none_for_a_fenced_generation() -> None:
    """No rqlited may run in that generation any more (H5)."""
    node = ready_node("p2")

    node.receive(ms.RecordUpdate(record(phase="active", fenced=True)), sender="p1")

    assert DATABASE not in node.state.replicas


def test_member_without_room_for_its_start_notifies_the_others() -> None:
    assert waking_member("p2").rqlited_exits("no_room").sent(ms.WakeRejected)


@pytest.mark.parametrize("name", ["p3", "p4"], ids=["member", "other node"])
def test_wake_fails_with_its_cause_once_a_majority_has_no_room(name: str) -> None:
    """The client would otherwise wait for a timeout, which does not tell the operator what to do."""
    node = hibernating_member(name) if name in MEMBERS else ready_node(name, record())
    node.client_requests()

    assert not node.receive(ms.WakeRejected(DATABASE), sender="p1").actions(fx.Answer)
    effects = node.receive(ms.WakeRejected(DATABASE), sender="p2")

    assert effects.action(fx.Answer).problem == "storage-low"


@pytest.mark.parametrize("is_needed", [False, True])
def test_copy_is_paused_on_a_short_disk_unless_the_quorum_needs_it(is_needed: bool) -> None:
    """It would fill the disk, and then all replicas of the node would have to stop (P37)."""
    node = member_that_is_copying("p2")
    if is_needed:
        node.peer_goes_down("p3")

    effects = node.step(ip.DiskChanged, short=True) + node.advance(0)

    assert ("copy paused" in effects.logged) != is_needed
    assert (node.replica.process.state == "starting") == is_needed
