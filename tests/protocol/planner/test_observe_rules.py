"""What the planner is told about the members and the other nodes, and when (R44, R68, P78, P79).

The node under test is p1, which leads or coordinates, unless a test names another.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.planner import observe
from protocol.planner.steps import next_generation
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.records import Preference
from tests.protocol.driver import ScriptedNode
from tests.protocol.membership.states import (
    HEARTBEAT,
    active_record,
    granted_promise,
    leader,
    look_for_repairs,
    machine_fails,
    member_loses_its_vote,
    member_of_several,
    node_id,
    offer,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, NODES, record
from tests.protocol.states import hibernating_member, serving_member

REPLACE_AFTER = 2 * SECOND
NO_DATA = ms.ReplicaStatus(DATABASE, EPOCH, "absent")
NO_RQLITED = {"unhealthy": ms.Condition("rqlited", "it cannot start rqlited")}
FULL_DISK = {"unhealthy": ms.Condition("disk", "its disk is full")}
NO_GATEWAY = {"unhealthy": ms.Condition("raft-ports", "closed"), "closed_ports": ("gateway",)}


def peers(digits: str) -> tuple[str, ...]:
    return tuple(f"p{digit}" for digit in digits)


def next_members(node: ScriptedNode, absent: str = "", refused: str = "") -> str:
    """Return the digits of the members of the next generation, or "" if none is needed."""
    group = observe.asleep(Turn(node.state, node.now), node.record, peers(absent), peers(refused))
    return "".join(peer[1:] for peer in next_generation(group))


# --- hibernating databases ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("absent", "refused", "unhealthy", "expected"),
    [
        ("3", "", "", "123"),
        ("3", "3", "", "124"),
        ("3", "34", "", ""),
        ("", "3", "", ""),
        ("3", "", "3", ""),
        ("23", "23", "23", ""),
    ],
)
def test_R44_member_is_replaced_only_if_it_has_no_data_and_has_refused_a_copy(
    absent: str, refused: str, unhealthy: str, expected: str
) -> None:
    """An unhealthy member may have its data, unless it has refused a copy."""
    node = hibernating_member("p1", cluster=NODES[:4])
    for peer in peers(unhealthy):
        node.receive_heartbeat(peer, **NO_RQLITED)

    assert next_members(node, absent, refused) == expected


@pytest.mark.parametrize(
    ("members", "wanted", "decommissioning", "lost", "expected"),
    [("1234", 3, "", "", "134"), ("123", 3, "23", "", "136"), ("12345", 5, "", "23", "13456")],
    ids=["surplus", "decommissioning", "lost"],
)
def test_R9_member_that_shares_a_zone_leaves_first(
    members: str, wanted: int, decommissioning: str, lost: str, expected: str
) -> None:
    stored = record(members=peers(members), preference=Preference(replicas=wanted))
    node = hibernating_member("p1", stored, cluster=peers(members + "6"), zone="a")
    node.receive_heartbeat("p2", zone="a")
    for peer in peers(decommissioning):
        node.receive_heartbeat(peer, decommissioning=True)

    assert next_members(node, lost, lost) == expected


def test_R9_own_node_is_spared_only_if_it_leads_a_running_group() -> None:
    """A leader would have to hand over first."""
    members = peers("2341")
    asleep = hibernating_member("p1", record(members=members))
    awake = member_of_several("p1", active_record(members=members))

    effects = look_for_repairs(awake)
    for peer in ("p2", "p3"):
        effects += awake.receive(
            granted_promise(epoch=awake.replica.epochs.promise.epoch), sender=peer
        )

    assert next_members(asleep) == "234"
    assert effects.action(fx.RemoveVoters).node_ids == (node_id("p4"),)


@pytest.mark.parametrize(("best", "other"), ["45", "54"])
def test_R68_successor_may_be_in_the_zone_of_the_member_that_leaves(best: str, other: str) -> None:
    node = hibernating_member("p1", zone="a")
    node.receive_heartbeat("p3", zone="c", decommissioning=True)
    node.receive_heartbeat(f"p{best}", zone="c")
    node.receive_heartbeat(f"p{other}", zone="a")

    assert next_members(node) == f"12{best}"


def test_P78_node_on_probation_gets_no_replica() -> None:
    node = hibernating_member("p1", record(members=MEMBERS[:2]), cluster=MEMBERS)
    assert next_members(node) == "123"

    node.receive_heartbeat("p3", **FULL_DISK)
    node.receive_heartbeat("p3", unhealthy=None)

    assert not next_members(node)


@pytest.mark.parametrize(
    ("members", "wanted", "peer_is", "has_moved"),
    [
        ("12", 2, "live", True),
        ("12", 2, "syncing", False),
        ("12", 2, "down", False),
        ("2", 1, "live", False),
        ("2", 3, "live", True),
    ],
)
def test_P79_new_address_counts_only_for_a_synced_member_to_which_others_connect(
    members: str, wanted: int, peer_is: str, has_moved: bool
) -> None:
    """A second process under a peer's id is syncing until it stops."""
    stored = record(members=peers(members), preference=Preference(replicas=wanted))
    node = hibernating_member("p1")

    node.receive_heartbeat("p2", host="elsewhere", syncing=peer_is == "syncing")
    if peer_is == "down":
        node.peer_goes_down("p2")

    assert bool(observe.moved(Turn(node.state, node.now), stored)) == has_moved


# --- awake databases ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("unhealthy", "heartbeat", "is_stopped"),
    [
        ("23", NO_RQLITED, True),
        ("3", NO_RQLITED, False),
        ("23", FULL_DISK, False),
        ("23", NO_GATEWAY, False),
    ],
)
def test_P78_awake_database_is_reconfigured_only_if_most_members_cannot_run(
    unhealthy: str, heartbeat: Any, is_stopped: bool
) -> None:
    """A reconfiguration stops the database, which may still serve."""
    node = leader(replace_after=REPLACE_AFTER)
    for peer in peers(unhealthy):
        node.receive_heartbeat(peer, **heartbeat)

    assert "repair begun" not in node.advance(REPLACE_AFTER - 1).logged
    effects = node.advance(HEARTBEAT)

    assert ("repair begun" in effects.logged) == is_stopped
    assert "replacing" in effects.logged


def test_P78_database_whose_members_are_only_down_is_not_stranded() -> None:
    node = leader()

    for peer in ("p2", "p3"):
        node.peer_goes_down(peer)

    assert not observe.stranded(Turn(node.state, node.now), node.record)


def test_P78_unhealthy_leader_seeks_no_successor_for_itself() -> None:
    """Its replica is replaced by the next leader."""
    node = leader(replace_after=REPLACE_AFTER)
    node.step(ip.DiskChanged, short=True)
    node.advance(REPLACE_AFTER)

    assert not look_for_repairs(node).sent(ms.ReplacementNeeded)


def test_P50_member_that_returns_during_the_probe_is_not_replaced() -> None:
    node = leader(replace_after=REPLACE_AFTER)
    machine_fails(node, "p3")
    assert node.advance(HEARTBEAT + REPLACE_AFTER).actions(fx.Probe)

    node.receive_heartbeat("p3")

    assert not node.probe_returns().sent(ms.ReplacementNeeded)


def test_R44_search_for_room_is_repeated_when_its_pause_is_over() -> None:
    node = leader(active_record(members=MEMBERS[:2]))
    assert look_for_repairs(node).sent(ms.ReplacementNeeded)
    for peer in ("p3", "p4", "p5"):
        node.receive(offer(peer, room=0), sender=peer)

    node.advance(limits.ROOMLESS - HEARTBEAT)
    assert not node.probe_returns().sent(ms.ReplacementNeeded)

    assert look_for_repairs(node).sent(ms.ReplacementNeeded)


@pytest.mark.parametrize(("sender", "is_replaced"), [("p3", False), ("p2", True)])
def test_R44_member_without_a_vote_gets_more_time_only_by_its_own_progress(
    sender: str, is_replaced: bool
) -> None:
    node = leader()
    member_loses_its_vote(node, "p3")
    node.advance(2 * limits.JOIN_LEASE - HEARTBEAT)

    node.receive(ms.WakeProgress(DATABASE), sender=sender)

    assert bool(look_for_repairs(node).sent(ms.ReplacementNeeded)) == is_replaced


@pytest.mark.parametrize(
    ("event", "keeps_place"), [("progress", True), ("nothing", False), ("full disk", False)]
)
def test_R44_candidate_keeps_its_place_while_it_is_healthy_and_makes_progress(
    event: str, keeps_place: bool
) -> None:
    interval = limits.CANDIDATE_TIMEOUT // 2
    node = leader(active_record(members=MEMBERS[:2], candidates=("p4",)), health_interval=interval)
    look_for_repairs(node)

    if event != "nothing":
        node.receive(ms.WakeProgress(DATABASE), sender="p4")
    if event == "full disk":
        node.receive_heartbeat("p4", **FULL_DISK)
    node.advance(interval)

    assert bool(look_for_repairs(node).sent(ms.ReplacementNeeded)) != keeps_place


@pytest.mark.parametrize(
    ("name", "p3_is", "stays_awake"),
    [("p1", "live", True), ("p2", "live", False), ("p1", "down", False), ("p1", "empty", False)],
)
def test_R44_leader_stays_awake_for_a_live_member_that_has_data_and_no_vote(
    name: str, p3_is: str, stays_awake: bool
) -> None:
    node = serving_member(name)
    if p3_is == "down":
        node.peer_goes_down("p3")
    if p3_is == "empty":
        node.receive(NO_DATA, sender="p3")
    node.advance(node.config.hibernation_timeout)

    node.probe_returns(voters=(node_id("p1"), node_id("p2")))

    assert (node.replica.state != "idle") == stays_awake


def test_R44_member_without_data_counts_as_joining_only_while_it_has_no_vote() -> None:
    node = leader()
    node.receive(NO_DATA, sender="p3")
    assert "replacing" not in look_for_repairs(node).logged

    assert "replacing" in member_loses_its_vote(node, "p3").logged

    effects = node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "active"), sender="p3")
    assert "replacing ended" in effects.logged
