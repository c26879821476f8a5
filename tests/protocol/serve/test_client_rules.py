"""When a client is served, waits, is routed elsewhere, or reads the sealed replica (P34, P35)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire.records import Seal, Stamp
from tests.protocol import stories
from tests.protocol.circumstances import (
    FULL,
    OUTBID,
    SYNCING,
    comes,
    down,
    exits,
    instead,
    passes,
    recorded,
    without,
)
from tests.protocol.moments import (
    both,
    database,
    given,
    message_with,
    node,
    plus,
)
from tests.protocol.situations import (
    ALONE,
    AWAITED,
    AWAKE_BY_RECORD,
    CLIENT,
    NO_COPY,
    SLEEP,
    TWO_WORKERS,
    actions,
    active,
    asleep,
    gets,
    outside,
    permitted,
    promised,
    queries,
    reads,
    ready,
    record_of,
    record_update,
    sends,
    settings,
    snapshotting,
    starting,
    step,
    stopped,
    stopping,
)

OTHERS_DOWN = both(down("p1"), down("p3"))
ALL_DOWN = both(OTHERS_DOWN, down("p2"))


@pytest.mark.parametrize("state", ["active", "idle", "replacing", "creating", "waking", "dropping"])
def test_client_waits_while_rqlited_is_not_serving(state: str) -> None:
    trial = active(queries(), database(state=state, process__state="stopping"))
    assert (trial.emitted, trial.replica.waiters) == (set(), [CLIENT])


def test_R38_each_client_gets_one_answer() -> None:
    trial = starting(queries(1)).take(queries(2)).take(ready())
    assert (actions(trial, fx.Answer), trial.replica.waiters) == ([fx.Answer(1), fx.Answer(2)], [])
    ended = active(queries(), database(state="quarantined"))
    assert [answer.problem for answer in actions(ended, fx.Answer)] == ["instance-failed"]
    assert not snapshotting(queries(1)).take(queries(2)).emitted


@pytest.mark.parametrize("lost", ["missing", "damaged", "foreign", "unhealthy"])
def test_member_without_a_usable_replica_routes_to_the_other_members(lost: str) -> None:
    unusable = both(queries(), AWAKE_BY_RECORD, database(lost=lost))
    assert [hop.peer for hop in starting(unusable, without("p3")).first(fx.Route).hops] == ["p1"]
    assert starting(unusable, ALONE).replica.waiters == [CLIENT]


def test_waiting_clients_are_rerouted_when_the_replica_is_missing() -> None:
    for cause in (
        both(exits("data_missing"), AWAKE_BY_RECORD),
        both(record_update("active", 4), NO_COPY),
    ):
        trial = starting(cause, AWAITED)
        assert (trial.first(fx.Route).request, trial.replica.waiters) == (CLIENT, [])


def test_stalled_member_keeps_its_client_if_no_other_member_is_live() -> None:
    assert active(queries(elsewhere=True)).emitted == {"Route"}
    assert active(queries(elsewhere=True), OTHERS_DOWN).first(fx.Answer).problem is None


def test_R1_R23_only_a_local_writer_creates_the_name_again_after_a_drop() -> None:
    drop = sends("p1", ms.Dropped)
    prepared = database(state="dropping", drop__epoch=3)
    for client, effect in ((queries(), "CreateRequest"), (queries(creates=False), "LookupRequest")):
        for trial in (asleep(client, prepared), outside(client)):
            assert trial.take(drop).emitted & {"CreateRequest", "LookupRequest"} == {effect}
    trial = asleep(queries(forwarded=True), prepared).take(drop)
    assert trial.first(fx.Answer).problem == "not-a-member"


def test_R23_read_waits_for_a_creation_that_this_node_requested() -> None:
    assert not outside(queries(1, "new")).take(queries(2, "new", creates=False)).emitted


@pytest.mark.parametrize("creates", [True, False])
def test_client_of_an_unknown_name_is_routed_when_the_record_arrives(
    creates: bool,
) -> None:
    trial = step(stories.created, "p4", on=ms.CreateRequest).when(queries(creates=creates))
    trial.take(comes("p1", ms.RecordUpdate(record_of(active()))))
    assert (trial.first(fx.Route).request, trial.state.lookups) == (CLIENT, set())


def test_wait_for_remote_members_times_out_with_its_cause() -> None:
    for why, problem in ((both(), "wake-timeout"), (ALL_DOWN, "members-unheard")):
        trial = outside(queries(1), why, settings(wake_deadline=SECOND))
        assert not trial.take(queries(2), given(now=plus(1))).emitted
        assert trial.due("seek") == SECOND - 1
        trial.take(gets(ip.Tick), given(now=plus(SECOND - 1)))
        assert [answer.problem for answer in actions(trial, fx.Answer)] == [problem] * 2
    assert not outside(queries(), AWAKE_BY_RECORD, ALL_DOWN).emitted


def test_stale_records_and_heartbeats_do_not_restart_a_wake() -> None:
    beat = step(stories.woken, "p4", on=ms.Heartbeat).when().given
    for old in (
        record_update("active", 1),
        record_update("hibernating", SLEEP),
        comes(beat.sender, beat.message),
    ):
        assert "WakeIntent" not in outside(queries()).take(old).emitted
        assert "WakeIntent" not in starting(queries(), NO_COPY).take(old).emitted
    trial = outside(queries(), AWAKE_BY_RECORD, ALL_DOWN).take(comes(beat.sender, beat.message))
    assert (trial.first(fx.Route).request, trial.due("seek")) == (CLIENT, None)


def test_member_with_a_restored_replica_serves_the_clients_that_waited_for_others() -> None:
    trial = starting(queries(), NO_COPY).take(ready()).take(record_update("hibernating", SLEEP))
    assert trial.first(fx.Answer) == fx.Answer(CLIENT)


def test_P34_replica_is_read_asleep_only_if_it_matches_the_recorded_seal() -> None:
    assert permitted(asleep(reads())).first(fx.SealedCopy).open
    for seal in (Seal(9, 6), Seal(SLEEP, 7)):
        trial = stopped(record_update("hibernating", seal.epoch, seal=seal))
        assert not trial.take(reads()).first(fx.SealedCopy).open
    # The runtime honours a permit only for a file that it was ordered to keep.
    assert "KeepCopy" in stopping(exits("stopped"), given(wal_empty=True)).emitted
    assert "KeepCopy" not in stopping(exits("killed")).emitted


def test_P34_start_waits_for_the_sealed_readers_of_every_worker() -> None:
    trial = permitted(asleep(reads(1), TWO_WORKERS))
    permitted(trial.take(reads(2))).take(queries())
    closed = actions(trial, fx.SealedCopy)
    assert [(sealed.worker, sealed.open) for sealed in closed] == [(1, False), (2, False)]
    assert "Start" not in trial.emitted
    done = instead(ip.SealedAck, worker=2, generation=closed[1].generation, in_flight=0)
    assert not trial.take(gets(ip.WorkerLeft, 1)).emitted
    for flaw in (given(in_flight=1), given(generation=plus(-1)), given(incarnation="dropped")):
        assert not trial.take(done, flaw).emitted
    assert "Start" in trial.take(done).emitted


def test_P35_freshness_proof_serves_only_readers_that_arrived_before_it_began() -> None:
    trial = asleep(reads(1), TWO_WORKERS)
    first = sends("p1", ms.CurrentResponse, trial.first(ms.CurrentRequest).number, True)
    assert trial.due("current") == limits.CURRENT_TIMEOUT
    trial.take(reads(2)).take(first)
    assert [(sealed.worker, sealed.open) for sealed in actions(trial, fx.SealedCopy)] == [(1, True)]
    second = message_with(number=trial.first(ms.CurrentRequest).number)
    assert not trial.take(first).emitted
    trial.take(second)
    assert [(sealed.worker, sealed.open) for sealed in actions(trial, fx.SealedCopy)] == [(2, True)]
    assert (trial.replica.gate.current, trial.due("current")) == (None, None)


def test_P35_freshness_request_names_the_seal_and_is_denied_by_any_higher_promise() -> None:
    question = asleep(reads(), OUTBID, recorded(stamp=Stamp(1, 1, 0))).first(ms.CurrentRequest)
    assert (question.epoch, question.stamp) == (SLEEP, (1, 1, 0))
    sleeps_again = both(promised(9), database(sleep__stage="stopping", sleep__epoch=9))
    for why in (promised(SLEEP + 1), sleeps_again):
        assert not asleep(comes("p1", question), why).first(ms.CurrentResponse).asleep


def test_P35_wake_cancels_the_freshness_proof_and_notifies_all_waiting_readers() -> None:
    trial = asleep(reads(1), TWO_WORKERS).take(reads(2)).take(queries())
    notified = [(sealed.worker, sealed.open) for sealed in actions(trial, fx.SealedCopy)]
    assert (notified, trial.due("current")) == ([(1, False), (2, False)], None)


def test_R39_background_wake_after_a_read_starts_all_members_if_there_is_room() -> None:
    assert {"WakeIntent", "Start"} <= asleep(passes("behind")).emitted
    assert asleep(passes("behind"), FULL).replica.state == "hibernating"


def test_R39_read_wakes_nothing_if_the_node_of_another_member_is_full() -> None:
    full = node(peers=lambda _, old: old | {"p3": evolve(old["p3"], full=True)})
    assert "WakeIntent" not in asleep(passes("behind"), full).emitted


def test_R39_slow_members_do_not_make_a_read_wake_its_database() -> None:
    trial = asleep(reads())
    number = trial.first(ms.CurrentRequest).number
    assert trial.take(passes("current")).emitted == {"CurrentRequest"}
    trial.take(sends("p1", ms.CurrentResponse, number, True))
    assert trial.first(fx.SealedCopy).open


def test_R39_read_stops_waiting_for_members_that_never_respond() -> None:
    trial = asleep(reads())
    trial.replica.gate.current.begun -= limits.CURRENT_LONGEST
    assert not trial.take(passes("current")).first(fx.SealedCopy).open


def test_client_is_routed_only_to_members_that_have_sent_a_heartbeat() -> None:
    never_reached = node(peers=lambda _, old: {"p3": old["p3"]})
    hops = outside(queries(), AWAKE_BY_RECORD, never_reached).first(fx.Route).hops
    assert [hop.peer for hop in hops] == ["p3"]


def test_P61_work_deferred_while_syncing_runs_when_the_sync_ends() -> None:
    synced = both(passes("synced"), node(syncing=False))
    assert "CreateRequest" in outside(queries(name="new"), SYNCING).take(synced).emitted
    found = gets(ip.DataFound, (("myapp_old", "0000000000000000-1-00000000"),))
    assert outside(found, SYNCING).take(synced).recipients(ms.SyncWant)
