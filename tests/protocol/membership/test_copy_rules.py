"""How a member without usable data gets a copy: it sends join requests, and obeys the leader's join
order (P38, P51, P53, P54). ``test_rebuild_rules.py`` has the leader's side.

The database is awake, its members are p1, p2 and p3, and p1 leads. The node under test is either
the member p3, or the *candidate* p4, which the record lists although it has no vote yet. A member's
*join stamp* is part of its Raft node id. A copy is complete when it has applied ``LEADER_INDEX``.

A node *adopts* a database when a record lists it, and it has no replica yet. It then marks its
*promises* of epochs as lost, because an earlier store of the node may have given some. It promises
nothing until it has joined as a new voter, or has learned the promises of the other members. To
*fence* an epoch is to promise it to nobody. A replica that is *set aside* is taken out of use, and
its member needs a new copy.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Member, Record, Stamp
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import draining_member, ready_node, serving_member

LEADER_INDEX = 50
JOIN_STAMP = 20
ACTIVE = record(phase="active")
FIRST_BACKOFF = 2 * limits.RESTART_BACKOFF
"""The time from the first failed start to the next try."""


def with_join_stamp(base: Record, name: str, stamp: int) -> Record:
    """Return the record that gives this member a new join stamp, which is the record's epoch."""
    members = [evolve(old, join=stamp) if old.peer == name else old for old in base.members]
    version = base.version._replace(epoch=stamp)
    return evolve(base, version=version, stamp=Stamp(1, stamp, 0), members=tuple(members))


def record_with_candidate_p4(**fields: Any) -> Record:
    return with_join_stamp(record(phase="active", candidates=("p4",), **fields), "p4", JOIN_STAMP)


def other_database_with_candidate_p4(number: int) -> Record:
    return record_with_candidate_p4(incarnation=f"s3-{number}-00", name=f"other{number}")


P3_READMITTED = with_join_stamp(ACTIVE, "p3", JOIN_STAMP)
P4_NOMINATED = record_with_candidate_p4()


def order_for_latest_request(node: ScriptedNode, admitted: Record) -> ms.JoinOrder:
    """Return the leader's response to the node's latest join request for this database."""
    run = node.state.replicas[admitted.incarnation].process.run
    return ms.JoinOrder(admitted, token=f"{node.state.process}.{run}", index=LEADER_INDEX)


def starting_member(stored: Record = ACTIVE) -> ScriptedNode:
    """Return p3 after a restart of its node. Its rqlited is starting."""
    return ready_node("p3", *member_rows(stored), hibernation_timeout=0)


def member_without_data(stored: Record = ACTIVE) -> ScriptedNode:
    """Return p3, whose data directory has vanished. It has just sent its first join request."""
    node = starting_member(stored)
    node.rqlited_exits("data_missing")
    assert node.advance(FIRST_BACKOFF).sent(ms.JoinRequest)
    return node


def copying_member() -> ScriptedNode:
    """Return p3, which has obeyed a join order. Its rqlited is starting on an empty directory."""
    node = member_without_data()
    node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")
    return node


def requesting_candidate(nominated: Record = P4_NOMINATED) -> ScriptedNode:
    """Return p4, which has just sent its first join request."""
    node = ready_node("p4")
    node.receive(ms.RecordUpdate(nominated), sender="p1")
    assert node.advance(0).sent(ms.JoinRequest)
    return node


def begin_copy_of_other_database(node: ScriptedNode, number: int) -> str:
    """Nominate p4 for another database, and order it to join. Returns that incarnation."""
    other = other_database_with_candidate_p4(number)
    node.receive(ms.RecordUpdate(other), sender="p1")
    node.advance(0)
    assert node.receive(order_for_latest_request(node, other), sender="p1").actions(fx.Start)
    return other.incarnation


def member_after_four_crashed_starts(stored: Record = ACTIVE) -> ScriptedNode:
    """Return p3, whose rqlited is starting for the fifth time."""
    node = starting_member(stored)
    for failures in range(limits.DAMAGED - 1):
        node.rqlited_exits("crashed")
        assert not node.replica.membership.lost
        node.advance(FIRST_BACKOFF << failures)
    return node


def stop_because_replica_differs(node: ScriptedNode) -> Output:
    """Let p3 vote for a sleep, which p1 aborts because p3's data differs from that of the others.
    Returns the effects of the exit of p3's rqlited."""
    node.advance(node.config.hibernation_timeout)
    node.probe_returns()
    epoch = node.replica.epochs.promise.epoch + 1
    node.receive(ms.PromiseRequest(DATABASE, epoch, "sleep", node.record.stamp), sender="p1")
    node.receive(ms.SleepProposal(DATABASE, epoch), sender="p1")
    node.worker_acks_gate()
    node.probe_returns()
    node.receive(ms.SleepAbort(DATABASE, epoch, "the replicas differ", odd=("p3",)), sender="p1")
    return node.rqlited_exits("stopped")


# --- a record names a node that has no replica ----------------------------------------------------


def test_P62_adopting_candidate_durably_marks_its_promises_as_lost() -> None:
    """The node may have promised epochs with a store that it has lost since, so it must not promise
    any yet. It has no data, so it requests a copy instead of starting rqlited."""
    node = ready_node("p4")

    effects = node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1") + node.advance(0)

    epoch = P4_NOMINATED.version.epoch
    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, epoch, holder="")]
    assert effects.stored(rows.Forgotten) == [rows.Forgotten(DATABASE)]
    assert effects.stored(rows.ReplicaDirectory) == [rows.ReplicaDirectory(DATABASE, "myapp_users")]
    assert "new member" in effects.logged
    assert effects.recipients(ms.JoinRequest) == ["p1", "p2", "p3"]
    assert not effects.actions(fx.Start)
    assert node.replica.membership.lost == "missing"
    assert not node.state.unreplicated
    assert node.time_until("wake") == node.config.wake_deadline
    assert node.time_until("quorum") == limits.QUORUM_POLL


def test_P62_voter_that_lost_its_store_adopts_its_database_even_while_decommissioned() -> None:
    """It still counts in the Raft group, and its data directory may have survived. So it starts
    rqlited on that directory, although its promises are lost."""
    node = ready_node("p3")
    node.receive(ms.DecommissionOrder(begin=True), sender="p1")

    effects = node.receive(
        ms.RecordUpdate(record(phase="active", members=("p1", "p3"))), sender="p1"
    )

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, EPOCH, holder="")]
    assert effects.stored(rows.Forgotten) == [rows.Forgotten(DATABASE)]
    assert effects.action(fx.Start).mode == "restart"
    assert not node.replica.needs_copy


def test_P54_decommissioned_node_does_not_become_a_candidate() -> None:
    """The node is leaving the cluster, so another one will be named in its place."""
    node = ready_node("p4")
    node.receive(ms.DecommissionOrder(begin=True), sender="p1")

    node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1")

    assert not node.state.replicas


@pytest.mark.parametrize(
    "received",
    [
        pytest.param(ACTIVE, id="not listed"),
        pytest.param(record(phase="quarantined", candidates=("p4",)), id="quarantined"),
        pytest.param(record(phase="active", members=("p4",)), id="only member, awake"),
        pytest.param(record(phase="hibernating", members=("p4",)), id="only member, asleep"),
    ],
)
def test_P54_node_does_not_adopt_a_database_that_it_cannot_copy(received: Record) -> None:
    """Only a listed node gets a copy, and it needs another member that can run to copy from."""
    node = ready_node("p4")

    node.receive(ms.RecordUpdate(received), sender="p1")

    assert not node.state.replicas
    assert not node.state.unreplicated


@pytest.mark.parametrize(
    "asleep",
    [record(members=("p1",), candidates=("p4",)), record(members=("p1", "p4"))],
    ids=["candidate", "voter"],
)
def test_P54_node_notes_its_missing_replica_of_a_hibernating_database(asleep: Record) -> None:
    """No Raft group runs that it could join. It will report the missing replica instead, so that
    the database is repaired without a wake."""
    node = ready_node("p4")

    node.receive(ms.RecordUpdate(asleep), sender="p1")

    assert not node.state.replicas
    assert list(node.state.unreplicated) == [DATABASE]


def test_P61_records_received_while_syncing_are_adopted_once_after_the_sync() -> None:
    """A syncing node may have outdated records. The end of a decommission looks for databases to
    adopt too, and must leave those alone that have a replica."""
    node = ScriptedNode("p4")
    node.boot()

    while_syncing = node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1")
    while_syncing += node.receive(ms.RecordUpdate(other_database_with_candidate_p4(1)), sender="p1")
    at_the_sync = node.sync_with("p1") + node.sync_with("p2") + node.advance(0)
    later = node.receive(ms.DecommissionOrder(begin=False), sender="p1")

    assert "new member" not in while_syncing.logged
    assert at_the_sync.logged.count("new member") == 2
    assert "new member" not in later.logged


# --- data turns out to be unusable ----------------------------------------------------------------


@pytest.mark.parametrize(("cause", "lost"), [("data_damaged", "damaged"), ("crashed", "")])
def test_damaged_pages_cause_a_rebuild_at_once_unlike_a_crash(cause: str, lost: str) -> None:
    """The runtime reports damage only when it cannot repair it. One crash says nothing about the
    data."""
    node = starting_member()

    node.rqlited_exits(cause)

    assert node.replica.membership.lost == lost


def test_replica_counts_as_damaged_after_five_crashed_starts() -> None:
    """An rqlited that dies at each start probably dies of its data. The backoff begins anew, so the
    request for a copy follows soon."""
    node = member_after_four_crashed_starts()

    node.rqlited_exits("crashed")

    assert node.replica.membership.lost == "damaged"
    assert node.time_until("backoff") == FIRST_BACKOFF


def test_replica_whose_fifth_start_was_killed_is_not_damaged() -> None:
    """A kill comes from outside, and says nothing about the data."""
    node = member_after_four_crashed_starts()

    node.rqlited_exits("killed")

    assert not node.replica.membership.lost


def test_replica_whose_fifth_start_became_ready_is_not_damaged_by_a_crash() -> None:
    """That run has shown that rqlited can start on this data."""
    node = member_after_four_crashed_starts()
    node.rqlited_becomes_ready()

    node.rqlited_exits("crashed")

    assert not node.replica.membership.lost


def test_one_of_two_voters_never_counts_as_damaged() -> None:
    """The other voter is no majority, so it could not admit this one again."""
    node = member_after_four_crashed_starts(record(phase="active", members=("p1", "p3")))

    node.rqlited_exits("crashed")

    assert not node.replica.membership.lost


def test_damaged_replica_is_started_again_after_three_unanswered_join_requests() -> None:
    """No leader can admit this member. The others may need its data for a quorum, and the crashes
    may be over."""
    node = starting_member()
    node.rqlited_exits("data_damaged")

    three_requests = node.advance(FIRST_BACKOFF + (1 + 2) * limits.REBUILD_REPEAT)
    instead_of_the_fourth = node.advance(4 * limits.REBUILD_REPEAT)

    assert three_requests.recipients(ms.JoinRequest) == ["p1", "p2"] * 3
    assert not three_requests.actions(fx.Start)
    assert instead_of_the_fourth.action(fx.Start).mode == "restart"
    assert not instead_of_the_fourth.sent(ms.JoinRequest)
    assert not node.replica.membership.lost


@pytest.mark.parametrize(
    ("members", "lost"),
    [(("p1", "p3"), "unhealthy"), (("p3",), "")],
    ids=["two members", "only member"],
)
def test_P54_member_with_a_full_disk_stands_back_only_if_there_are_others(
    members: tuple[str, ...], lost: str
) -> None:
    """A replica that is marked as unhealthy leaves its clients to the other members. An only member
    has nobody to leave them to."""
    node = starting_member(record(phase="active", members=members))

    node.rqlited_exits("disk")

    assert node.replica.membership.lost == lost


def test_P38_replica_that_still_differs_after_replaying_its_log_is_set_aside() -> None:
    """The fault is then in the snapshot, so only a new copy helps. The marks of the failed replay
    are cleared, or the new copy would be set aside at its first difference."""
    node = serving_member("p3")

    first_time = stop_because_replica_differs(node)
    node.rqlited_becomes_ready()
    second_time = stop_because_replica_differs(node) + node.advance(0)

    assert not first_time.actions(fx.RemoveReplica)
    assert second_time.action(fx.RemoveReplica).incarnation == DATABASE
    assert second_time.sent(ms.JoinRequest)
    assert node.replica.membership.lost == "missing"
    assert node.replica.membership.copies_set_aside == 1
    assert not node.replica.sleep.diverged
    assert not node.replica.sleep.replayed


def test_P38_member_pauses_join_requests_after_a_second_replica_was_set_aside() -> None:
    """Whatever made two copies in a row diverge is probably still there. A machine with bad memory
    would otherwise rebuild for ever."""
    node = serving_member("p3")
    stop_because_replica_differs(node)  # The log is replayed.
    node.rqlited_becomes_ready()
    stop_because_replica_differs(node)  # The first replica is set aside.
    node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")
    node.rqlited_becomes_ready(applied=LEADER_INDEX)
    stop_because_replica_differs(node)  # The log of the new copy is replayed.
    node.rqlited_becomes_ready()
    stop_because_replica_differs(node)  # The new copy is set aside too.

    during_the_pause = node.advance(0)
    node.now += limits.SET_ASIDE_PAUSE - 1  # The clock jumps, which saves thousands of steps.
    during_the_pause += node.advance(0)
    after_the_pause = node.advance(limits.REBUILD_REPEAT)

    assert not during_the_pause.sent(ms.JoinRequest)
    assert after_the_pause.sent(ms.JoinRequest)


# --- join requests --------------------------------------------------------------------------------


def test_P54_join_requests_back_off_exponentially() -> None:
    """A request can be lost, or find the leader busy. It goes to all other members, since any of
    them may lead."""
    node = member_without_data()

    for seconds in (0.5, 1, 2, 4, 8, 10, 10):
        assert not node.advance(int(seconds * limits.SECOND) - 1).sent(ms.JoinRequest)
        assert node.advance(1).recipients(ms.JoinRequest) == ["p1", "p2"]


def test_P54_backoff_of_join_requests_begins_anew_after_a_failed_copy() -> None:
    """The backoff grows with unanswered requests, and the earlier ones have been answered."""
    node = requesting_candidate()
    node.advance(limits.REBUILD_REPEAT_MAX)
    node.receive(order_for_latest_request(node, P4_NOMINATED), sender="p1")
    node.rqlited_exits("crashed")

    assert node.advance(FIRST_BACKOFF).sent(ms.JoinRequest)
    assert node.advance(limits.REBUILD_REPEAT).sent(ms.JoinRequest)


def test_P54_member_keeps_requesting_its_copy_after_its_store_is_declared_lost() -> None:
    """The notice ends every operation that depends on the store's promises. Join requests do not
    depend on them, and must go on, or the member would never get its data."""
    node = member_without_data()

    notice = ms.RollbackNotice(store="", life=2, process="", promised=0)
    assert "store lost" in node.receive(notice, sender="p4").logged

    assert node.advance(limits.REBUILD_REPEAT).sent(ms.JoinRequest)


@pytest.mark.parametrize(
    ("name", "stored", "offered_stamp"),
    [("p3", P3_READMITTED, JOIN_STAMP), ("p4", P4_NOMINATED, 0)],
    ids=["voter", "candidate"],
)
def test_P54_join_request_names_the_present_address_and_a_voters_join_stamp(
    name: str, stored: Record, offered_stamp: int
) -> None:
    """Both nodes restart with an incomplete copy. The voter must keep its node id, because it may
    have voted under it. The candidate never had a vote."""
    joining = rows.Joining(DATABASE, JOIN_STAMP)
    node = ScriptedNode(name, *member_rows(stored), joining, raft=7044, hibernation_timeout=0)

    effects = node.boot() + node.advance(0)

    assert effects.sent_one(ms.JoinRequest).offer == Member(name, f"h{name}", 7044, offered_stamp)


def test_P51_node_that_makes_two_copies_sends_no_join_request_for_a_third() -> None:
    """The leader may remove another member's vote before it sends the order, so a node requests
    only the two copies that it can make at a time. It checks again after the shortest backoff."""
    node = ready_node("p4")
    catching_up = begin_copy_of_other_database(node, 1)
    node.rqlited_becomes_ready(catching_up, applied=0)
    begin_copy_of_other_database(node, 2)

    effects = node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1") + node.advance(0)

    assert not effects.sent(ms.JoinRequest)
    assert node.time_until("rebuild") == limits.REBUILD_REPEAT


def test_P51_copies_whose_rqlited_does_not_run_do_not_count_against_the_limit() -> None:
    """The limit is on replicas that catch up at the same time. Of these three, only the last
    does."""
    node = ready_node("p4")
    stopping = begin_copy_of_other_database(node, 1)
    assert node.rqlited_becomes_ready(stopping, applied=LEADER_INDEX).actions(fx.Terminate)
    crashed = begin_copy_of_other_database(node, 2)
    node.rqlited_exits("crashed", crashed)
    begin_copy_of_other_database(node, 3)

    nominated = node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1") + node.advance(0)
    ordered = node.receive(order_for_latest_request(node, P4_NOMINATED), sender="p1")

    assert nominated.sent(ms.JoinRequest)
    assert ordered.actions(fx.Start)


@pytest.mark.parametrize(
    ("age", "requests"),
    [(limits.PROMISE_WINDOW - 1, False), (limits.PROMISE_WINDOW, True)],
    ids=["recent", "old"],
)
def test_P51_recent_join_request_for_another_database_counts_as_a_copy(
    age: int, requests: bool
) -> None:
    """Its order may still come. Together with the one running copy, that would reach the limit of
    two."""
    node = ready_node("p4")
    begin_copy_of_other_database(node, 1)
    node.receive(ms.RecordUpdate(other_database_with_candidate_p4(2)), sender="p1")
    node.advance((1 + 2 + 4) * limits.REBUILD_REPEAT)  # The fourth request for it is sent now.
    node.advance(age)

    effects = node.receive(ms.RecordUpdate(P4_NOMINATED), sender="p1") + node.advance(0)

    assert bool(effects.sent(ms.JoinRequest)) == requests


def test_P51_join_request_does_not_hold_back_its_own_repetition() -> None:
    """Both are for the same copy, which fits into the limit of two beside the one that runs."""
    node = requesting_candidate()
    begin_copy_of_other_database(node, 1)

    effects = node.advance(limits.REBUILD_REPEAT)

    assert effects.sent_one(ms.JoinRequest).incarnation == DATABASE


# --- the join order -------------------------------------------------------------------------------


def test_P53_member_joins_on_an_empty_directory_when_it_is_ordered_to() -> None:
    """It stores its join stamp, so that a restart knows that the copy is incomplete, and fences the
    order's epoch. A copy gets much more time than a wake."""
    node = member_without_data()

    effects = node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert effects.action(fx.Start).mode == "join"
    assert effects.stored(rows.Joining) == [rows.Joining(DATABASE, JOIN_STAMP)]
    assert node.replica.epochs.promise.epoch == P3_READMITTED.version.epoch
    assert node.replica.process.woken_at == node.now
    assert node.time_until("wake") == limits.COPY_WINDOW
    assert node.time_until("rebuild") is None


@pytest.mark.parametrize(
    ("begun_under", "mode"),
    [(JOIN_STAMP, "restart"), (1, "join")],
    ids=["same join stamp", "earlier join stamp"],
)
def test_P54_partial_copy_resumes_only_under_its_original_join_stamp(
    begun_under: int, mode: str
) -> None:
    """Raft state belongs to one node id, so a new id needs an empty directory. The member contacts
    the others in both cases, because they may not know it yet."""
    joining = rows.Joining(DATABASE, begun_under)
    node = ready_node("p3", *member_rows(P3_READMITTED), joining, hibernation_timeout=0)

    effects = node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert effects.action(fx.Start).mode == mode
    assert effects.action(fx.Start).join == ("hp1:7001", "hp2:7001")
    assert node.replica.membership.joining == JOIN_STAMP


def test_P53_join_order_for_an_earlier_process_of_the_node_is_ignored() -> None:
    """The order may have been delayed for any time, and the group may have removed that node id
    since."""
    node = ready_node("p4", *member_rows(P4_NOMINATED), hibernation_timeout=0)
    old_order = order_for_latest_request(node, P4_NOMINATED)
    node.boot_and_sync()

    assert not node.receive(old_order, sender="p1").actions(fx.Start)
    assert node.receive(order_for_latest_request(node, P4_NOMINATED), sender="p1").actions(fx.Start)


def test_P53_join_order_for_an_earlier_start_is_ignored() -> None:
    """A duplicate may have been delayed for any time, and the group may have removed that node id
    since."""
    node = requesting_candidate()
    old_order = order_for_latest_request(node, P4_NOMINATED)
    node.receive(old_order, sender="p1")
    node.rqlited_exits("crashed")
    node.advance(FIRST_BACKOFF)

    assert not node.receive(old_order, sender="p1").actions(fx.Start)
    assert node.receive(order_for_latest_request(node, P4_NOMINATED), sender="p1").actions(fx.Start)


def test_P53_join_order_is_ignored_if_a_newer_record_has_another_join_stamp() -> None:
    """The Raft group would reject the node id that the order names."""
    node = member_without_data()
    node.receive(ms.RecordUpdate(with_join_stamp(ACTIVE, "p3", JOIN_STAMP + 1)), sender="p2")

    effects = node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert not effects.actions(fx.Start)


def test_P53_join_order_is_ignored_once_the_database_hibernates() -> None:
    """The member has stopped waiting for an order, and no Raft group runs that it could join."""
    node = requesting_candidate()
    order = order_for_latest_request(node, P4_NOMINATED)
    later = P4_NOMINATED.version._replace(epoch=JOIN_STAMP + 1)
    node.receive(ms.RecordUpdate(P4_NOMINATED.at(later, "hibernating")), sender="p1")

    effects = node.receive(order, sender="p1")

    assert not effects.actions(fx.Start)


def test_P53_syncing_member_ignores_a_join_order() -> None:
    """Until the sync is over, the node cannot tell whether the order matches the newest record."""
    node = member_without_data()
    node.receive(ms.RollbackNotice(store="", life=2, process="", promised=0), sender="p4")
    assert node.state.syncing

    effects = node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert "copy begun" not in effects.logged


def test_P51_join_order_is_ignored_while_the_node_makes_two_other_copies() -> None:
    """Two is the limit. The node goes on sending requests later, and the leader repeats its
    order."""
    node = requesting_candidate()
    node.advance(12 * limits.REBUILD_REPEAT)  # Its last request is now too old to count as a copy.
    begin_copy_of_other_database(node, 1)
    begin_copy_of_other_database(node, 2)

    effects = node.receive(order_for_latest_request(node, P4_NOMINATED), sender="p1")

    assert "copy begun" not in effects.logged
    assert node.time_until("rebuild") is not None


def test_P62_joining_as_a_new_voter_clears_the_lost_promises() -> None:
    """The member rejects requests that name an older list of members from now on, so whatever it
    has promised before no longer matters."""
    node = ready_node("p3")
    node.receive(ms.RecordUpdate(ACTIVE), sender="p1")
    node.rqlited_exits("data_missing")
    node.advance(FIRST_BACKOFF)

    effects = node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert f"forgotten/{DATABASE}" in effects.deleted_keys


def test_P62_voter_that_resumes_its_copy_requests_its_lost_promises_at_once() -> None:
    """Its join stamp is not new, so the lost promises still matter. It counts in quorums from now
    on, so it should recover them soon."""
    marks = rows.Joining(DATABASE, JOIN_STAMP), rows.Forgotten(DATABASE)
    node = ready_node("p3", *member_rows(P3_READMITTED), *marks, hibernation_timeout=0)

    node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    assert node.advance(0).recipients(ms.LostPromisesRequest) == ["p1", "p2"]
    assert DATABASE in node.state.forgotten


def test_P62_candidate_that_copies_without_a_vote_keeps_its_promises_marked_as_lost() -> None:
    """Only joining as a voter under a new list of members makes the lost promises harmless."""
    nominated = record_with_candidate_p4(members=("p1",))
    node = requesting_candidate(nominated)

    effects = node.receive(order_for_latest_request(node, nominated), sender="p1")

    assert not effects.action(fx.Start).votes
    assert DATABASE in node.state.forgotten


# --- the copy -------------------------------------------------------------------------------------


def test_P54_member_serves_and_notifies_the_others_when_its_copy_is_complete() -> None:
    """Until they get its status, the other members count this one as having no data."""
    node = copying_member()

    effects = node.rqlited_becomes_ready(applied=LEADER_INDEX)

    assert effects.action(fx.Gate).open
    assert f"joining/{DATABASE}" in effects.deleted_keys
    assert effects.recipients(ms.ReplicaStatus) == ["p1", "p2"]
    assert effects.sent_one(ms.ReplicaStatus).state != "absent"


@pytest.mark.parametrize(
    ("ok", "applied", "serves"),
    [(True, LEADER_INDEX, True), (True, LEADER_INDEX - 1, False), (False, LEADER_INDEX, False)],
    ids=["caught up", "one entry behind", "probe failed"],
)
def test_P54_copy_is_polled_until_it_has_applied_the_leaders_index(
    ok: bool, applied: int, serves: bool
) -> None:
    """Before that, the copy may lack writes that were acknowledged before it joined."""
    node = copying_member()
    assert not node.rqlited_becomes_ready(applied=0).actions(fx.Gate)
    assert node.advance(limits.REPROBE).actions(fx.Probe)

    node.probe_returns(ok=ok, applied=applied)

    assert node.replica.gate.open == serves


def test_P54_probe_completes_no_copy_of_a_replica_that_is_not_waking() -> None:
    """Only a waking replica may go on to serve."""
    node = copying_member()
    node.rqlited_becomes_ready(applied=0)
    node.advance(limits.REPROBE)
    # This stands for a sleep that has begun during the probe, and has left rqlited running.
    node.replica.state = "hibernating"

    effects = node.probe_returns(applied=LEADER_INDEX)

    assert "copy complete" not in effects.logged


def test_P54_restart_after_a_complete_copy_does_not_wait_for_the_leaders_index() -> None:
    """The index of the join order applies only while the copy is incomplete."""
    node = copying_member()
    node.rqlited_becomes_ready(applied=LEADER_INDEX)
    node.advance(limits.MIN_HEALTHY_UPTIME)
    node.rqlited_exits("crashed")

    effects = node.rqlited_becomes_ready(applied=0)

    assert effects.action(fx.Gate).open


@pytest.mark.parametrize(("applied", "extended"), [(40, False), (41, True)])
def test_copy_gets_more_time_only_when_it_has_applied_more_of_the_log(
    applied: int, extended: bool
) -> None:
    """A long log must not make the copy miss its deadline, but a copy that hangs has to miss it."""
    node = copying_member()
    node.rqlited_becomes_ready(applied=40)
    node.advance(limits.REPROBE)
    node.probe_returns(applied=40)
    node.advance(limits.COPY_HOLD)

    effects = node.probe_returns(applied=applied)

    assert bool(effects.sent(ms.WakeProgress)) == extended
    assert (node.time_until("wake") == limits.COPY_WINDOW) == extended


@pytest.mark.parametrize(("applied", "probes"), [(LEADER_INDEX - 1, False), (LEADER_INDEX, True)])
def test_P52_member_handles_another_join_request_only_once_its_own_copy_is_complete(
    applied: int, probes: bool
) -> None:
    """Only a member that serves may change the members. Its first step is a probe, which shows
    whether it leads."""
    node = copying_member()
    node.rqlited_becomes_ready(applied=applied)

    effects = node.receive(ms.JoinRequest(DATABASE, "token", offer=member("p2")), sender="p2")

    assert bool(effects.actions(fx.Probe)) == probes


def test_P51_second_member_stops_and_requests_a_vote_when_its_copy_is_complete() -> None:
    """Once it votes, nothing can be written without it, so it copies without a vote first. Its
    second request names the copy's join stamp, so that the copy is kept."""
    nominated = record_with_candidate_p4(members=("p1",))
    node = requesting_candidate(nominated)
    node.receive(order_for_latest_request(node, nominated), sender="p1")
    as_voter = with_join_stamp(record(phase="active", members=("p1", "p4")), "p4", JOIN_STAMP)
    as_voter = evolve(as_voter, stamp=Stamp(1, JOIN_STAMP, 1))

    complete = node.rqlited_becomes_ready(applied=LEADER_INDEX)
    stopped = node.rqlited_exits("stopped") + node.advance(0)
    ordered = node.receive(order_for_latest_request(node, as_voter), sender="p1")

    assert "copy ready" in complete.logged
    assert complete.actions(fx.Terminate)
    assert stopped.sent_one(ms.JoinRequest).offer == member("p4", join=JOIN_STAMP)
    assert ordered.action(fx.Start).mode == "restart"
    assert ordered.action(fx.Start).votes
    assert not node.replica.membership.copied


@pytest.mark.parametrize(
    ("cause", "lost", "kept"),
    [
        ("crashed", "missing", True),
        ("disk", "missing", True),
        ("data_foreign", "foreign", True),
        ("data_missing", "missing", False),
    ],
)
def test_P54_incomplete_copy_is_kept_after_an_exit_unless_its_data_is_gone(
    cause: str, lost: str, kept: bool
) -> None:
    """The member may have voted under the copy's node id, or hold entries that others lack."""
    node = copying_member()

    node.rqlited_exits(cause)

    assert node.replica.membership.lost == lost
    assert (f"joining/{DATABASE}" in node.store) == kept


def test_P38_incomplete_copy_that_has_diverged_is_forgotten() -> None:
    """Its directory is set aside, so nothing is left to resume under its join stamp."""
    node = copying_member()
    # This stands for two comparisons in which the replica has differed from the others.
    node.replica.sleep.diverged = True

    effects = node.rqlited_exits("crashed")

    assert f"joining/{DATABASE}" in effects.deleted_keys
    assert node.replica.membership.lost == "missing"


def test_P54_incomplete_copy_is_forgotten_after_five_crashed_starts() -> None:
    """The copy then counts as damaged, and resuming it would only crash again."""
    node = copying_member()
    while node.replica.process.failures < limits.DAMAGED - 1:
        node.rqlited_exits("crashed")
        node.advance(limits.RESTART_BACKOFF << node.replica.process.failures)
        node.receive(order_for_latest_request(node, P3_READMITTED), sender="p1")

    effects = node.rqlited_exits("crashed")

    assert f"joining/{DATABASE}" in effects.deleted_keys
    assert node.replica.membership.lost == "damaged"


def test_P54_incomplete_copy_of_one_of_two_voters_is_kept_however_often_it_crashes() -> None:
    """The other voter is no majority, and a candidate does not count. So nobody could admit this
    member again."""
    stored = record(phase="active", members=("p1", "p3"), candidates=("p4",))
    node = member_without_data(stored)
    admitted = with_join_stamp(stored, "p3", JOIN_STAMP)
    node.receive(order_for_latest_request(node, admitted), sender="p1")

    for _ in range(limits.DAMAGED):
        node.rqlited_exits("crashed")
        assert node.advance(limits.RESTART_BACKOFF << node.replica.process.failures).actions(
            fx.Start
        )

    assert f"joining/{DATABASE}" in node.store
    assert node.replica.membership.lost == "missing"


# --- a later record -------------------------------------------------------------------------------


def test_P53_rqlited_is_stopped_once_when_a_record_changes_its_node_id() -> None:
    """Two leaders have admitted the member at once, and the other one has won, so the Raft group
    rejects this process. Its exit will cause the next start, so no backoff is set."""
    node = copying_member()
    same_id = with_join_stamp(P3_READMITTED, "p2", JOIN_STAMP + 1)
    other_id = with_join_stamp(P3_READMITTED, "p3", JOIN_STAMP + 2)

    assert not node.receive(ms.RecordUpdate(same_id), sender="p2").actions(fx.Terminate)
    assert node.receive(ms.RecordUpdate(other_id), sender="p2").actions(fx.Terminate)
    assert node.time_until("backoff") is None
    assert node.receive(ms.RecordUpdate(other_id), sender="p2").is_empty


def test_P53_serving_member_closes_its_gate_when_a_record_changes_its_node_id() -> None:
    """No query may reach an rqlited that the Raft group rejects."""
    node = serving_member("p3")

    effects = node.receive(ms.RecordUpdate(P3_READMITTED), sender="p2")

    assert not effects.action(fx.Gate).open
    assert effects.actions(fx.Terminate)


def test_P53_member_withdraws_from_a_sleep_when_a_record_changes_its_node_id() -> None:
    """The process that would vote for the sleep is being stopped."""
    node = draining_member("p3")

    effects = node.receive(ms.RecordUpdate(P3_READMITTED), sender="p2")

    assert effects.actions(fx.Terminate)
    assert node.replica.sleep.stage == "awake"


def test_P53_replaced_member_reroutes_its_clients_and_removes_its_replica_after_the_exit() -> None:
    """A list omits a member only after its voter has left the Raft group, so its data is not
    needed. Its clients get no error, because the other members serve them."""
    node = starting_member()
    node.client_requests()
    replaced = record(phase="active", epoch=9, members=("p1", "p2", "p4"), stamp=Stamp(1, 9, 0))

    first = node.receive(ms.RecordUpdate(replaced), sender="p1")
    repeated = node.receive(ms.RecordUpdate(replaced), sender="p2")

    assert first.action(fx.Route).request == 1
    assert not first.actions(fx.Answer)
    assert not node.replica.waiters
    assert first.actions(fx.Terminate)
    assert repeated.is_empty
    assert node.rqlited_exits("stopped").actions(fx.RemoveReplica)
