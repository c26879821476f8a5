"""What a node does with a record or a status that another node sends (P4, P6, P33, P53).

The database has the members p1, p2 and p3, and its record is of ``EPOCH``, which is 5. The node
under test is p3, and p1 coordinates and leads the Raft group, unless a test says otherwise. p4 and
p5 are no members. To *fence* an epoch is to promise it to nobody. A list of members has a version
of its own, its ``Stamp``: (generation, epoch, sequence). A *sleep* is a hibernation, and a *wake*
ends it. A *probe* reads the state of the local rqlited, including the voters of its Raft group.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Stamp, Version
from tests.protocol.cluster.states import JOIN_EPOCH, leader_that_is_storing_new_members
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

STAMP_OF_EPOCH_9 = Stamp(generation=1, epoch=9, sequence=0)
LIST_OF_EPOCH_9 = record(phase="active", epoch=9, stamp=STAMP_OF_EPOCH_9)
P4_IN_PLACE_OF_P3 = record(
    phase="active", epoch=9, members=("p1", "p2", "p4"), stamp=STAMP_OF_EPOCH_9
)
FOUR_REPLICAS = Preference(change=1, replicas=4)


def member_that_stopped_for_a_sleep() -> ScriptedNode:
    """Return p3 after its rqlited has exited for the sleep of ``SLEEP_EPOCH``. No record of that
    sleep has arrived yet."""
    node = member_that_voted_to_sleep("p3")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=-1), sender="p1")
    assert node.rqlited_exits("stopped").sent(ms.SleepReport)
    return node


# --- nodes that are behind ------------------------------------------------------------------------


def test_P4_older_record_is_answered_with_the_members_status() -> None:
    """The status has the newest record, so the sender catches up at once."""
    node = serving_member("p3")

    effects = node.receive(ms.RecordUpdate(record(phase="active", epoch=EPOCH - 1)), sender="p1")

    assert effects.recipients(ms.ReplicaStatus) == ["p1"]
    assert effects.sent_one(ms.ReplicaStatus).record == node.record


@pytest.mark.parametrize("epoch", [EPOCH, 9], ids=["same version", "newer version"])
def test_P4_current_record_is_not_answered(epoch: int) -> None:
    """The sender has missed nothing, and the member already serves as the record says."""
    node = serving_member("p3")

    effects = node.receive(ms.RecordUpdate(record(phase="active", epoch=epoch)), sender="p1")

    assert effects.messages == effects.all_actions == effects.logged == []


@pytest.mark.parametrize(
    "message", [ms.RecordUpdate(record()), ms.WakeIntent(DATABASE, EPOCH)], ids=["record", "wake"]
)
def test_P20_message_about_a_dropped_database_is_answered_with_dropped(message: ms.Message) -> None:
    """The sender has missed the drop, and would go on using the database."""
    node = hibernating_member("p3")
    node.receive(ms.Dropped(DATABASE), sender="p1")

    effects = node.receive(message, sender="p2")

    assert effects.messages == [("p2", ms.Dropped(DATABASE))]


def test_P20_node_that_is_no_member_ignores_the_wake_of_a_living_database() -> None:
    """That p4 has no replica does not mean that the database was dropped."""
    node = ready_node("p4", record())

    assert node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p2").is_empty


def test_P4_replica_status_is_sent_to_any_node_that_requests_it() -> None:
    """By p3's record p5 is no member, and the status lets it learn that."""
    node = hibernating_member("p3")

    effects = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p5")

    assert effects.recipients(ms.ReplicaStatus) == ["p5"]
    assert effects.sent_one(ms.ReplicaStatus).record == record()


@pytest.mark.parametrize(
    ("name", "stored"),
    [("p3", member_rows(record())), ("p4", (record(),))],
    ids=["on a member", "on a node without a replica"],
)
def test_P4_record_in_a_status_is_merged_even_if_its_sender_is_no_member(
    name: str, stored: tuple[object, ...]
) -> None:
    """A record is valid whoever passes it on, and may be news that this node has missed."""
    node = ready_node(name, *stored)
    newer = record(epoch=9)

    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent", record=newer), sender="p5")

    assert node.record == newer


def test_P2_new_epoch_exceeds_the_highest_promise_that_a_member_reported() -> None:
    """A lower epoch would be rejected. A member without data counts here too, but p4 does not,
    because it is no member."""
    node = waking_member("p3")
    node.rqlited_becomes_ready()
    node.receive(ms.ReplicaStatus(DATABASE, promised=9, state="absent"), sender="p1")
    node.receive(ms.ReplicaStatus(DATABASE, promised=7, state="active"), sender="p2")
    node.receive(ms.ReplicaStatus(DATABASE, promised=20, state="active"), sender="p4")

    # Neither p1 nor p2 records the wake, so it becomes p3's turn.
    effects = node.advance(2 * limits.RANK_DELAY)

    assert effects.sent_one(ms.PromiseRequest).epoch == 10


def test_P71_unknown_record_written_by_the_nodes_own_store_stops_it() -> None:
    """p3's store has written in epoch 9, but does not remember promising it. So the store was
    rolled back, and may have forgotten acknowledged writes."""
    node = serving_member("p3")
    own_write = record(phase="active", version=Version(1, epoch=9, sequence=0, writer="s3"))

    effects = node.receive(ms.RecordUpdate(own_write), sender="p1")

    assert effects.action(fx.Halt).rolled_back


# --- following a wake -----------------------------------------------------------------------------


def test_P33_hibernating_member_wakes_for_a_newer_active_record() -> None:
    """It has missed the wake. As in any wake, it fences the epoch after that of the sleep."""
    node = hibernating_member("p3")

    effects = node.receive(ms.RecordUpdate(record(phase="active", epoch=9)), sender="p1")

    assert node.replica.state == "waking"
    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, EPOCH + 1, holder="")]


def test_P33_stopped_member_wakes_only_for_an_active_record_newer_than_its_sleep() -> None:
    """Only a record of a later epoch shows that the others run the database again."""
    node = member_that_stopped_for_a_sleep()

    same = node.receive(ms.RecordUpdate(record(phase="active", epoch=SLEEP_EPOCH)), sender="p1")
    newer = node.receive(ms.RecordUpdate(record(phase="active", epoch=9)), sender="p1")

    assert same.messages == same.all_actions == same.logged == []
    assert node.replica.state == "waking"
    fenced = rows.EpochPromise(DATABASE, SLEEP_EPOCH + 1, holder="")
    assert newer.stored(rows.EpochPromise) == [fenced]


@pytest.mark.parametrize("state", ["waking", "active", "idle"])
def test_P33_member_follows_a_running_member_at_low_priority_even_without_room(state: str) -> None:
    """The others cannot hibernate the database again until it has run here. But no client has
    requested this start, so it does not go before those that clients wait for."""
    node = hibernating_member("p3", max_databases=0)

    node.receive(ms.ReplicaStatus(DATABASE, promised=EPOCH + 1, state=state), sender="p1")

    assert node.replica.state == "waking"
    assert not node.replica.process.requested


# --- following a sleep during a start -------------------------------------------------------------


def test_P33_start_is_abandoned_for_a_later_sleep() -> None:
    """The others have woken and stopped again meanwhile, so this start would get no quorum."""
    node = waking_member("p3")

    effects = node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=9)), sender="p1")

    assert effects.actions(fx.Terminate)


def test_P33_start_is_abandoned_for_a_sleep_whose_epoch_the_member_promised() -> None:
    """A promise of an epoch above the record's would keep the start going. A promise of the
    record's own epoch does not, because the member has made it for that very sleep."""
    node = waking_member("p3")
    node.receive(ms.PromiseRequest(DATABASE, 9, "sleep", node.record.stamp), sender="p1")

    effects = node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=9)), sender="p1")

    assert effects.actions(fx.Terminate)


def test_P33_start_goes_on_despite_a_later_sleep_if_a_client_waits() -> None:
    """The client needs the database, so the others have to wake again instead."""
    node = waking_member("p3")
    node.client_requests()

    effects = node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=9)), sender="p1")

    assert effects.messages == effects.all_actions == effects.logged == []


@pytest.mark.parametrize(
    ("phase", "epoch"),
    [("hibernating", EPOCH), ("active", 9)],
    ids=["the sleep that this wake ends", "a later wake"],
)
def test_P33_start_goes_on_if_the_record_shows_no_later_sleep(phase: str, epoch: int) -> None:
    """The other members are waking or awake too, and may need this one for a quorum."""
    node = waking_member("p3")

    effects = node.receive(ms.RecordUpdate(record(phase=phase, epoch=epoch)), sender="p1")

    assert effects.messages == effects.all_actions == effects.logged == []


def test_P33_member_without_data_abandons_its_wake_even_for_a_record_of_the_same_sleep() -> None:
    """It can only get a copy from members that run, and is of no use for their quorum."""
    node = waking_member("p3")
    node.rqlited_exits("data_missing")
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p1")
    assert node.replica.state == "waking"

    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=EPOCH)), sender="p1")

    assert node.replica.state == "hibernating"


def test_P33_later_sleep_cancels_the_restart_after_a_failed_start() -> None:
    """Otherwise the end of the backoff would start the rqlited of a hibernating database."""
    node = waking_member("p3")
    node.rqlited_exits("crashed")

    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=9)), sender="p1")

    assert not node.advance(limits.RESTART_BACKOFF_MAX).actions(fx.Start)


# --- quarantines and drops ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "stored"),
    [("p3", member_rows(record())), ("p4", (record(),))],
    ids=["on a member", "on a node without a replica"],
)
def test_P15_waiting_clients_fail_at_once_on_a_quarantine(
    name: str, stored: tuple[object, ...]
) -> None:
    """A quarantined database stays stopped until an operator decides, so the wake cannot end."""
    node = ready_node(name, *stored)
    assert node.client_requests().sent(ms.WakeIntent)

    effects = node.receive(ms.RecordUpdate(record(phase="quarantined")), sender="p1")

    assert effects.action(fx.Answer).problem == "instance-failed"


def test_R8_record_of_a_later_epoch_deletes_the_prepared_drop_row() -> None:
    """Such a record aborts the drop, and the row would keep the replica stopped after a restart."""
    node = hibernating_member("p3")
    prepare = ms.PrepareDrop(DATABASE, EPOCH + 1, until=node.now + limits.DROP_FRESH)
    assert node.receive(prepare, sender="p1").stored(rows.PreparedDrop)

    effects = node.receive(ms.RecordUpdate(record(epoch=9)), sender="p1")

    assert f"withdrawn/{DATABASE}" in effects.deleted_keys


# --- lists of members -----------------------------------------------------------------------------


def test_P53_replaced_member_reroutes_its_clients_and_removes_its_data_after_the_exit() -> None:
    """Its voter has left Raft before any list omits it, so the others have all writes."""
    node = waking_member("p3")
    node.client_requests()

    replaced = node.receive(ms.RecordUpdate(P4_IN_PLACE_OF_P3), sender="p1")
    exited = node.rqlited_exits("stopped")

    assert replaced.action(fx.Route).request == 1
    assert replaced.actions(fx.Terminate)
    assert replaced.actions(fx.Forget)
    assert not replaced.actions(fx.RemoveReplica)
    assert exited.actions(fx.RemoveReplica)


def test_P53_member_stays_if_the_list_without_it_is_older_than_its_own() -> None:
    """Lists are ordered by their stamps, not by the versions of the records that carry them."""
    node = waking_member("p3", record(stamp=Stamp(generation=1, epoch=10, sequence=0)))

    effects = node.receive(ms.RecordUpdate(P4_IN_PLACE_OF_P3), sender="p1")

    assert effects.messages == effects.all_actions == effects.logged == []


def test_P61_synced_node_starts_a_replica_when_a_record_names_it() -> None:
    """The database is awake, and counts on p4 as a member."""
    node = ready_node("p4", record())

    node.receive(ms.RecordUpdate(P4_IN_PLACE_OF_P3), sender="p1")

    assert node.replica.state == "waking"


def test_P61_syncing_node_adopts_a_membership_as_soon_as_it_has_synced() -> None:
    """Until then the record may be out of date. Nobody sends it again, so p4 has to act by itself
    when the sync ends."""
    node = ScriptedNode("p4", record())
    node.boot()

    node.receive(ms.RecordUpdate(P4_IN_PLACE_OF_P3), sender="p1")
    assert not node.state.replicas

    node.sync_with("p1")
    node.sync_with("p2")
    node.advance(0)
    assert node.replica.state == "waking"


@pytest.mark.parametrize(
    ("epoch", "holder"), [(8, "p2"), (9, "p1")], ids=["an older epoch", "this epoch to the sender"]
)
def test_P6_member_stores_a_list_that_its_promise_allows_and_keeps_the_promise(
    epoch: int, holder: str
) -> None:
    """The member has promised nothing that supersedes p1's epoch 9, so it counts for the majority
    that makes the list valid."""
    node = serving_member("p3")
    node.receive(ms.PromiseRequest(DATABASE, epoch, "replace", node.record.stamp), sender=holder)

    effects = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender="p1")

    assert effects.sent_one(ms.MembersStored).stored
    assert node.record.stamp == STAMP_OF_EPOCH_9
    assert not effects.stored(rows.EpochPromise)


@pytest.mark.parametrize(
    ("epoch", "holder", "sender"),
    [
        pytest.param(10, "p1", "p1", id="a newer epoch"),
        pytest.param(9, "p2", "p1", id="this epoch to another member"),
        pytest.param(9, "p1", "p4", id="the sender is no member"),
    ],
)
def test_P6_member_rejects_a_list_that_its_promise_supersedes(
    epoch: int, holder: str, sender: str
) -> None:
    """The holder of the promise relies on the members that it knew, so the sender must not change
    them in epoch 9."""
    node = serving_member("p3")
    node.receive(ms.PromiseRequest(DATABASE, epoch, "replace", node.record.stamp), sender=holder)

    response = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender=sender).sent_one(
        ms.MembersStored
    )

    assert not response.stored
    assert response.status.record.stamp == record().stamp


@pytest.mark.parametrize(("fenced", "stored"), [(8, True), (9, False)], ids=["older", "the same"])
def test_P6_member_stores_a_list_only_if_its_epoch_is_above_the_fenced_one(
    fenced: int, stored: bool
) -> None:
    """A member accepts no list of an epoch that it has fenced. Here the restart of its rqlited
    fences the epoch after the promised one."""
    node = serving_member("p3")
    node.receive(ms.PromiseRequest(DATABASE, fenced - 1, "replace", node.record.stamp), sender="p1")
    node.rqlited_exits("crashed")
    assert node.replica.epochs.promise == rows.EpochPromise(DATABASE, fenced, holder="")

    effects = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender="p1")

    assert effects.sent_one(ms.MembersStored).stored == stored


def test_P6_member_rejects_a_list_if_it_has_a_newer_one() -> None:
    """The merge keeps the newer list, so the member has not stored the one that was requested."""
    node = serving_member("p3")
    newer = evolve(LIST_OF_EPOCH_9, stamp=Stamp(generation=1, epoch=9, sequence=1))
    node.receive(ms.RecordUpdate(newer), sender="p1")

    response = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender="p1").sent_one(
        ms.MembersStored
    )

    assert not response.stored
    assert response.status.record.stamp == newer.stamp


def test_P6_P61_syncing_member_answers_a_list_only_with_its_status() -> None:
    """A syncing node takes part in no decision."""
    node = ScriptedNode("p3", *member_rows(record()))
    node.boot()

    effects = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender="p1")

    assert [type(message) for _, message in effects.messages] == [ms.ReplicaStatus]
    assert node.record == record()


def test_P6_node_without_a_replica_answers_a_list_only_with_its_status() -> None:
    """It has no promise to check the list against, so it cannot count for the majority."""
    node = ready_node("p4", record())

    effects = node.receive(ms.StoreMembers(LIST_OF_EPOCH_9), sender="p1")

    assert [type(message) for _, message in effects.messages] == [ms.ReplicaStatus]
    assert node.record == record()


# --- repairs by the leader ------------------------------------------------------------------------


def test_R44_leader_that_lacks_a_replica_probes_when_the_wake_is_recorded() -> None:
    """A repair begins with a probe. It begins at once, because the database may be asleep again
    before the next poll. p3 leads here."""
    node = waking_member("p3", record(preference=FOUR_REPLICAS))
    node.rqlited_reports(ip.LeaderChanged, leader=member("p3").node_id(DATABASE))
    before_the_record = node.rqlited_becomes_ready(leader=True)

    active = record(phase="active", epoch=9, preference=FOUR_REPLICAS)
    effects = node.receive(ms.RecordUpdate(active), sender="p1")

    assert not before_the_record.actions(fx.Probe)
    assert not effects.action(fx.Probe).strong
    assert "replacing" in effects.logged


def test_R44_leader_that_lacks_a_replica_probes_when_it_is_ready_after_the_record() -> None:
    """A repair begins with a probe. It begins at once, because the database may be asleep again
    before the next poll. p3 leads here."""
    node = waking_member("p3", record(preference=FOUR_REPLICAS))
    active = record(phase="active", epoch=9, preference=FOUR_REPLICAS)
    node.receive(ms.RecordUpdate(active), sender="p1")

    effects = node.rqlited_becomes_ready(leader=True)

    assert effects.actions(fx.Probe)


def test_R44_record_with_the_same_phase_and_wanted_replicas_causes_no_further_probe() -> None:
    """The leader p3 has looked for repairs at the wake, and this record brings no new reason to."""
    node = serving_member("p3", record(phase="active", preference=FOUR_REPLICAS), leader="p3")

    later = record(phase="active", epoch=9, preference=FOUR_REPLICAS)
    effects = node.receive(ms.RecordUpdate(later), sender="p1")

    assert effects.messages == effects.all_actions == effects.logged == []


def test_P52_any_probe_of_the_leader_detects_a_stray_voter() -> None:
    """A voter that the record does not list counts in every Raft majority, and never responds. So
    even the idle check of a busy leader, here p3, begins its removal."""
    node = serving_member("p3", leader="p3")
    node.advance(node.config.hibernation_timeout)
    node.worker_reports_queries()

    effects = node.probe_returns(voters=(*node.replica.process.voters, "stray"))

    assert effects.sent_one(ms.PromiseRequest).purpose == "replace"


def test_P52_join_order_counts_as_obeyed_only_by_the_joiners_own_promise() -> None:
    """The leader p1 has ordered p3 to join, and must not end the change early, because members join
    one at a time. p3 fences the order's epoch when it obeys, so only a status of p3 with at least
    that epoch shows that it has."""
    node = leader_that_is_storing_new_members()
    stored = node.receive(ms.MembersStored(DATABASE, JOIN_EPOCH, stored=True), sender="p2")
    assert stored.recipients(ms.JoinOrder) == ["p3"]

    node.receive(ms.ReplicaStatus(DATABASE, promised=99, state="active"), sender="p2")
    node.receive(ms.ReplicaStatus(DATABASE, promised=JOIN_EPOCH - 1, state="active"), sender="p3")
    assert node.replica.membership.change is not None
    assert node.time_until("change") == limits.JOIN_LEASE

    node.receive(ms.ReplicaStatus(DATABASE, promised=JOIN_EPOCH, state="active"), sender="p3")
    assert node.replica.membership.change is None
    assert node.time_until("change") is None
