"""What a node does while it cannot be sure of its own promises, or of its directory (P1, P6, P62).

The database has the members p1, p2 and p3, and has reached ``EPOCH``. p1 coordinates, and leads the
Raft group. A node that learns that it has lost an earlier store takes a new store id, and syncs
again. It lists its databases in ``state.forgotten``, with the epochs that the other members have
reported so far, and promises nothing for a database that is listed there.

An epoch is like a ballot number of Paxos. To *fence* an epoch is to promise it to nobody
(``holder=""``). A *candidate* is listed in the record, but has not joined the Raft group yet.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Record, Stamp
from tests.protocol.cluster.states import leader_that_is_storing_new_members, syncing_node
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, identity_row, member, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    idle_member,
    ready_node,
    serving_member,
)

STORE_WAS_LOST = ms.RollbackNotice(store="", life=2, process="", promised=0)
"""The sender knows of a second store of the receiver, so the receiver's store is out of date."""
PROMISES_REQUEST = ms.LostPromisesRequest((DATABASE,))


def highest_promise(epoch: int) -> ms.LostPromisesResponse:
    """Return a member's report that it has promised nothing above this epoch."""
    return ms.LostPromisesResponse((ms.HighestPromise(DATABASE, epoch),))


def member_that_has_lost_its_promises(stored: Record | None = None) -> ScriptedNode:
    """Return the hibernating member p3 after it has taken a new store id, and has synced again. No
    other member has reported its promises yet."""
    node = hibernating_member("p3", stored)
    node.receive(STORE_WAS_LOST, sender="p1")
    for peer in node.peers:
        node.sync_with(peer)
    node.advance(0)
    assert node.state.forgotten == {DATABASE: {}}
    assert not node.state.syncing
    return node


def leader_that_has_requested_an_epoch_for_a_repair() -> ScriptedNode:
    """Return the leader p1 after it has requested ``EPOCH + 1``, in order to remove a voter that
    the record does not list."""
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout)
    node.worker_reports_queries()
    effects = node.probe_returns(voters=(*node.replica.process.voters, "stray"))
    assert effects.sent_one(ms.PromiseRequest).epoch == EPOCH + 1
    return node


def rejection(epoch: int, *, promised: int) -> ms.PromiseResponse:
    """Return the rejection of ``epoch`` by a member that has promised a higher one."""
    status = ms.ReplicaStatus(DATABASE, promised, "active", ready=True)
    return ms.PromiseResponse(DATABASE, epoch, granted=False, status=status)


# --- the loss of a store --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("remembered", "promised", "lost"),
    [
        pytest.param(limits.TRAIL, 0, False, id="full trail"),
        pytest.param(limits.TRAIL - 1, 0, True, id="trail with room"),
        pytest.param(limits.TRAIL, 99, True, id="full trail, but more promises"),
    ],
)
def test_P62_process_older_than_the_stored_trail_is_not_taken_for_a_lost_store(
    remembered: int, promised: int, lost: bool
) -> None:
    """The *trail* lists the last processes that ran on a store. A peer may remember one that has
    dropped out of a full trail. But if the trail has room, or that process made more promises than
    this store has counted, it must have run on another store, which is lost."""
    # The boot adds the last process to the stored trail.
    trail = tuple(rows.ProcessMark(str(number), promised=0) for number in range(remembered - 1))
    node = syncing_node(identity_row("p1", trail=trail, promised=7))

    notice = ms.RollbackNotice(store="", life=1, process="long ago", promised=promised)
    effects = node.receive(notice, sender="p2")

    assert ("store lost" in effects.logged) == lost


def test_P62_loss_of_the_store_fences_the_promise_and_discards_the_sync() -> None:
    """The lost store may have promised a higher epoch, so no coordinator may rely on the promise
    that this one has. The directories that were merged before must be merged again."""
    node = serving_member("p3")

    effects = node.receive(STORE_WAS_LOST, sender="p4")

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, EPOCH, holder="")]
    assert not node.state.synced


def test_P62_loss_of_the_store_ends_a_change_of_members() -> None:
    """The change rests on a promise of that store, and its deadline would end the next change."""
    node = leader_that_is_storing_new_members()
    assert node.time_until("change")

    node.receive(STORE_WAS_LOST, sender="p4")

    assert node.replica.membership.change is None
    assert node.time_until("change") is None
    assert node.replica.epochs.promise.holder == ""


def test_P62_loss_of_the_store_ends_the_request_of_an_epoch() -> None:
    """The round rests on a promise of that store, and its deadline would end the next round."""
    node = serving_member("p1")
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    assert node.time_until("promise")

    node.receive(STORE_WAS_LOST, sender="p4")

    assert node.replica.epochs.round is None
    assert node.time_until("promise") is None
    assert node.replica.epochs.promise.holder == ""


def test_P62_loss_of_the_store_ends_a_proposed_sleep() -> None:
    """The proposal rests on a promise of that store, and its deadline would end the next sleep."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    status = ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle", ready=True)
    node.receive(
        ms.PromiseResponse(DATABASE, SLEEP_EPOCH, granted=True, status=status), sender="p2"
    )
    assert node.time_until("votes")

    node.receive(STORE_WAS_LOST, sender="p4")

    assert node.replica.sleep.round is None
    assert node.time_until("votes") is None
    assert node.replica.epochs.promise.holder == ""


# --- reporting promises to a member that has lost its own -----------------------------------------


def test_P62_member_reports_its_promise_if_that_is_above_the_record() -> None:
    """The requester may have promised that epoch too, although no record was written in it."""
    node = hibernating_member("p1")
    node.receive(ms.PromiseRequest(DATABASE, 9, "wake", node.record.stamp), sender="p2")

    effects = node.receive(PROMISES_REQUEST, sender="p3")

    assert effects.messages == [("p3", highest_promise(epoch=9))]


def test_P62_member_reports_the_epoch_of_the_record_if_that_is_above_its_promise() -> None:
    """A majority has promised that epoch without this member, so the requester may have."""
    node = hibernating_member("p1")
    node.receive(ms.RecordUpdate(record(epoch=9)), sender="p2")

    effects = node.receive(PROMISES_REQUEST, sender="p3")

    assert effects.messages == [("p3", highest_promise(epoch=9))]


def test_P62_promises_are_reported_only_to_members() -> None:
    """Only members promise epochs, so p4 has none to recover."""
    node = hibernating_member("p1")

    assert node.receive(PROMISES_REQUEST, sender="p4").is_empty


def test_P62_member_that_has_lost_its_own_promises_reports_none() -> None:
    """Its report might be too low, and the requester would then promise an epoch a second time."""
    node = member_that_has_lost_its_promises()

    assert node.receive(PROMISES_REQUEST, sender="p2").is_empty


def test_P62_member_that_has_only_the_record_reports_no_promises() -> None:
    """Without a replica it does not know what it has promised."""
    node = ready_node("p1", record())

    assert node.receive(PROMISES_REQUEST, sender="p3").is_empty


# --- recovering lost promises ---------------------------------------------------------------------


def test_P62_member_fences_the_highest_epoch_that_the_other_members_report() -> None:
    """A coordinator promises an epoch to itself first. So whichever epoch p3 has promised and
    forgotten, its coordinator reports one that is at least as high."""
    node = member_that_has_lost_its_promises()

    node.receive(highest_promise(epoch=9), sender="p1")
    effects = node.receive(highest_promise(epoch=7), sender="p2")

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, epoch=9, holder="")]
    assert not node.state.forgotten


def test_P62_request_is_repeated_to_the_members_that_have_not_reported() -> None:
    """A majority is not enough, because the missing member may hold the lost promise."""
    node = member_that_has_lost_its_promises()
    node.receive(highest_promise(epoch=7), sender="p1")

    effects = node.advance(limits.SYNC_TIMEOUT)

    assert effects.recipients(ms.LostPromisesRequest) == ["p2"]
    assert node.state.forgotten == {DATABASE: {"p1": 7}}


def test_P62_reports_of_half_the_members_suffice_if_their_number_is_even() -> None:
    """Any two majorities of four members share two, so one member may forget its promises."""
    node = member_that_has_lost_its_promises(record(members=("p1", "p2", "p3", "p4")))

    node.receive(highest_promise(epoch=7), sender="p1")
    assert DATABASE in node.state.forgotten

    node.receive(highest_promise(epoch=9), sender="p2")
    assert DATABASE not in node.state.forgotten


def test_P62_promises_are_recovered_only_when_the_node_has_synced() -> None:
    """Until then its record may lack members, whose reports it would need too."""
    node = hibernating_member("p3")
    node.receive(STORE_WAS_LOST, sender="p1")

    node.receive(highest_promise(epoch=7), sender="p1")
    node.receive(highest_promise(epoch=9), sender="p2")
    assert DATABASE in node.state.forgotten

    for peer in node.peers:
        node.sync_with(peer)
    node.advance(0)
    assert DATABASE not in node.state.forgotten


def test_P62_member_that_was_removed_meanwhile_recovers_no_promises() -> None:
    """Only members promise epochs. p3 keeps its replica just until its rqlited has exited."""
    node = serving_member("p3")
    node.receive(STORE_WAS_LOST, sender="p1")
    for peer in node.peers:
        node.sync_with(peer)
    without_p3 = record(phase="active", epoch=9, members=("p1", "p2"), stamp=Stamp(1, 9, 0))
    node.receive(ms.RecordUpdate(without_p3), sender="p1")

    node.receive(highest_promise(epoch=9), sender="p1")
    node.receive(highest_promise(epoch=9), sender="p2")

    assert DATABASE in node.state.forgotten


def test_P6_P62_candidate_promises_nothing_even_when_all_members_have_reported() -> None:
    """A candidate does not count before it is ordered to join the Raft group."""
    node = ready_node("p3")
    nominated = record(phase="active", members=("p1", "p2"), candidates=("p3",))
    node.receive(ms.RecordUpdate(nominated), sender="p1")

    node.receive(highest_promise(epoch=7), sender="p1")
    node.receive(highest_promise(epoch=9), sender="p2")

    assert DATABASE in node.state.forgotten


@pytest.mark.parametrize(
    ("join", "recovers"),
    [(0, True), (4, False)],
    ids=["one of the first members", "admitted in epoch 4"],
)
def test_P6_P62_member_without_data_recovers_its_promises_unless_it_awaits_a_join_order(
    join: int, recovers: bool
) -> None:
    """``join`` is the epoch in which a later member was admitted. If p3 was admitted so, but has
    not begun to copy the data, it promises nothing until the leader orders it to join."""
    node = ready_node("p3")
    members = (member("p1"), member("p2"), member("p3", join=join))
    node.receive(ms.RecordUpdate(evolve(record(phase="active"), members=members)), sender="p1")
    node.rqlited_exits("data_missing")

    node.receive(highest_promise(epoch=7), sender="p1")
    effects = node.receive(highest_promise(epoch=9), sender="p2")

    assert ("promises recovered" in effects.logged) == recovers
    assert (DATABASE not in node.state.forgotten) == recovers


def test_P62_report_of_a_node_that_is_no_member_is_ignored() -> None:
    """Only members hold epochs, so p4 can say nothing about the lost promises."""
    node = member_that_has_lost_its_promises()

    node.receive(highest_promise(epoch=9), sender="p4")

    assert node.state.forgotten == {DATABASE: {}}


def test_P62_report_is_ignored_by_a_member_that_knows_its_promises() -> None:
    """A late or repeated report must not raise the promise of a member that needs none."""
    node = hibernating_member("p3")

    assert node.receive(highest_promise(epoch=9), sender="p1").is_empty
    assert not node.state.forgotten


def test_P62_report_is_ignored_if_the_database_was_dropped_meanwhile() -> None:
    """The replica is gone, so there is no promise left to recover."""
    node = member_that_has_lost_its_promises()
    node.receive(ms.Dropped(DATABASE), sender="p1")

    assert node.receive(highest_promise(epoch=9), sender="p1").is_empty
    assert not node.state.forgotten.get(DATABASE)


# --- an epoch that is lost to another member ------------------------------------------------------


def test_P1_leader_waits_for_the_third_member_after_one_rejection() -> None:
    """p3 is live, and its promise would still make a majority."""
    node = leader_that_has_requested_an_epoch_for_a_repair()

    effects = node.receive(rejection(EPOCH + 1, promised=20), sender="p2")

    assert "epoch lost" not in effects.logged
    assert not effects.messages


def test_P1_leader_retries_once_after_losing_the_epoch_of_a_repair() -> None:
    """With p3 down, one rejection decides. The leader takes the next epoch at once while its rival
    waits, so that they do not collide again. After a second loss the repair is planned anew."""
    node = leader_that_has_requested_an_epoch_for_a_repair()
    node.peer_goes_down("p3")

    first_loss = node.receive(rejection(EPOCH + 1, promised=20), sender="p2")
    second_loss = node.receive(rejection(21, promised=30), sender="p2")

    assert first_loss.sent_one(ms.PromiseRequest).epoch == 21
    assert "epoch lost" in second_loss.logged
    assert not second_loss.messages
    assert node.replica.membership.change is None


# --- data that belongs to no replica --------------------------------------------------------------


def test_orphaned_data_is_removed_only_when_the_node_has_synced() -> None:
    """A syncing node's directory may be out of date, so it removes nothing, even after the grace
    period."""
    places = (("myapp_users", DATABASE),)
    node = syncing_node()
    node.receive(ms.Dropped(DATABASE), sender="p2")
    node.step(ip.DataFound, places)
    node.advance(limits.ORPHAN_GRACE)

    while_syncing = node.step(ip.DataFound, places)
    node.sync_with("p2")
    node.sync_with("p3")
    after_the_sync = node.step(ip.DataFound, places)

    assert not while_syncing.actions(fx.RemoveReplica)
    assert after_the_sync.action(fx.RemoveReplica).incarnation == DATABASE
