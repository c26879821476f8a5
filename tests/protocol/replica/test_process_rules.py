"""How a node handles the start, the wake deadline and the exit of an rqlited (P41).

The database has the members p1, p2 and p3, unless a test gives others. The node under test is
usually p2. p1 coordinates, and leads the Raft group. The record is in epoch ``EPOCH``. To *fence*
an epoch is to promise it to nobody, so that no coordinator can use it. A *join stamp* is the part
of a member's Raft node id that changes whenever the member joins with an empty directory.

At the *wake deadline*, the clients that wait for a start get an error, and a start that hangs is
ended. Each such timeout doubles the number of deadlines that the next start may pass. A *reader* is
a gateway worker that reads a hibernating database's file, and no start begins until it has ended.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from protocol import deadlines, limits
from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Record, Seal, Stamp, Version, initial_record
from tests.protocol.driver import WORKER, ScriptedNode
from tests.protocol.drop.states import fresh_prepare
from tests.protocol.replica.states import new_generation, unstarted_rows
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
    hibernating_member,
    idle_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

DEADLINE = 20 * SECOND
"""A value of the setting ``wake_deadline`` that differs from the default."""


def record_that_admits_p2(
    *, join: int, epoch: int = EPOCH + 2, members: tuple[str, ...] = MEMBERS, votes: bool = True
) -> Record:
    """Return a record of the active database in which p2 has this join stamp."""
    own = member("p2", join=join) if votes else member("p2", join=join, raft=0)
    listed = tuple(own if peer == "p2" else member(peer) for peer in members)
    active = record_from_p1(phase="active", epoch=epoch, stamp=Stamp(1, epoch, 0))
    return evolve(active, members=listed)


def member_restarting_after_a_crash(**settings: Any) -> ScriptedNode:
    """Return a member of an active database whose rqlited has crashed once, and is starting."""
    node = serving_member("p2", **settings)
    assert node.rqlited_exits("crashed").actions(fx.Start)
    return node


def member_about_to_request_a_copy(**settings: Any) -> ScriptedNode:
    """Return a member of an active database that has lost its data. Its first join request is due
    now."""
    node = serving_member("p2", **settings)
    node.rqlited_exits("data_missing")
    return node


def member_copying_up_to_index_9(**settings: Any) -> ScriptedNode:
    """Return a member whose rqlited is starting to join, under the join stamp 3. The leader had
    applied index 9 when it gave the order."""
    node = member_about_to_request_a_copy(**settings)
    token = node.advance(0).sent_one(ms.JoinRequest).token
    node.receive(ms.JoinOrder(record_that_admits_p2(join=3), token, index=9), sender="p1")
    return node


def candidate_about_to_request_a_copy() -> ScriptedNode:
    """Return p2, just named as the second replica of p1's database. Its join request is due now."""
    node = ready_node("p2")
    named = record_from_p1(phase="active", members=("p1",), candidates=("p2",))
    node.receive(ms.RecordUpdate(named), sender="p1")
    return node


def candidate_that_has_completed_its_copy() -> ScriptedNode:
    """Return the second replica of p1's database. It has copied the data as a non-voter, and has
    sent SIGTERM to its rqlited in order to come back as a voter."""
    node = candidate_about_to_request_a_copy()
    token = node.advance(0).sent_one(ms.JoinRequest).token
    admitted = record_that_admits_p2(join=3, members=("p1", "p2"), votes=False)
    node.receive(ms.JoinOrder(admitted, token, index=9), sender="p1")
    assert node.rqlited_becomes_ready(applied=9).actions(fx.Terminate)
    return node


def member_whose_last_wake_timed_out() -> ScriptedNode:
    """Return a member that hibernates again, because its rqlited has hung until ``DEADLINE``."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    node.advance(DEADLINE)
    node.rqlited_exits("stopped")
    return node


def sealed_member_with_a_reader(**settings: Any) -> ScriptedNode:
    """Return a hibernating member whose worker has a permit to read the database file. No rqlited
    may start until the worker has acknowledged the end of that permit."""
    node = hibernating_member("p2", record(seal=Seal(EPOCH, applied=9)), **settings)
    request = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)
    node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=True), sender="p1")
    return node


def member_taking_its_last_snapshot() -> ScriptedNode:
    """Return a member that has got the commit of the sleep in ``SLEEP_EPOCH``. Its rqlited takes a
    snapshot, and has not got SIGTERM yet."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=9), sender="p1")
    return node


def woken_coordinator(**settings: Any) -> ScriptedNode:
    """Return p1, which serves after a wake, and has requested ``EPOCH + 2`` to record that."""
    node = waking_member("p1", **settings)
    assert node.rqlited_becomes_ready(leader=True).sent_one(ms.PromiseRequest).epoch == EPOCH + 2
    return node


# --- what a start carries -------------------------------------------------------------------------


def test_P54_wake_restarts_rqlited_as_the_voter_that_it_was() -> None:
    """The Raft group knows this member and its log, so it need not join anybody."""
    node = hibernating_member("p2")

    start = node.client_requests().action(fx.Start)

    assert (start.mode, start.join, start.votes) == ("restart", (), True)
    assert start.node_id == member("p2").node_id(DATABASE)


def test_P54_member_that_lost_its_data_joins_the_others_under_a_new_node_id() -> None:
    """With a blank log under its old id, it could vote for a member that lacks acknowledged
    writes."""
    node = member_about_to_request_a_copy()
    token = node.advance(0).sent_one(ms.JoinRequest).token

    effects = node.receive(ms.JoinOrder(record_that_admits_p2(join=3), token, index=9), sender="p1")

    start = effects.action(fx.Start)
    assert (start.mode, start.join) == ("join", ("hp1:7001", "hp3:7001"))
    assert start.node_id != member("p2").node_id(DATABASE)


def test_P54_R68_restart_on_an_incomplete_copy_joins_the_members_but_no_candidate() -> None:
    """The Raft group may not know a member whose copy is new, so that member asks to be admitted.
    The candidate p4 is not in the group yet, and has no Raft address."""
    members = (member("p1"), member("p2", join=3), member("p4", raft=0))
    stored = evolve(record(), members=members)
    node = ready_node("p2", *member_rows(stored), rows.Joining(DATABASE, join=3))

    start = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1").action(fx.Start)

    assert (start.mode, start.join) == ("restart", ("hp1:7001",))
    assert start.node_id == member("p2", join=3).node_id(DATABASE)


def test_second_replica_starts_as_a_non_voter() -> None:
    """With a vote it would be part of every quorum of two, although it has no data yet."""
    node = candidate_about_to_request_a_copy()
    token = node.advance(0).sent_one(ms.JoinRequest).token
    admitted = record_that_admits_p2(join=3, members=("p1", "p2"), votes=False)

    effects = node.receive(ms.JoinOrder(admitted, token, index=9), sender="p1")

    assert not effects.action(fx.Start).votes


def test_start_names_the_other_members_as_its_sources() -> None:
    """The runtime may kill or rebuild a replica only if there is another one."""
    assert hibernating_member("p2").client_requests().action(fx.Start).sources == ("p1", "p3")


@pytest.mark.parametrize(("host", "accepts"), [("hp2", True), ("hp1", False)])
def test_P79_member_accepts_raft_connections_only_at_its_recorded_address(
    host: str, accepts: bool
) -> None:
    """At another member's former address, it would get its own request for a vote."""
    node = hibernating_member("p2", host=host)

    effects = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")

    assert effects.action(fx.Start).accepts == accepts


def test_P79_candidate_accepts_raft_connections_although_it_has_no_recorded_address() -> None:
    """Its copy comes through them."""
    node = candidate_about_to_request_a_copy()
    token = node.advance(0).sent_one(ms.JoinRequest).token
    admitted = record_that_admits_p2(join=3, members=("p1", "p2"), votes=False)

    effects = node.receive(ms.JoinOrder(admitted, token, index=9), sender="p1")

    assert effects.action(fx.Start).accepts


def test_bootstrap_from_an_origin_waits_for_a_slot() -> None:
    """It writes a whole database, unlike the bootstrap of an empty one."""
    node = ready_node("p2", *unstarted_rows(new_generation()), max_databases=0)
    active = evolve(new_generation(), phase="active", version=Version(2, EPOCH + 2, 0, "s1"))

    effects = node.receive(ms.RecordUpdate(active), sender="p1")

    assert node.replica.state == "waking"
    assert not effects.actions(fx.Start)


def test_P53_joining_member_stops_only_if_a_record_changes_its_join_stamp() -> None:
    """Two leaders may admit a member at once. If the other one wins, the Raft group rejects the
    node id under which this rqlited runs."""
    node = member_copying_up_to_index_9()
    same_stamp = record_that_admits_p2(join=3, epoch=EPOCH + 3)
    other_stamp = record_that_admits_p2(join=4, epoch=EPOCH + 4)

    after_same_stamp = node.receive(ms.RecordUpdate(same_stamp), sender="p1")
    after_other_stamp = node.receive(ms.RecordUpdate(other_stamp), sender="p1")

    assert (after_same_stamp.all_actions, after_same_stamp.messages) == ([], [])
    assert after_other_stamp.actions(fx.Terminate)


# --- which epoch a start fences -------------------------------------------------------------------


def test_P41_wake_fences_the_epoch_after_a_sleep_that_is_not_recorded_yet() -> None:
    """The record of the sleep may still arrive, and the higher promise shows that the member has
    run since."""
    node = member_taking_its_last_snapshot()
    node.rqlited_reports(ip.Snapshotted, ok=True, applied=9)
    node.rqlited_exits("stopped")

    effects = node.client_requests()

    assert effects.stored(rows.EpochPromise) == [
        rows.EpochPromise(DATABASE, SLEEP_EPOCH + 1, holder="")
    ]


def test_P41_wake_leaves_a_higher_promise_in_place() -> None:
    """A wake only has to fence the epoch after its sleep, and a promise never goes down."""
    node = hibernating_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 5, "wake", node.record.stamp), sender="p3")

    effects = node.client_requests()

    assert effects.actions(fx.Start)
    assert not effects.stored(rows.EpochPromise)


def test_P41_second_start_of_one_wake_fences_nothing() -> None:
    """The first start has already fenced the epoch after the sleep."""
    node = waking_member("p2")
    node.rqlited_exits("crashed")

    effects = node.advance(2 * limits.RESTART_BACKOFF)

    assert effects.actions(fx.Start)
    assert not effects.stored(rows.EpochPromise)


def test_P41_restart_after_a_crash_fences_the_epoch_after_the_promise() -> None:
    """What the dead process did in the promised epoch is void, such as a vote for a sleep."""
    node = serving_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, 9, "sleep", node.record.stamp), sender="p1")

    effects = node.rqlited_exits("crashed")

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, 10, holder="")]


def test_P41_start_after_a_backoff_fences_the_epoch_after_the_promise() -> None:
    """The record says ``active`` by now, so this start is no longer a wake. Any other start voids
    what the member has promised before it."""
    node = waking_member("p2")
    node.rqlited_exits("crashed")
    node.receive(ms.PromiseRequest(DATABASE, 9, "wake", node.record.stamp), sender="p1")
    node.receive(ms.RecordUpdate(record_from_p1(phase="active", epoch=9)), sender="p1")

    effects = node.advance(2 * limits.RESTART_BACKOFF)

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, 10, holder="")]


def test_P41_creation_fences_no_epoch_above_that_of_its_record() -> None:
    """A new database has had no sleep and no earlier process whose votes could still count."""
    node = ready_node("p2")
    first_members = tuple(member(peer, store=store_id(peer)) for peer in MEMBERS)
    created = initial_record(evolve(record().creation, members=first_members))

    effects = node.receive(ms.RecordUpdate(created), sender="p1")
    effects += node.rqlited_exits("bootstrapped")

    assert [start.mode for start in effects.actions(fx.Start)] == ["bootstrap", "restart"]
    assert [row.epoch for row in effects.stored(rows.EpochPromise)] == [created.version.epoch]


# --- the wake deadline ----------------------------------------------------------------------------


def test_wake_that_hangs_fails_at_the_configured_deadline() -> None:
    """A client must get an answer in a limited time, and the answer names what was missing."""
    node = hibernating_member("p2", wake_deadline=DEADLINE)
    node.client_requests()

    before_the_deadline = node.advance(DEADLINE - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.actions(fx.Answer)
    assert at_the_deadline.action(fx.Answer).problem == "wake-timeout"
    assert "strong read" in at_the_deadline.action(fx.Answer).detail
    assert at_the_deadline.actions(fx.Terminate)
    assert node.replica.state == "hibernating"


def test_client_gets_the_cause_of_the_last_exit_at_the_deadline() -> None:
    """An earlier timeout gives more time only to an rqlited that is still starting. This one has
    exited, so the wake fails with the cause of that exit."""
    node = member_whose_last_wake_timed_out()
    node.client_requests()
    node.advance(DEADLINE - 1)
    node.rqlited_exits("port_taken")

    effects = node.advance(1)

    assert effects.action(fx.Answer).problem == "instance-failed"
    assert "port_taken" in effects.action(fx.Answer).detail
    assert not effects.actions(fx.Terminate)
    assert node.replica.state == "hibernating"


@pytest.mark.parametrize(
    ("settings", "problem", "cause"),
    [
        pytest.param({"max_databases": 0}, "max-databases", "all are in use", id="no slot"),
        pytest.param({"starts": 0}, "busy", "other databases are starting", id="no turn to start"),
    ],
)
def test_client_of_a_start_that_stays_queued_learns_what_the_node_lacks(
    settings: dict[str, int], problem: str, cause: str
) -> None:
    """Nothing is wrong with the database, and no rqlited has run. So the error names the node's
    shortage."""
    node = hibernating_member("p2", **settings)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")
    node.client_requests()

    effects = node.advance(limits.WAKE_DEADLINE)

    assert effects.action(fx.Answer).problem == problem
    assert cause in effects.action(fx.Answer).detail
    assert not effects.actions(fx.Terminate)
    assert (node.replica.state, node.replica.process.state) == ("hibernating", "none")


def test_wake_that_a_reader_holds_back_times_out() -> None:
    """The start waits for the worker and not for admission, so the error is not ``busy``."""
    node = sealed_member_with_a_reader()
    node.client_requests()

    effects = node.advance(limits.WAKE_DEADLINE)

    assert effects.action(fx.Answer).problem == "wake-timeout"
    assert "not awake" in effects.action(fx.Answer).detail
    assert not effects.actions(fx.Terminate)
    assert (node.replica.state, node.replica.process.state) == ("hibernating", "none")


def test_error_of_a_failed_start_is_forgotten_once_the_replica_serves() -> None:
    """Otherwise the client of a later start that hangs would get a cause that is long over."""
    node = waking_member("p2")
    node.rqlited_exits("port_taken")
    node.advance(2 * limits.RESTART_BACKOFF)
    node.rqlited_becomes_ready()
    node.rqlited_exits("crashed")
    node.client_requests()

    answer = node.advance(limits.WAKE_DEADLINE).action(fx.Answer)

    assert answer.problem == "wake-timeout"
    assert "strong read" in answer.detail


def test_error_keeps_its_cause_and_names_the_deadline_once_however_often_that_passes() -> None:
    """An active database is restarted indefinitely, so its error must not grow each time."""
    node = member_restarting_after_a_crash()
    node.rqlited_exits("port_taken")

    node.advance(2 * limits.WAKE_DEADLINE)

    assert node.replica.error.count("not awake after") == 1
    assert node.replica.error_cause == "port_taken"


def test_overdue_restart_rejects_its_clients_and_is_repeated_after_the_exit() -> None:
    """The other members still run the database, so this one keeps trying. Two processes must never
    share a directory, so the backoff begins only at the exit."""
    node = member_restarting_after_a_crash(wake_deadline=DEADLINE)
    node.client_requests()

    at_the_deadline = node.advance(DEADLINE)

    assert at_the_deadline.action(fx.Answer).problem == "wake-timeout"
    assert at_the_deadline.actions(fx.Terminate)
    assert (node.time_until("wake"), node.time_until("backoff")) == (DEADLINE, None)

    node.rqlited_exits("stopped")

    assert not node.advance(limits.RESTART_BACKOFF - 1).actions(fx.Start)
    assert node.advance(1).actions(fx.Start)


def test_overdue_start_of_an_active_database_is_repeated_although_it_never_ran() -> None:
    """A reader has held the start back, so no exit will come to trigger the next one."""
    node = sealed_member_with_a_reader()
    node.receive(ms.RecordUpdate(record_from_p1(phase="active", epoch=EPOCH + 2)), sender="p1")
    node.advance(limits.WAKE_DEADLINE)
    node.step(ip.WorkerLeft, WORKER)

    assert not node.advance(limits.RESTART_BACKOFF - 1).actions(fx.Start)
    assert node.advance(1).actions(fx.Start)


def test_deadline_that_passes_during_a_backoff_does_not_prolong_it() -> None:
    """The next start is already scheduled: after two failures, the backoff has doubled twice."""
    node = member_restarting_after_a_crash()
    node.advance(limits.WAKE_DEADLINE - 1)
    node.rqlited_exits("crashed")

    assert not node.advance(4 * limits.RESTART_BACKOFF - 1).actions(fx.Start)
    assert node.advance(1).actions(fx.Start)


def test_start_of_an_active_database_gets_a_whole_deadline_after_a_long_time_in_the_queue() -> None:
    """It would otherwise be taken for hung just after its spawn, and be queued again."""
    node = sealed_member_with_a_reader(wake_deadline=DEADLINE)
    node.receive(ms.RecordUpdate(record_from_p1(phase="active", epoch=EPOCH + 2)), sender="p1")
    node.advance(limits.START_SHARE)

    effects = node.step(ip.WorkerLeft, WORKER)

    assert effects.actions(fx.Start)
    assert not node.advance(DEADLINE - 1).actions(fx.Terminate)
    assert node.advance(1).actions(fx.Terminate)


def test_start_after_a_timeout_gets_two_deadlines() -> None:
    """rqlited may have a long log to replay, and with the same time no start would ever finish."""
    node = member_whose_last_wake_timed_out()
    node.client_requests()

    assert not node.advance(2 * DEADLINE - 1).actions(fx.Terminate)
    assert node.advance(1).actions(fx.Terminate)


def test_deadline_that_an_earlier_process_has_passed_does_not_count_for_the_next() -> None:
    """After one timeout a start gets two deadlines. A new process replays its log from the
    beginning, so it needs both again."""
    node = member_whose_last_wake_timed_out()
    node.client_requests()
    node.advance(DEADLINE)
    node.rqlited_exits("crashed")

    effects = node.advance(DEADLINE)

    assert effects.actions(fx.Start)
    assert not effects.actions(fx.Terminate)


def test_time_for_a_start_stops_doubling_at_its_limit() -> None:
    """Otherwise an rqlited that really hangs would be left alone for ever longer."""
    node = waking_member("p2")
    # This stands for hours of starts that have hung, the last of which has one deadline left.
    node.replica.process.hung = limits.MAX_TIMEOUT_DOUBLINGS
    node.replica.process.overdue = 2**limits.MAX_TIMEOUT_DOUBLINGS - 1

    effects = node.advance(limits.WAKE_DEADLINE)

    assert effects.actions(fx.Terminate)
    assert node.replica.process.hung == limits.MAX_TIMEOUT_DOUBLINGS


def test_start_polls_the_other_members_only_once_its_rqlited_runs() -> None:
    """The poll finds members that still hibernate, and keep this one from a quorum. A start that a
    reader holds back needs no quorum yet."""
    node = sealed_member_with_a_reader()
    node.client_requests()

    while_held_back = node.advance(limits.QUORUM_POLL)
    node.step(ip.WorkerLeft, WORKER)
    before_the_next_poll = node.advance(limits.QUORUM_POLL - 1)
    at_the_next_poll = node.advance(1)

    assert not (while_held_back + before_the_next_poll).sent(ms.ReplicaStatusRequest)
    assert at_the_next_poll.recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]


def test_member_that_cancels_its_stop_polls_the_other_members() -> None:
    """Its rqlited still runs, but the others may have stopped, and it needs them for a quorum."""
    node = member_taking_its_last_snapshot()
    node.client_requests()

    effects = node.advance(limits.QUORUM_POLL)

    assert effects.recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]


# --- a start that waits for its leader ------------------------------------------------------------


@pytest.mark.parametrize("waited", [SECOND, limits.LEADER_RETRY - 1], ids=["early", "just in time"])
def test_start_without_a_leader_gets_a_new_deadline_while_another_member_serves(
    waited: int,
) -> None:
    """A leader retries a member that was down only after a backoff of up to ``LEADER_RETRY``. That
    can outlast the deadline, and a restart would not shorten it."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    node.rqlited_reports(ip.LeaderChanged, leader="")
    node.advance(waited)

    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, "active"), sender="p1")

    assert not node.advance(DEADLINE - 1).actions(fx.Terminate)
    assert node.advance(1).actions(fx.Terminate)


@pytest.mark.parametrize(
    ("leader", "waited", "state_of_p1"),
    [
        pytest.param("", limits.LEADER_RETRY, "active", id="any backoff of the leader is over"),
        pytest.param("", SECOND, "waking", id="the other member does not serve"),
        pytest.param(member("p1").node_id(DATABASE), SECOND, "active", id="the leader has called"),
    ],
)
def test_start_keeps_its_deadline_if_no_backoff_of_a_leader_explains_the_delay(
    leader: str, waited: int, state_of_p1: str
) -> None:
    """Only a start that waits to be contacted by a serving leader gets more time. Any other may
    hang, and has to be ended."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    node.rqlited_reports(ip.LeaderChanged, leader=leader)
    node.advance(waited)

    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, state_of_p1), sender="p1")

    assert node.advance(DEADLINE - waited).actions(fx.Terminate)


def test_start_keeps_its_deadline_if_its_raft_has_not_begun_to_run() -> None:
    """rqlited has not even reported that it has no leader, so it hangs for a reason of its own."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    node.advance(SECOND)

    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, "active"), sender="p1")

    assert node.advance(DEADLINE - SECOND).actions(fx.Terminate)


def test_start_keeps_its_deadline_if_it_has_campaigned() -> None:
    """A campaign shows that the leader had gone, and the next leader has no backoff to wait for."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    pre_vote = node.rqlited_reports(ip.LeaderChanged, leader="").sent_one(ms.PreVoteRequest)
    support = ms.PreVoteResponse(DATABASE, pre_vote.token, votes=True)
    assert node.receive(support, sender="p3").actions(fx.Campaign)
    node.advance(SECOND)

    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 1, "active"), sender="p1")

    assert node.advance(DEADLINE - SECOND).actions(fx.Terminate)


def test_joining_member_keeps_the_long_deadline_of_its_copy_while_another_member_serves() -> None:
    """When another member serves, a start without a leader usually gets a new wake deadline. That
    is much shorter than ``COPY_WINDOW``, and would cut this copy short."""
    node = member_copying_up_to_index_9()
    node.rqlited_reports(ip.LeaderChanged, leader="")

    node.receive(ms.ReplicaStatus(DATABASE, EPOCH + 2, "active"), sender="p1")

    assert node.time_until("wake") == limits.COPY_WINDOW


# --- a member without usable data -----------------------------------------------------------------


def test_member_stops_requesting_a_copy_when_the_database_hibernates() -> None:
    """Only a running leader can admit it, so it sends no more join requests, and no request for an
    epoch stays open."""
    node = member_about_to_request_a_copy()
    assert node.advance(0).sent(ms.JoinRequest)

    node.receive(ms.RecordUpdate(record_from_p1(phase="hibernating", epoch=9)), sender="p1")

    assert (node.replica.process.state, node.replica.epochs.round) == ("none", None)
    assert (node.time_until("promise"), node.time_until("rebuild")) == (None, None)


def test_P54_join_order_for_the_request_of_an_earlier_wake_is_ignored() -> None:
    """Its index is out of date, so the member would take a partial copy for a complete one."""
    node = member_about_to_request_a_copy()
    earlier = node.advance(0).sent_one(ms.JoinRequest).token
    node.receive(ms.RecordUpdate(record_from_p1(epoch=EPOCH + 3)), sender="p1")
    node.receive(ms.WakeIntent(DATABASE, EPOCH + 3), sender="p5")
    latest = node.advance(0).sent_one(ms.JoinRequest).token
    admitted = record_that_admits_p2(join=3, epoch=EPOCH + 5)

    assert not node.receive(ms.JoinOrder(admitted, earlier, index=9), sender="p1").actions(fx.Start)
    assert node.receive(ms.JoinOrder(admitted, latest, index=12), sender="p1").actions(fx.Start)


def test_member_with_an_incomplete_copy_frees_its_slot_when_it_has_stopped() -> None:
    """Otherwise the node would have one slot less for as long as the replica stays stopped."""
    node = member_copying_up_to_index_9()
    assert node.receive(fresh_prepare(node, EPOCH + 3), sender="p1").actions(fx.Terminate)

    node.rqlited_exits("stopped")

    assert node.state.load() == 0


def test_member_that_requests_a_copy_of_an_active_database_gets_a_new_deadline() -> None:
    """The other members are awake, so their leader may still admit it."""
    node = member_about_to_request_a_copy(wake_deadline=DEADLINE)

    node.advance(DEADLINE)

    assert (node.replica.state, node.time_until("wake")) == ("waking", DEADLINE)


def test_member_without_data_hibernates_again_if_the_others_do_not_wake() -> None:
    """It cannot start without a leader's order, so its repair is left for later."""
    node = waking_member("p2", wake_deadline=SECOND)
    node.rqlited_exits("data_missing")
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")

    effects = node.advance(SECOND)

    assert effects.sent(ms.JoinRequest)
    assert (node.replica.state, node.replica.process.state) == ("hibernating", "none")


def test_member_with_damaged_data_outlasts_the_deadline_if_the_others_do_not_wake() -> None:
    """The others may need it for a quorum, so it will try its own data again if no leader admits
    it."""
    node = waking_member("p2", wake_deadline=SECOND)
    node.rqlited_exits("data_damaged")

    effects = node.advance(SECOND)

    assert effects.sent(ms.JoinRequest)
    assert node.replica.state == "waking"


def test_P54_new_replica_serves_only_after_reaching_the_leaders_index() -> None:
    """Until it has applied what the leader had at the join, its copy is incomplete."""
    node = member_copying_up_to_index_9()

    while_behind = node.rqlited_becomes_ready(applied=8)
    while_behind += node.advance(limits.REPROBE)
    while_behind += node.probe_returns(applied=8)
    while_behind += node.advance(limits.REPROBE)
    at_the_index = node.probe_returns(applied=9)

    assert len(while_behind.actions(fx.Probe)) == 2
    assert not while_behind.actions(fx.Gate)
    assert at_the_index.action(fx.Gate).open


def test_candidate_with_a_complete_copy_requests_its_vote_as_soon_as_rqlited_has_exited() -> None:
    """The member has ordered this stop itself, so it is no failure and needs no backoff."""
    node = candidate_that_has_completed_its_copy()

    node.rqlited_exits("stopped")

    assert node.advance(0).sent(ms.JoinRequest)


def test_member_with_a_complete_copy_backs_off_if_its_start_crashes() -> None:
    """The member has got its vote, and starts by itself because p1 is down. Only the stop that
    ends a copy skips the backoff, or a crashing rqlited would be restarted in a tight loop."""
    node = candidate_that_has_completed_its_copy()
    node.rqlited_exits("stopped")
    with_a_vote = record_that_admits_p2(join=3, epoch=EPOCH + 3, members=("p1", "p2"))
    node.receive(ms.RecordUpdate(with_a_vote), sender="p1")
    node.peer_goes_down("p1")
    assert node.advance(limits.REBUILD_REPEAT).actions(fx.Start)

    node.rqlited_exits("crashed")

    assert node.time_until("backoff") == 2 * limits.RESTART_BACKOFF


@pytest.mark.parametrize("stored", [True, False], ids=["p2 stores the list", "p2 rejects it"])
def test_P6_leader_orders_a_join_only_if_a_majority_has_stored_the_new_members(
    stored: bool,
) -> None:
    """A new list of members is valid only once a majority has it. A rejection carries a status,
    which the leader learns from, but it is still a rejection."""
    node = serving_member("p1")
    epoch = EPOCH + 1
    status = ms.ReplicaStatus(DATABASE, epoch, "active", ready=True)
    node.receive(ms.JoinRequest(DATABASE, "token", offer=member("p3")), sender="p3")
    node.probe_returns()
    node.receive(ms.PromiseResponse(DATABASE, epoch, granted=True, status=status), sender="p2")
    node.rqlited_reports(ip.VotersRemoved, epoch=epoch, ok=True, applied=9)

    effects = node.receive(ms.MembersStored(DATABASE, epoch, stored, status), sender="p2")

    assert effects.recipients(ms.JoinOrder) == (["p3"] if stored else [])


# --- exits ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("cause", ["binary_missing", "data_missing", "data_foreign"])
def test_permanent_start_failure_is_reported_at_once(cause: str) -> None:
    """Another try before the deadline would fail too, and there is no other member to turn to."""
    node = hibernating_member("p2", record(members=("p2",), replicas=1))
    node.client_requests()

    effects = node.rqlited_exits(cause)

    assert cause in effects.action(fx.Answer).detail


@pytest.mark.parametrize("cause", ["killed", "port_taken", "disk", "crashed"])
def test_transient_start_failure_is_retried_while_the_client_waits(cause: str) -> None:
    """The next start may succeed before the deadline, and the client then notices nothing."""
    node = hibernating_member("p2", record(members=("p2",), replicas=1))
    node.client_requests()

    at_the_exit = node.rqlited_exits(cause)
    after_the_backoff = node.advance(2 * limits.RESTART_BACKOFF)

    assert at_the_exit.logged == ["rqlited failed"]
    assert (at_the_exit.all_actions, at_the_exit.messages) == ([], [])
    assert after_the_backoff.actions(fx.Start)


def test_rejection_of_an_earlier_wake_does_not_count_against_the_next() -> None:
    """That member may have room again, so a majority can still start."""
    node = waking_member("p2", wake_deadline=DEADLINE)
    node.receive(ms.WakeRejected(DATABASE), sender="p1")
    node.advance(DEADLINE)
    node.rqlited_exits("stopped")
    node.client_requests()

    assert not node.receive(ms.WakeRejected(DATABASE), sender="p3").actions(fx.Answer)
    assert node.receive(ms.WakeRejected(DATABASE), sender="p1").actions(fx.Answer)


def test_first_crash_closes_the_gate_and_restarts_rqlited_at_once() -> None:
    """One crash is no reason to keep clients waiting. The new run gets a new number, and nothing
    that the dead process has reported counts for it."""
    node = serving_member("p2", leader="p2")
    process = node.replica.process
    crashed_run = process.run
    assert process.leader

    effects = node.rqlited_exits("crashed")

    assert not effects.action(fx.Gate).open
    assert effects.action(fx.Start).run > crashed_run
    assert (process.leader, process.voters, node.replica.membership.lost) == (False, (), "")
    assert node.time_until("idle") is None


def test_crash_of_an_idle_member_restarts_rqlited_at_once() -> None:
    """An idle database is still awake, and only a vote of its members can make it hibernate."""
    node = idle_member("p2")

    effects = node.rqlited_exits("crashed")

    assert not effects.action(fx.Gate).open
    assert effects.actions(fx.Start)
    assert node.time_until("idle") is None


def test_second_crash_backs_off_if_rqlited_has_only_just_become_ready() -> None:
    """An rqlited that keeps dying young must not be restarted in a tight loop. Its uptime counts
    from when it was ready, however long its start took."""
    node = member_restarting_after_a_crash()
    node.advance(limits.MIN_HEALTHY_UPTIME)
    node.rqlited_becomes_ready()
    node.advance(limits.MIN_HEALTHY_UPTIME - 1)

    effects = node.rqlited_exits("crashed")
    effects += node.advance(4 * limits.RESTART_BACKOFF - 1)

    assert not effects.action(fx.Gate).open
    assert not effects.actions(fx.Start)
    assert node.advance(1).actions(fx.Start)


def test_second_crash_restarts_at_once_after_a_healthy_uptime() -> None:
    """A run that has lasted shows that the earlier failures are over."""
    node = member_restarting_after_a_crash()
    node.rqlited_becomes_ready()
    node.advance(limits.MIN_HEALTHY_UPTIME)

    effects = node.rqlited_exits("crashed")

    assert effects.actions(fx.Start)


# --- recording a wake -----------------------------------------------------------------------------

PROMISED = ms.PromiseResponse(
    DATABASE, EPOCH + 2, granted=True, status=ms.ReplicaStatus(DATABASE, EPOCH + 2, "hibernating")
)


def test_P41_serving_coordinator_records_the_wake_once_a_majority_has_promised() -> None:
    """Other nodes learn from the record that they can route clients to the database."""
    node = woken_coordinator()

    effects = node.receive(PROMISED, sender="p2")

    assert effects.sent_one(ms.RecordUpdate).record.phase == "active"


def test_P41_coordinator_records_the_wake_although_it_has_become_idle() -> None:
    """An idle member still serves, so the database is awake."""
    node = woken_coordinator(hibernation_timeout=SECOND)
    node.advance(SECOND)
    node.probe_returns()
    assert node.replica.state == "idle"

    effects = node.receive(PROMISED, sender="p2")

    assert effects.sent_one(ms.RecordUpdate).record.phase == "active"


def test_P41_coordinator_whose_rqlited_has_crashed_does_not_record_the_wake() -> None:
    """Only a member that serves knows that the database is awake."""
    node = woken_coordinator()
    node.rqlited_exits("crashed")

    effects = node.receive(PROMISED, sender="p2")

    assert node.replica.state == "waking"
    assert not effects.sent(ms.RecordUpdate)


def test_P41_coordinator_that_hibernates_again_does_not_record_the_wake() -> None:
    """Its rqlited has crashed and cannot restart, so nothing shows that the database is awake."""
    node = woken_coordinator()
    node.rqlited_exits("crashed")
    node.rqlited_exits("binary_missing")

    effects = node.receive(PROMISED, sender="p2")

    assert node.replica.state == "hibernating"
    assert not effects.sent(ms.RecordUpdate)


def test_P41_second_member_does_not_record_a_wake_that_the_first_has_recorded() -> None:
    """It would step in after ``RANK_DELAY`` if p1 had failed, but one record is enough."""
    node = waking_member("p2")
    node.rqlited_becomes_ready()
    node.receive(ms.RecordUpdate(record_from_p1(phase="active", epoch=EPOCH + 2)), sender="p1")

    effects = node.advance(limits.RANK_DELAY)

    assert effects.is_empty
    assert node.time_until("activate") is None


# --- drops and late inputs ------------------------------------------------------------------------


def test_R8_drop_terminates_an_rqlited_that_is_starting() -> None:
    """A dropped database must not begin to serve."""
    node = waking_member("p2")

    assert node.receive(ms.Dropped(DATABASE), sender="p1").actions(fx.Terminate)


def test_R8_drop_terminates_an_rqlited_that_serves() -> None:
    """Nobody may use a database once its drop is known."""
    node = serving_member("p2")

    assert node.receive(ms.Dropped(DATABASE), sender="p1").actions(fx.Terminate)


def test_R8_drop_terminates_an_rqlited_that_takes_a_snapshot() -> None:
    """The snapshot is for a sleep that no longer matters, and the replica is removed only after
    the exit."""
    node = member_taking_its_last_snapshot()

    assert node.receive(ms.Dropped(DATABASE), sender="p1").actions(fx.Terminate)


def test_R8_preparing_a_drop_cancels_a_wake_that_waits_for_the_exit() -> None:
    """A member that has prepared a drop must stay stopped, and reports that after the exit."""
    node = member_taking_its_last_snapshot()
    node.rqlited_reports(ip.Snapshotted, ok=True, applied=9)
    node.client_requests()
    assert node.replica.sleep.wake_pending

    node.receive(ms.PrepareDrop(DATABASE, epoch=9, until=node.now + SECOND), sender="p1")
    effects = node.rqlited_exits("stopped")

    assert not node.replica.sleep.wake_pending
    assert effects.recipients(ms.DropPrepared) == ["p1"]


def test_R8_drop_deletes_all_rows_of_the_replica() -> None:
    """Otherwise the store would grow with every database that has ever existed."""
    unstarted = rows.Unstarted(DATABASE, generation=1, voters=record().members)
    prepared = rows.PreparedDrop(DATABASE, epoch=EPOCH + 1)
    node = ready_node("p2", *member_rows(record()), unstarted, prepared)

    node.receive(ms.Dropped(DATABASE), sender="p1")

    assert not [key for key in node.store if key.endswith(DATABASE)]


@pytest.mark.parametrize(
    ("member_in_state", "log"),
    [
        (lambda: hibernating_member("p2"), "complete"),
        (member_about_to_request_a_copy, "partial"),
        (member_copying_up_to_index_9, "partial"),
        (lambda: ready_node("p2", *unstarted_rows(new_generation())), "unstarted"),
    ],
    ids=["hibernating", "without data", "copying", "not bootstrapped"],
)
def test_R8_drop_reports_whether_the_log_has_all_that_the_member_has_acknowledged(
    member_in_state: Callable[[], ScriptedNode], log: str
) -> None:
    """An undrop that took a partial log for a complete one could lose acknowledged writes."""
    node = member_in_state()

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")
    if effects.actions(fx.Terminate):
        effects += node.rqlited_exits("stopped")

    assert effects.action(fx.RemoveReplica).log == log


def test_P7_drop_cancels_the_wait_for_the_end_of_a_fenced_leaders_lease() -> None:
    """The timer would otherwise expire for a replica that is gone, and crash the node."""
    node = serving_member("p1")
    follower = serving_member("p2")
    request = node.step(ip.LeaseWanted, DATABASE).sent_one(ms.LeaseRequest)
    node.receive(follower.receive(request, sender="p1").sent_one(ms.LeaseResponse), sender="p2")
    node.receive(ms.RecordUpdate(new_generation()), sender="p3")
    node.rqlited_exits("stopped")
    assert node.time_until("vouched") is not None

    node.receive(ms.Dropped(DATABASE), sender="p3")

    assert node.time_until("vouched") is None


def test_R8_drop_revokes_the_permit_to_read_the_sealed_copy() -> None:
    """The worker reads the file without asking the engine, and would go on serving its rows."""
    node = sealed_member_with_a_reader()

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert not effects.action(fx.SealedCopy).open


@pytest.mark.parametrize("timer", sorted({*deadlines.BOTH, *deadlines.ONLY}))
def test_P7_no_deadline_outlives_its_database(timer: str) -> None:
    """The handler of such a timer would look for a replica that no longer exists."""
    node = serving_member("p2")
    node.receive(ms.Dropped(DATABASE), sender="p1")
    # This stands for whatever the replica was waiting for when it was dropped.
    node.state.timers.set(timer, DATABASE, node.now + SECOND)

    node.rqlited_exits("stopped")

    assert node.time_until(timer) is None


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (ip.ProcessReady, {"run": 1, "applied": 9, "voters": (), "leader": False}),
        (ip.Probed, {"run": 1, "token": 1, "ok": True}),
        (ip.ProcessExited, {"run": 1, "code": 1, "cause": "crashed"}),
        (ip.VotersRemoved, {"run": 1, "epoch": EPOCH, "ok": True}),
        (ip.Used, {"worker": WORKER, "count": 1, "in_flight": 0}),
    ],
    ids=["ready", "probe", "exit", "removal of voters", "queries"],
)
def test_report_about_a_database_without_a_replica_here_is_ignored(
    kind: type, fields: dict[str, Any]
) -> None:
    """A report can still be on its way when its database is dropped."""
    node = serving_member("p2")

    assert node.step(kind, incarnation="s2-99-00", **fields).is_empty


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(ms.MembersStored(DATABASE, EPOCH, stored=True), id="no change of members"),
        pytest.param(ms.CurrentResponse(DATABASE, number=1, asleep=True), id="no sealed read"),
        pytest.param(ms.ReplicaStatus("s2-99-00", EPOCH, "active"), id="no such database"),
    ],
)
def test_response_that_nothing_waits_for_is_ignored(message: ms.Message) -> None:
    """Messages can be late or repeated, and so arrive after their round has ended."""
    node = serving_member("p2")

    assert node.receive(message, sender="p1").is_empty


def test_second_report_that_rqlited_is_ready_is_ignored() -> None:
    """Only a process that is starting can become ready, and this one serves already."""
    node = waking_member("p2")
    node.rqlited_becomes_ready()

    assert node.rqlited_becomes_ready().is_empty
