"""When a node looks for repairs, their order, and the repair of hibernating databases (R44, P69).

A node looks for repairs when it has synced after its boot, with each of its heartbeats, and at once
when a node is *retired*, which declares it dead. The repair of an awake database begins with a
probe of rqlited. That of a hibernating one is a reconfiguration, which the first live member
coordinates, and logs as "repair begun".

The cluster has the nodes p1 to p5. Unless a test says otherwise, the members are p1, p2 and p3,
three are wanted, and p1 leads the databases that are awake.

In a reconfiguration, the future members fetch the data and form a new Raft group, without starting
rqlited. A database is *settled* if it has the wanted number of members, and none has to leave.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.planner import observe
from protocol.state.rounds import Backoff
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.records import Preference
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.membership.states import (
    HEARTBEAT,
    NEXT_EPOCH,
    OPERATOR,
    active_record,
    join_request,
    leader,
    machine_is_retired,
    member_of_several,
    node_id,
    offer,
    other_database,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, NODES, member_rows, record
from tests.protocol.states import (
    draining_member,
    hibernating_member,
    ready_node,
    serving_member,
    waking_member,
)

HOUR = 3600 * SECOND
P1_TO_P4 = ("p1", "p2", "p3", "p4")
STORE_WAS_LOST = ms.RollbackNotice(store="", life=2, process="", promised=0)
"""A peer's notice that makes the node take a new store id, and sync its directory again."""


def leader_whose_wake_is_not_recorded_yet(*, wanted: int) -> ScriptedNode:
    """Return p1, which leads and serves, while its record still says that the database sleeps."""
    node = waking_member("p1", record(preference=Preference(replicas=wanted)))
    node.rqlited_reports(ip.LeaderChanged, leader=node_id("p1"))
    node.rqlited_becomes_ready(leader=True)
    return node


def hibernating_coordinator(*, wanted: int) -> ScriptedNode:
    """Return p1, which has just learned how many members its hibernating database should have."""
    node = hibernating_member("p1", health_interval=HEARTBEAT)
    node.receive(ms.RecordUpdate(record(preference=Preference(1, replicas=wanted))), sender="p2")
    return node


def member_whose_start_has_failed(name: str, *, cause: str) -> ScriptedNode:
    """Return a member that hibernates again, because rqlited could not start on its data."""
    node = waking_member(name, health_interval=HEARTBEAT)
    node.rqlited_exits(cause)
    assert node.replica.state == "hibernating"
    return node


def let_the_repair_time_out(node: ScriptedNode, beginning: Output) -> None:
    """Complete the coordinator's own fetch, while no other node responds until the deadline."""
    node.step(ip.Fetched, beginning.action(fx.Fetch).request, DATABASE)
    assert "reconfiguration failed" in node.advance(limits.RECONFIGURE_WINDOW).logged


# --- awake databases ------------------------------------------------------------------------------


@pytest.mark.parametrize(("wanted", "settled"), [(2, False), (3, True), (4, False)])
def test_R44_database_is_settled_only_with_the_wanted_number_of_members(
    wanted: int, settled: bool
) -> None:
    """A surplus member calls for a change, just as a missing one does."""
    node = leader(active_record(wanted=wanted))

    assert observe.settled(Turn(node.state, node.now), node.record) == settled


@pytest.mark.parametrize("members", [MEMBERS, P1_TO_P4], ids=["one of three", "one of four"])
def test_R44_database_with_a_dead_member_is_not_settled(members: tuple[str, ...]) -> None:
    """That member has to leave, even if the three wanted members remain without it."""
    node = leader(active_record(members=members, wanted=3))
    machine_is_retired(node, "p3")

    assert not observe.settled(Turn(node.state, node.now), node.record)


def test_R44_database_with_a_decommissioning_member_is_not_settled() -> None:
    """That member needs a successor."""
    node = leader()
    node.receive_heartbeat("p3", decommissioning=True)

    assert not observe.settled(Turn(node.state, node.now), node.record)


def test_P50_follower_probes_each_database_only_when_its_members_must_change() -> None:
    """The dead member may have been the leader, so the node must find out whether it leads now."""
    node = member_of_several("p2", active_record(), other_database(2, phase="active"))

    while_healthy = node.advance(HEARTBEAT)
    after_the_death = machine_is_retired(node, "p3")

    assert not while_healthy.actions(fx.Probe)
    assert len(after_the_death.actions(fx.Probe)) == 2


def test_P50_follower_does_not_probe_for_the_leader_while_it_prepares_a_sleep() -> None:
    """It could begin no change even if it led. Only the latest probe's result is handled, so a new
    probe could also displace the one that its vote needs."""
    node = draining_member("p2")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_follower_does_not_probe_for_the_leader_while_it_handles_a_join_request() -> None:
    """The probe for that request is under way, and a new one would supersede it."""
    node = serving_member("p2", active_record(candidates=("p4",)))
    assert node.receive(join_request("p4"), sender="p4").actions(fx.Probe)

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_that_reaches_no_majority_of_the_nodes_begins_no_repair() -> None:
    """It may be the one that is cut off, and only a node that reaches a majority coordinates."""
    node = leader()
    node.peer_goes_down("p4")
    node.peer_goes_down("p5")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_R44_leader_looks_again_before_its_next_heartbeat_while_a_repair_is_due() -> None:
    """A repair takes several steps, each of which would otherwise wait for a heartbeat."""
    node = leader(health_interval=10 * SECOND)
    machine_is_retired(node, "p3")

    assert not node.advance(limits.REPAIR_POLL - 1).actions(fx.Probe)
    assert node.advance(1).actions(fx.Probe)


@pytest.mark.parametrize(("wanted", "probes"), [(4, True), (3, False)], ids=["short", "complete"])
def test_R44_due_repair_starts_as_soon_as_the_wake_is_recorded(wanted: int, probes: bool) -> None:
    """The database may be asleep again before the next heartbeat."""
    node = leader_whose_wake_is_not_recorded_yet(wanted=wanted)

    effects = node.receive(ms.RecordUpdate(active_record(wanted=wanted, epoch=9)), sender="p2")

    assert bool(effects.actions(fx.Probe)) == probes


def test_R44_wake_starts_no_repair_on_a_syncing_node() -> None:
    """A node may promise no epoch until it has synced, so it cannot coordinate."""
    node = leader_whose_wake_is_not_recorded_yet(wanted=4)
    node.receive(STORE_WAS_LOST, sender="p2")

    effects = node.receive(ms.RecordUpdate(active_record(wanted=4, epoch=9)), sender="p2")

    assert not effects.actions(fx.Probe)


def test_R44_wake_starts_no_repair_on_a_node_that_the_others_do_not_reach() -> None:
    """A coordinator must reach a majority of the nodes in both directions."""
    node = leader_whose_wake_is_not_recorded_yet(wanted=4)
    for peer in node.peers:
        node.receive_heartbeat(peer, reachable=node.peers)

    effects = node.receive(ms.RecordUpdate(active_record(wanted=4, epoch=9)), sender="p2")

    assert not effects.actions(fx.Probe)


@pytest.mark.parametrize(("starts", "probes"), [(2, True), (1, False)])
def test_R44_new_repair_starts_at_once_only_below_the_limit_of_concurrent_repairs(
    starts: int, probes: bool
) -> None:
    """The setting ``starts`` is that limit, and the repair of another database is under way."""
    short = other_database(2, phase="active", members=("p1", "p2"))
    node = member_of_several("p1", active_record(), short, starts=starts)
    assert node.probe_returns(short.incarnation).sent(ms.ReplacementNeeded)

    effects = node.step(ip.SetPreference, OPERATOR, DATABASE, sleep_after=-1, replicas=5)

    assert bool(effects.actions(fx.Probe)) == probes


def test_R44_awake_database_with_the_fewest_live_members_is_repaired_first() -> None:
    """It is closest to losing its data, and ``starts`` allows only one repair at a time."""
    urgent = other_database(2, phase="active", members=("p1", "p4"))
    node = member_of_several("p1", active_record(wanted=4), urgent, starts=1)

    effects = node.advance(HEARTBEAT)

    assert effects.action(fx.Probe).incarnation == urgent.incarnation


def test_R44_each_search_begins_one_repair_even_at_the_limit_of_concurrent_repairs() -> None:
    """A repair that is slow thus cannot hold up all others."""
    slow = other_database(2, phase="active", members=("p1", "p4"))
    node = member_of_several("p1", active_record(wanted=4), slow, starts=1)
    assert node.probe_returns(slow.incarnation).sent(ms.ReplacementNeeded)

    effects = node.advance(HEARTBEAT)

    assert effects.action(fx.Probe).incarnation == DATABASE


def test_R44_replacements_spread_over_nodes_with_equal_load() -> None:
    """p2 has a replica of the hibernating database, and p4 is just getting one, which counts too. A
    hash of the database's id breaks the tie, so that concurrent choices do not all agree."""
    chosen = set()
    for number in range(2, 8):
        short = other_database(number, phase="active", members=("p1",))
        node = member_of_several("p1", record(phase="hibernating"), short, cluster=P1_TO_P4)
        machine_is_retired(node, "p3")
        node.probe_returns(short.incarnation)

        node.receive(offer("p2", room=5, incarnation=short.incarnation), sender="p2")
        effects = node.receive(offer("p4", room=5, incarnation=short.incarnation), sender="p4")

        chosen.add(effects.sent_one(ms.RecordUpdate).record.peers[-1])

    assert chosen == {"p2", "p4"}


# --- hibernating databases ------------------------------------------------------------------------


@pytest.mark.parametrize("slots", [100, 0])
def test_P69_dead_member_of_a_hibernating_database_is_replaced_without_a_wake(slots: int) -> None:
    """No rqlited starts, so the coordinator needs no free slot. It soon looks for more work."""
    node = hibernating_member("p1", max_databases=slots)

    effects = machine_is_retired(node, "p3")

    assert "repair begun" in effects.logged
    assert not effects.actions(fx.Start)
    assert node.time_until("repairs") == limits.REPAIR_POLL


@pytest.mark.parametrize(("wanted", "repaired"), [(2, True), (3, False), (4, True)])
def test_P69_hibernating_database_is_repaired_if_it_has_not_the_wanted_number_of_members(
    wanted: int, repaired: bool
) -> None:
    """A reconfiguration adds a member, or removes one. Without such work, the node looks again only
    with its next heartbeat."""
    node = hibernating_coordinator(wanted=wanted)

    effects = node.advance(HEARTBEAT)

    assert ("repair begun" in effects.logged) == repaired
    assert (node.time_until("repairs") is not None) == repaired


def test_P69_dead_surplus_member_is_removed_from_a_hibernating_database() -> None:
    """The two others are as many as are wanted, so no further node is asked to fetch the data."""
    node = hibernating_coordinator(wanted=2)

    effects = machine_is_retired(node, "p3")

    assert effects.recipients(ms.PrefetchRequest) == ["p2"]


def test_P69_candidate_can_become_a_member_of_a_hibernating_database() -> None:
    """The record lists p3 already, but it has not joined, and the cluster has no other node."""
    unfinished = record(members=("p1", "p2"), candidates=("p3",))
    node = ScriptedNode("p1", *member_rows(unfinished), cluster=MEMBERS)

    effects = node.boot_and_sync()

    assert effects.recipients(ms.PrefetchRequest) == ["p2", "p3"]


@pytest.mark.parametrize(
    ("report", "repaired"),
    [({}, True), ({"decommissioning": True}, False), ({"syncing": True}, False)],
    ids=["healthy", "decommissioning", "syncing"],
)
def test_P69_repair_begins_only_if_the_one_other_node_takes_replicas(
    report: dict[str, Any], repaired: bool
) -> None:
    """Without a successor, a reconfiguration would make nothing better."""
    node = hibernating_member("p1", cluster=P1_TO_P4)
    node.receive_heartbeat("p4", **report)

    assert ("repair begun" in machine_is_retired(node, "p3").logged) == repaired


@pytest.mark.parametrize(
    ("cluster", "down"), [(NODES, "p2"), (P1_TO_P4, "p4")], ids=["no quorum", "no successor"]
)
def test_P69_repair_does_not_begin_while_a_node_that_it_needs_is_down(
    cluster: tuple[str, ...], down: str
) -> None:
    """It needs a majority of the members, and a node that takes the dead member's place."""
    node = hibernating_member("p1", cluster=cluster)
    node.peer_goes_down(down)

    assert "repair begun" not in machine_is_retired(node, "p3").logged


def test_P69_repair_does_not_begin_without_a_majority_of_members_that_have_the_data() -> None:
    """The coordinator's log alone may lack acknowledged writes."""
    node = hibernating_member("p1")
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender="p2")

    assert "repair begun" not in machine_is_retired(node, "p3").logged


@pytest.mark.parametrize(("absent", "coordinates"), [("p1", True), ("p3", False)])
def test_P69_first_member_that_has_its_data_coordinates_the_repair(
    absent: str, coordinates: bool
) -> None:
    """The node under test is p2. It leaves the repair to p1, unless p1 has no replica."""
    node = hibernating_member("p2", health_interval=HEARTBEAT)
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender=absent)

    assert ("repair begun" in node.advance(HEARTBEAT).logged) == coordinates


def test_P69_syncing_node_begins_no_repair() -> None:
    """A node may promise no epoch until it has synced, so it cannot coordinate."""
    node = hibernating_coordinator(wanted=4)
    node.receive(STORE_WAS_LOST, sender="p2")

    assert "repair begun" not in node.advance(HEARTBEAT).logged


def test_P69_repair_waits_for_the_exit_of_the_coordinators_rqlited() -> None:
    """The database hibernates only when its process is gone."""
    node = leader()
    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=NEXT_EPOCH)), sender="p2")
    assert node.worker_acks_gate().actions(fx.Terminate)

    while_stopping = machine_is_retired(node, "p3")
    node.rqlited_exits("stopped")
    after_the_exit = node.advance(HEARTBEAT)

    assert "repair begun" not in while_stopping.logged
    assert "repair begun" in after_the_exit.logged


def test_P69_stopped_member_begins_no_repair_while_the_record_says_active() -> None:
    """The node has restarted, and has not started its replica. The others may still be serving."""
    node = hibernating_member("p1", record(phase="active"))
    assert node.replica.state == "hibernating"

    assert "repair begun" not in machine_is_retired(node, "p3").logged


def test_R44_hibernating_database_with_the_fewest_live_members_is_repaired_first() -> None:
    """Both need a change, but the one with two members is closer to losing its data."""
    with_four = record(members=P1_TO_P4)
    with_two = other_database(2, members=("p1", "p4"))
    node = ScriptedNode("p1", *member_rows(with_four), *member_rows(with_two))

    effects = node.boot_and_sync()

    begun = [decision for decision in effects.decisions if decision.event == "repair begun"]
    assert [decision.database for decision in begun] == ["myapp_other2", "myapp_users"]


@pytest.mark.parametrize(("waking", "repairs"), [(0, limits.SLEEPER_REPAIRS), (2, 1)])
def test_R44_node_repairs_several_hibernating_databases_at_once_unless_it_is_busy(
    waking: int, repairs: int
) -> None:
    """Starts for which clients wait have priority. But a busy node still repairs one database at a
    time, because it may stay busy."""
    databases = [other_database(number) for number in range(2, 4 + limits.SLEEPER_REPAIRS)]
    node = member_of_several("p1", *databases, starts=4)
    for database in databases[:waking]:
        node.receive(ms.WakeIntent(database.incarnation, EPOCH), sender="p5")

    assert machine_is_retired(node, "p3").logged.count("repair begun") == repairs


# --- the backoff after a failed repair ------------------------------------------------------------


def test_P69_failed_repair_is_repeated_after_a_pause_that_doubles() -> None:
    """A repair that cannot succeed must not keep the nodes busy."""
    node = hibernating_coordinator(wanted=4)
    attempt = node.advance(HEARTBEAT)

    for pause in (limits.REPAIR_REPEAT, 2 * limits.REPAIR_REPEAT):
        let_the_repair_time_out(node, attempt)
        assert "repair begun" not in node.advance(pause - 1).logged
        attempt = node.advance(1)
        assert "repair begun" in attempt.logged


def test_P69_pause_after_a_failed_repair_ends_when_the_live_nodes_change() -> None:
    """The cause of the failure may be gone with that change."""
    node = hibernating_coordinator(wanted=4)
    let_the_repair_time_out(node, node.advance(HEARTBEAT))

    node.peer_goes_down("p5")

    assert "repair begun" in node.advance(HEARTBEAT).logged


@pytest.mark.parametrize(
    ("last_pause", "ended_ago", "live_then", "next_pause"),
    [
        pytest.param(20 * SECOND, SECOND, NODES, 40 * SECOND, id="doubles"),
        pytest.param(HOUR, SECOND, NODES, HOUR, id="at most an hour"),
        pytest.param(HOUR, HOUR, NODES, limits.REPAIR_REPEAT, id="long ago"),
        pytest.param(HOUR, SECOND, P1_TO_P4, limits.REPAIR_REPEAT, id="one more node"),
        pytest.param(HOUR, SECOND, (*P1_TO_P4, "p6"), limits.REPAIR_REPEAT, id="other nodes"),
    ],
)
def test_P69_backoff_doubles_only_for_recent_failures_among_the_same_nodes(
    last_pause: int, ended_ago: int, live_then: tuple[str, ...], next_pause: int
) -> None:
    """A failure long ago, or among other nodes, says nothing about the next attempt."""
    node = ready_node("p1")
    before = Backoff(until=node.now - ended_ago, live=live_then, pause=last_pause)

    after = observe.next_backoff(Turn(node.state, node.now), before, limits.REPAIR_REPEAT)

    assert after == Backoff(until=node.now + next_pause, live=NODES, pause=next_pause)


# --- a member without its replica -----------------------------------------------------------------


def test_P69_hibernating_member_reports_its_missing_replica_and_begins_no_repair() -> None:
    """The others cannot see that a live member has lost its data. A repair is coordinated only by a
    member that has the data."""
    node = member_whose_start_has_failed("p1", cause="data_missing")

    effects = machine_is_retired(node, "p3")

    assert effects.sent_one(ms.ReplicaStatus).state == "absent"
    assert "repair begun" not in effects.logged


def test_P69_member_does_not_report_data_of_another_rqlite_version_as_missing() -> None:
    """That replica waits for an operator, and is not to be rebuilt."""
    node = member_whose_start_has_failed("p1", cause="data_foreign")

    assert not node.advance(HEARTBEAT).sent(ms.ReplicaStatus)


@pytest.mark.parametrize(("diverged", "reports"), [(1, True), (2, False)])
def test_P69_member_does_not_report_a_replica_that_has_diverged_twice(
    diverged: int, reports: bool
) -> None:
    """A report would get it a new copy. But whatever made two copies differ from the other replicas
    is probably still there, so a third would differ too."""
    node = member_whose_start_has_failed("p1", cause="data_missing")
    # This stands for copies that were set aside, each after two comparisons and a replay.
    node.replica.membership.copies_set_aside = diverged

    assert bool(node.advance(HEARTBEAT).sent(ms.ReplicaStatus)) == reports


def test_P69_waking_member_requests_a_copy_instead_of_reporting_its_missing_replica() -> None:
    """A database that is awake is repaired by a join."""
    node = member_whose_start_has_failed("p1", cause="data_missing")
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")

    effects = node.advance(HEARTBEAT)

    assert effects.sent(ms.JoinRequest)
    assert not effects.sent(ms.ReplicaStatus)


def test_P69_node_without_a_replica_of_its_hibernating_database_reports_that_with_a_backoff() -> (
    None
):
    """The record names p3, whose store is empty. The others cannot see that by themselves."""
    node = ready_node("p3", health_interval=HEARTBEAT)
    node.receive(ms.RecordUpdate(record(phase="hibernating")), sender="p1")

    first_search = node.advance(HEARTBEAT)
    second_search = node.advance(HEARTBEAT)

    assert first_search.recipients(ms.ReplicaStatus) == ["p1", "p2"]
    assert first_search.sent_one(ms.ReplicaStatus).state == "absent"
    assert not second_search.sent(ms.ReplicaStatus)


@pytest.mark.parametrize(
    "news",
    [ms.RecordUpdate(active_record(epoch=9)), ms.Dropped(DATABASE)],
    ids=["woken", "dropped"],
)
def test_P69_node_without_a_replica_forgets_its_report_when_the_sleep_ends(
    news: ms.Message,
) -> None:
    """An awake database is repaired by a join, and a dropped one needs no repair."""
    node = ready_node("p3", health_interval=HEARTBEAT)
    node.receive(ms.RecordUpdate(record(phase="hibernating")), sender="p1")

    node.receive(news, sender="p1")
    effects = node.advance(HEARTBEAT)

    assert not effects.sent(ms.ReplicaStatus)
    assert not node.state.unreplicated
