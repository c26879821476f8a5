"""What a node's status says about its own replicas and capacity (R61), and what its views say about
the databases."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import inputs as ip
from protocol import limits
from protocol.report import views
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.hibernate.states import member_that_lost_its_data
from tests.protocol.membership.states import (
    active_record,
    join_request,
    leader,
    leader_finds_voters,
    look_for_repairs,
    member_loses_its_vote,
    member_of_several,
    node_id,
    offer,
)
from tests.protocol.report.states import (
    CLOSED_PORT,
    FULL_DISK,
    database,
    findings,
    observer,
    problems,
    text,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    handle_timers_late,
    hibernating_member,
    member_that_voted_to_sleep,
    serving_member,
    waking_member,
)

NO_DATA = ms.ReplicaStatus(DATABASE, EPOCH, "absent")
MIB = 1 << 20


@pytest.mark.parametrize("name", ["p1", "p2"])
@pytest.mark.parametrize("state", [hibernating_member, waking_member, serving_member])
def test_member_of_a_healthy_database_reports_nothing(state: Any, name: str) -> None:
    assert not findings(state(name))


# --- replicas without data ------------------------------------------------------------------------


def test_missing_replica_is_critical_only_once_the_others_are_no_quorum() -> None:
    node = member_that_lost_its_data("p2")
    assert text(node, "rebuilding") == (
        "1 database has no complete replica on this node yet. "
        "Do not stop another node until these replicas are rebuilt."
    )
    assert not findings(node, "damaged")

    node.peer_goes_down("p3")

    assert "critical rebuilding" in problems(node)
    assert "start p3, or retire what is dead, and torpor recover myapp/users" in text(node)


def test_intact_replica_of_an_unhealthy_node_is_not_reported_as_missing() -> None:
    node = waking_member("p2")

    node.rqlited_exits("disk")

    assert problems(node) == ["warning replica-error"]


def test_only_member_whose_data_has_vanished_reports_damage_and_no_rebuild() -> None:
    node = hibernating_member("p1", database("1", 1))

    node.step(ip.DataFound, ())

    assert problems(node) == ["critical damaged"]
    assert "run torpor drop myapp/db1, and import that db.sqlite or a backup" in text(node)


def test_only_member_that_finds_no_data_at_its_start_reports_damage() -> None:
    node = waking_member("p1", database("1", 1))

    node.rqlited_exits("data_missing")

    assert "myapp/db1 cannot start on this node" in text(node, "damaged")


def test_only_member_without_its_store_advises_a_recovery_once_it_has_synced() -> None:
    stored = [database("1", 1), database("2", 1, number=2)]
    node = ScriptedNode("p1", *stored)
    node.boot()
    assert not findings(node, "store-lost")

    node.boot_and_sync()

    assert text(node, "store-lost").endswith(
        "only member of 1 databases. They are unavailable until: torpor recover myapp/db1"
    )


def test_recovery_is_advised_once_most_members_have_reported_that_they_have_no_data() -> None:
    node = serving_member("p1")
    node.receive(NO_DATA, sender="p2")
    assert not findings(node, "outnumbered")

    node.receive(NO_DATA, sender="p3")

    assert text(node, "outnumbered").endswith("If it stalls: torpor recover myapp/users")


def test_join_request_shows_that_a_member_has_no_data_only_while_it_is_repeated() -> None:
    node = serving_member("p2", hibernation_timeout=0)
    for peer in ("p1", "p3"):
        node.receive(join_request(peer), sender=peer)
        node.probe_returns()

    node.advance(2 * limits.REBUILD_REPEAT_MAX - 1)
    assert findings(node, "outnumbered")
    node.advance(1)
    assert not findings(node, "outnumbered")


def test_member_without_data_does_not_advise_a_recovery_from_its_own_replica() -> None:
    node = member_that_lost_its_data("p2")

    for peer in ("p1", "p3"):
        node.receive(NO_DATA, sender=peer)

    assert not findings(node, "outnumbered")


def test_retired_members_are_not_reported_a_second_time_as_members_without_data() -> None:
    node = observer(*member_rows(active_record()), name="p1", retired="23", hibernation_timeout=0)

    assert problems(node) == ["critical replicas-lost"]


# --- lost promises --------------------------------------------------------------------------------


def member_that_lost_its_promises() -> ScriptedNode:
    """Return p1, to which no other member has reported its promises yet."""
    return observer(*member_rows(record()), rows.Forgotten(DATABASE), name="p1")


def test_P62_recovery_is_advised_if_no_quorum_can_report_its_promises() -> None:
    node = member_that_lost_its_promises()

    assert problems(node) == ["critical promises-lost"]
    assert text(node).endswith("torpor recover myapp/users")


def test_P62_member_that_is_down_is_expected_to_have_its_promises() -> None:
    node = member_that_lost_its_promises()

    for peer in ("p2", "p3"):
        node.peer_goes_down(peer)

    assert not findings(node, "promises-lost")


def test_P62_member_of_five_names_another_that_has_lost_its_promises_too() -> None:
    stored = database("12345", 5)
    cluster = ("p0", *stored.peers)
    node = observer(*member_rows(stored), rows.Forgotten(DATABASE), name="p1", cluster=cluster)

    node.receive(ms.LostPromisesResponse((ms.HighestPromise(DATABASE, EPOCH),)), sender="p2")
    for peer in ("p3", "p5"):
        node.peer_goes_down(peer)

    assert text(node, "promises-lost").startswith("This node and p4 have lost their stores")


def test_P62_syncing_member_does_not_report_promises_that_it_has_not_requested_yet() -> None:
    node = ScriptedNode("p1", *member_rows(record()), rows.Forgotten(DATABASE))
    node.boot()

    for peer in node.peers:
        node.receive_heartbeat(peer)

    assert problems(node) == ["warning syncing"]


def test_P62_member_that_needs_a_copy_does_not_report_its_lost_promises() -> None:
    """Its join will replace them."""
    node = observer(name="p4")

    node.receive(ms.RecordUpdate(active_record(candidates=("p4",))), sender="p1")

    assert problems(node) == ["warning rebuilding"]


# --- votes ----------------------------------------------------------------------------------------


def test_leader_reports_a_member_without_a_vote_unless_that_member_reports_itself() -> None:
    node = leader()
    member_loses_its_vote(node, "p3")
    assert text(node).startswith("The replica of myapp/users on p3 has no vote.")

    node.receive(NO_DATA, sender="p3")

    assert not findings(node)


def test_member_without_a_vote_is_no_risk_if_the_database_has_enough_voters() -> None:
    node = leader(active_record(members=(*MEMBERS, "p4")))

    member_loses_its_vote(node, "p4")

    assert not findings(node)


def test_voters_from_before_an_election_are_not_reported() -> None:
    node = leader()
    leader_finds_voters(node, (node_id("p1"), node_id("p2")))

    node.rqlited_reports(ip.LeaderChanged, leader=node_id("p1"))

    assert not findings(node)


def test_follower_does_not_report_its_view_of_the_voters() -> None:
    """It may not have applied the latest change."""
    node = waking_member("p2")

    node.rqlited_becomes_ready(voters=(node_id("p1"), node_id("p2")))

    assert not findings(node)


# --- damage and errors ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("members", "cause", "exits", "remedy"),
    [
        ("1", "crashed", 2, "and import that db.sqlite or a backup"),
        ("12", "data_damaged", 2, "data directory, and run torpor recover myapp/db1"),
        ("123", "data_diverged", 1, "'Writes that a power cut has taken' in the upgrade guide."),
        ("1", "crashed", 1, ""),
        ("1", "disk", 2, ""),
        ("123", "crashed", 2, ""),
    ],
)
def test_damage_is_reported_only_if_it_is_likely_and_no_rebuild_will_fix_it(
    members: str, cause: str, exits: int, remedy: str
) -> None:
    stored = database(members, len(members), phase="active")
    node = observer(*member_rows(stored), name="p1", hibernation_timeout=0)

    for _ in range(exits):
        node.advance(2 * limits.RESTART_BACKOFF)
        node.rqlited_exits(cause)

    assert bool(findings(node, "damaged")) == bool(remedy)
    assert text(node, "damaged").endswith(remedy)


def test_P38_replicas_that_differ_without_a_majority_are_a_conflict() -> None:
    node = member_that_voted_to_sleep("p2")

    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, -1, conflict=True), sender="p1")

    assert "the replicas of myapp/users on p1, p2, p3 differ" in text(node, "diverged")


def test_databases_with_the_same_error_share_one_finding() -> None:
    stored = [database("123", number=number, phase="active") for number in (1, 2, 3)]
    own = [row for each in stored for row in member_rows(each)]
    node = observer(*own, name="p2", hibernation_timeout=0)

    for each in stored[:2]:
        node.rqlited_exits("crashed", each.incarnation, detail="out of memory")

    assert text(node) == "myapp/db1 and 1 more: crashed: out of memory."


@pytest.mark.parametrize(
    ("cause", "is_shown"), [("data_diverged", True), ("data_missing", True), ("stopped", False)]
)
def test_hibernating_replica_shows_its_error_only_if_it_has_failed_itself(
    cause: str, is_shown: bool
) -> None:
    """The cause of a timeout may be long gone, and no further try would clear the error."""
    node = waking_member("p2")
    if cause != "data_diverged":
        node.advance(node.config.wake_deadline)

    node.rqlited_exits(cause)

    assert node.replica.state == "hibernating"
    assert node.replica.error
    assert bool(findings(node, "replica-error")) == is_shown


def test_awake_replica_shows_that_its_start_is_overdue() -> None:
    node = observer(*member_rows(active_record()), name="p2", hibernation_timeout=0)

    node.advance(node.config.wake_deadline)

    assert "not awake after" in text(node, "replica-error")


@pytest.mark.parametrize(
    ("internal", "remedy"),
    [("myapp_users", "torpor drop myapp/users --incarnation s9-1-00"), ("?", "See ?/s9-1-00")],
)
def test_R51_data_without_a_record_is_reported_once_the_node_has_synced(
    internal: str, remedy: str
) -> None:
    scan = ((internal, "s9-1-00"), ("myapp_other", "s9-2-00"))
    syncing = ScriptedNode("p1")
    syncing.boot()
    synced = observer()

    for node in (syncing, synced):
        node.step(ip.DataFound, scan)

    assert not findings(syncing, "orphaned")
    assert text(synced).startswith("2 databases have data on this node, but no record")
    assert remedy in text(synced)


# --- capacity -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("limit", "expected"), [(1, ["info max-databases"]), (2, [])])
def test_max_databases_is_reported_when_it_is_reached(limit: int, expected: list[str]) -> None:
    assert problems(serving_member("p2", max_databases=limit)) == expected


@pytest.mark.parametrize(
    ("count", "lags", "is_overloaded"), [(4, True, True), (3, True, False), (4, False, False)]
)
def test_overload_is_reported_only_if_the_node_lags_and_runs_many_databases(
    count: int, lags: bool, is_overloaded: bool
) -> None:
    stored = [database("123", number=number + 1, phase="active") for number in range(count)]
    node = member_of_several("p2", *stored, starts=1)

    if lags:
        handle_timers_late(node)

    assert bool(findings(node, "overloaded")) == is_overloaded


def leader_that_found_no_room() -> ScriptedNode:
    """Return p1, whose database lacks a member. p5 is down, and p3 and p4 have no room."""
    node = leader(active_record(members=("p1", "p2")))
    node.peer_goes_down("p5")
    assert look_for_repairs(node, size=3 * MIB).sent(ms.ReplacementNeeded)
    for peer in ("p3", "p4"):
        node.receive(offer(peer, room=0), sender=peer)
    assert text(node, "no-room").startswith(
        "1 database has found no room for a replica on any other node. "
        "A replica of myapp/users needs 3 MiB"
    )
    return node


@pytest.mark.parametrize("is_decommissioning", [False, True])
def test_R44_lack_of_room_is_reported_until_a_node_that_may_have_some_is_live(
    is_decommissioning: bool,
) -> None:
    node = leader_that_found_no_room()

    node.receive_heartbeat("p5", decommissioning=is_decommissioning)

    assert bool(findings(node, "no-room")) == is_decommissioning


def test_R44_lack_of_room_is_not_reported_after_the_search_is_out_of_date() -> None:
    node = leader_that_found_no_room()

    node.advance(limits.ROOMLESS - 1)
    assert findings(node, "no-room")
    node.advance(1)
    assert not findings(node, "no-room")


def test_R44_lack_of_room_is_not_reported_once_no_replica_is_needed() -> None:
    node = leader_that_found_no_room()

    node.step(ip.SetPreference, -1, DATABASE, sleep_after=-1, replicas=2, inherited=True)

    assert not findings(node, "no-room")


def test_R44_lack_of_other_nodes_is_not_reported_as_a_lack_of_room() -> None:
    node = member_of_several("p1", active_record(members=MEMBERS[:2]), cluster=MEMBERS[:2])

    effects = look_for_repairs(node) + node.advance(limits.OFFER_WINDOW)

    assert "no replacement" in effects.logged
    assert not findings(node, "no-room")


def test_member_that_has_its_replica_needs_no_room_for_a_copy() -> None:
    node = leader_that_found_no_room()

    node.step(ip.DiskChanged, short=False, spare=MIB)

    assert "this node's disk" not in text(node)


@pytest.mark.parametrize(("spare", "is_reported"), [(MIB, True), (2 * MIB, False)])
def test_member_reports_that_its_copy_does_not_fit_on_its_disk(
    spare: int, is_reported: bool
) -> None:
    node = member_that_lost_its_data("p2")
    token = node.advance(0).sent_one(ms.JoinRequest).token
    node.step(ip.DiskChanged, short=False, spare=spare)

    node.receive(ms.JoinOrder(node.record, token, 9, size=2 * MIB), sender="p1")

    assert ("no room for a replica on this node's disk" in text(node)) == is_reported


# --- views ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "is_replicated"),
    [
        (database("123"), True),
        (database("1235"), False),
        (database("124"), False),
        (database("12", candidates=("p3",)), False),
        (database("123", phase="quarantined"), False),
    ],
    ids=["complete", "own replica", "unhealthy member", "candidate", "quarantined"],
)
def test_database_is_replicated_elsewhere_only_with_all_its_replicas_on_other_healthy_nodes(
    stored: Record, is_replicated: bool
) -> None:
    """The node may then delete the data that it has set aside."""
    node = observer(stored)
    node.receive_heartbeat("p4", unhealthy=FULL_DISK)

    assert views.replicated_elsewhere(node.state, node.now, DATABASE) == is_replicated


def test_database_is_scarce_while_most_of_its_members_are_down() -> None:
    node = observer(database("123"), database("134", number=2))

    for peer in ("p1", "p2"):
        node.peer_goes_down(peer)

    assert views.scarce(node.state, node.now) == {DATABASE}


def test_list_of_nodes_shows_the_condition_and_the_planned_stop_of_each() -> None:
    node = observer()
    node.receive_heartbeat("p1", unhealthy=FULL_DISK)
    node.receive_heartbeat("p2", unhealthy=CLOSED_PORT, closed_ports=("gateway",))
    node.step(ip.DegradationChanged, "p3", "slow-disk")
    node.receive_heartbeat("p4", away=limits.SECOND)

    peers = views.peers(node.state, node.now)

    assert [peer.unhealthy for peer in peers] == ["disk", "gateway-port", "slow-disk", "", ""]
    assert [peer.maintenance for peer in peers] == [0, 0, 0, limits.SECOND, 0]


def test_view_of_a_database_has_a_port_only_while_its_rqlited_runs() -> None:
    node = waking_member("p2")
    node.rqlited_becomes_ready(http=4001)
    assert [view.http for view in views.replicas(node.state)] == [4001]

    node.rqlited_exits("crashed")
    node.rqlited_exits("crashed")

    elsewhere = database("345", number=2)
    assert [view.http for view in views.directory(node.state, [node.record, elsewhere])] == [0, 0]
