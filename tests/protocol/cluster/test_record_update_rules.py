"""What a member does with a record that another node sends (P4, P6, P33, P53)."""

from __future__ import annotations

from protocol import effects as fx
from protocol.wire import messages as ms
from protocol.wire.records import Stamp
from tests.protocol import stories
from tests.protocol.circumstances import (
    FULL,
    SYNCING,
    comes,
    exits,
    member,
    passes,
    prepare_drop,
    recorded,
    wanted,
)
from tests.protocol.moments import (
    Trial,
    both,
    but,
    database,
    message_with,
    node,
)
from tests.protocol.situations import (
    AWAITED,
    AWAKE_BY_RECORD,
    CLIENT,
    NO_COPY,
    SLEEP,
    active,
    after,
    asleep,
    fenced,
    outside,
    promised,
    queries,
    ready,
    record_of,
    record_update,
    rows,
    sample,
    sends,
    starting,
    step,
    stopped,
    woken,
)


def without_me(_trial: Trial, old: tuple[ms.Member, ...]) -> tuple[ms.Member, ...]:
    return tuple(member for member in old if member.peer != "p2")


NEWER = Stamp(1, 9, 0)


def test_P4_record_update_is_answered_only_if_its_sender_is_behind() -> None:
    same = record_update("active", 1)
    earlier = message_with(record=but(version=lambda _, old: old._replace(epoch=0)))
    assert active(same, earlier).recipients(ms.ReplicaStatus) == ["p1"]
    assert not active(same).emitted
    assert not active(record_update("active", 9)).emitted


def test_P20_message_about_a_dropped_database_is_answered_with_dropped() -> None:
    old = record_of(asleep())
    for message in (ms.RecordUpdate(old), ms.WakeIntent(old.incarnation, SLEEP)):
        assert asleep(sends("p1", ms.Dropped)).take(comes("p3", message)).recipients(
            ms.Dropped
        ) == ["p3"]
    assert not outside(sends("p3", ms.WakeIntent, SLEEP)).emitted


def test_P2_new_epoch_exceeds_the_highest_promise_that_a_member_reported() -> None:
    trial = woken()
    for sender, state, epoch in (("p1", "absent", 9), ("p3", "active", 5), ("p4", "active", 20)):
        trial.take(sends(sender, ms.ReplicaStatus, epoch, state))
    assert trial.take(passes("activate")).first(ms.PromiseRequest).epoch == 10


def test_P53_member_leaves_only_for_a_newer_list_and_reroutes_its_clients() -> None:
    replaced = record_update("active", 9, members=without_me, stamp=NEWER)
    trial = starting(replaced, AWAITED)
    assert trial.first(fx.Route).request == CLIENT
    assert {"Terminate", "Forget"} <= trial.emitted
    assert "RemoveReplica" not in trial.emitted
    assert "RemoveReplica" in trial.take(exits("stopped")).emitted
    assert not starting(replaced, recorded(stamp=Stamp(1, 10, 0))).emitted


def test_P15_waiting_clients_fail_at_once_on_a_quarantine() -> None:
    for trial in (starting(queries()), outside(queries())):
        assert (
            trial.take(record_update("quarantined", SLEEP)).first(fx.Answer).problem
            == "instance-failed"
        )


def test_P33_member_wakes_for_an_active_record_newer_than_its_sleep() -> None:
    assert not stopped(record_update("active", SLEEP)).emitted
    for trial in (
        stopped(record_update("active", 9)),
        asleep(record_update("active", 9), database(sleep__stage="awake")),
    ):
        assert (trial.replica.state, fenced(trial)) == ("waking", SLEEP + 1)


def test_P33_start_is_abandoned_for_a_later_sleep_unless_a_client_waits() -> None:
    later, same = record_update("hibernating", 9), record_update("hibernating", SLEEP)
    assert "Terminate" in starting(later).emitted
    assert "Terminate" in starting(same, NO_COPY).emitted
    assert not starting(same).emitted
    assert not starting(later, AWAITED).emitted
    assert starting(exits()).take(later).due("backoff") is None


def test_P6_member_list_is_stored_unless_its_epoch_or_stamp_is_superseded() -> None:
    store = record_update("active", 9, ms.StoreMembers, stamp=NEWER)
    for promise in (promised(8, "p3"), promised(9, "p1")):
        trial = active(store, promise)
        assert trial.first(ms.MembersStored).stored
        assert (rows(trial)["record"].stamp, "promise" in rows(trial)) == (NEWER, False)
    for why in (promised(9), promised(9, "p3"), promised(10, "p1"), recorded(stamp=Stamp(1, 9, 1))):
        answer = active(store, why).first(ms.MembersStored)
        assert not answer.stored
        assert answer.status.record.stamp != NEWER
    assert "MembersStored" not in active(store, SYNCING).emitted
    assert outside(store).emitted == {"ReplicaStatus"}


def test_R44_missing_replica_is_probed_for_once_member_and_record_are_awake() -> None:
    lacks = both(wanted(4), database(leader=True))
    assert not woken(lacks, record_update("active", 4)).first(fx.Probe).strong
    assert "Probe" in starting(ready(leader=True), lacks, AWAKE_BY_RECORD).emitted
    assert active(lacks, record_update("active", 4)).emitted == {"replacing"}


def test_P33_start_is_abandoned_for_a_sleep_whose_epoch_the_member_promised() -> None:
    assert "Terminate" in starting(record_update("hibernating", 9), promised(9, "p1")).emitted
    assert not starting(record_update("active", 9)).emitted


def test_P33_member_follows_a_running_member_at_low_priority_even_without_room() -> None:
    for state in ("waking", "active", "idle"):
        trial = asleep(sends("p1", ms.ReplicaStatus, SLEEP + 1, state), FULL)
        assert (trial.replica.state, trial.replica.process.requested) == ("waking", False)


def test_P4_replica_status_is_sent_to_any_node_and_its_record_is_merged() -> None:
    notified = asleep(sends("p5", ms.ReplicaStatusRequest)).first(ms.ReplicaStatus)
    for situation in (stopped, after(stories.falls_asleep, "p4")):
        assert rows(situation(comes("p5", notified)))["record"] == notified.record


def test_P52_join_order_counts_as_obeyed_only_by_the_joiners_own_promise() -> None:
    trial = step(stories.rebuilt, "p1", "JoinOrder").when(database(reported=99))
    epoch = trial.first(ms.JoinOrder).record.version.epoch
    assert trial.take(sends("p3", ms.ReplicaStatus, epoch - 1, "active")).due("change")
    assert trial.take(message_with(promised=epoch)).due("change") is None


def test_P61_node_adopts_a_membership_as_soon_as_it_has_synced() -> None:
    named = both(member("p3", peer="p4"), record_update("active", 9))
    assert outside(named).replica.state == "waking"
    trial = outside(named, SYNCING)
    assert not trial.state.replicas
    assert trial.take(passes("synced"), node(syncing=False)).replica.state == "waking"


def test_P71_unknown_record_written_by_the_nodes_own_store_stops_it() -> None:
    own = but(version=lambda trial, old: old._replace(writer=trial.state.store))
    assert "Halt" in active(record_update("active", 9), message_with(record=own)).emitted


def test_R8_record_of_a_later_epoch_deletes_the_prepared_drop_row() -> None:
    trial = asleep(prepare_drop("p1", 5), promised(5, "p1"))
    assert rows(trial.take(record_update("hibernating", 9)))["withdrawn"] is None


def test_P52_any_probe_of_the_leader_detects_a_stray_voter() -> None:
    seen = sample(leader=True, voters=(*active().replica.process.voters, "stray"))
    assert active(seen).first(ms.PromiseRequest).purpose == "replace"
