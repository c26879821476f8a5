"""Whether a client is served, waits, is sent on, or reads the sealed copy (F51, F93, P34, P35)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire.records import Seal, Stamp
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    FULL,
    HOUR,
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
from tests.protocol.rules.moments import (
    ago,
    both,
    database,
    given,
    message_with,
    node,
    plus,
)
from tests.protocol.rules.serving.situations import (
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
def test_F12_a_client_waits_while_the_process_does_not_serve(state: str) -> None:
    trial = active(queries(), database(state=state, process__state="stopping"))
    assert (trial.emitted, trial.replica.waiters) == (set(), [CLIENT])


def test_R38_each_client_gets_one_answer() -> None:
    trial = starting(queries(1)).take(queries(2)).take(ready())
    assert (actions(trial, fx.Answer), trial.replica.waiters) == ([fx.Answer(1), fx.Answer(2)], [])
    ended = active(queries(), database(state="quarantined"))
    assert [one.problem for one in actions(ended, fx.Answer)] == ["instance-failed"]
    assert not snapshotting(queries(1)).take(queries(2)).emitted


@pytest.mark.parametrize("lost", ["missing", "damaged", "foreign", "unhealthy"])
def test_F54_a_member_without_a_usable_copy_names_the_others_if_there_are_any(lost: str) -> None:
    unusable = both(queries(), AWAKE_BY_RECORD, database(lost=lost))
    assert [hop.peer for hop in starting(unusable, without("p3")).first(fx.Route).hops] == ["p1"]
    assert starting(unusable, ALONE).replica.waiters == [CLIENT]


def test_F54_clients_that_wait_are_sent_on_when_the_copy_is_missing() -> None:
    for cause in (
        both(exits("data_missing"), AWAKE_BY_RECORD),
        both(record_update("active", 4), NO_COPY),
    ):
        trial = starting(cause, AWAITED)
        assert (trial.first(fx.Route).request, trial.replica.waiters) == (CLIENT, [])


def test_F160_a_member_that_stands_still_keeps_its_client_if_nobody_else_serves() -> None:
    assert active(queries(elsewhere=True)).emitted == {"Route"}
    assert active(queries(elsewhere=True), OTHERS_DOWN).first(fx.Answer).problem is None


def test_R1_R23_after_a_drop_only_a_writer_of_this_node_creates_the_name_again() -> None:
    drop = sends("p1", ms.Dropped)
    prepared = database(state="dropping", drop__epoch=3)
    for client, effect in ((queries(), "CreateRequest"), (queries(creates=False), "LookupRequest")):
        for trial in (asleep(client, prepared), outside(client)):
            assert trial.take(drop).emitted & {"CreateRequest", "LookupRequest"} == {effect}
    trial = asleep(queries(forwarded=True), prepared).take(drop)
    assert trial.first(fx.Answer).problem == "not-a-member"


def test_R23_a_read_waits_for_a_creation_that_this_node_has_asked_for() -> None:
    assert not outside(queries(1, "new")).take(queries(2, "new", creates=False)).emitted


@pytest.mark.parametrize("creates", [True, False])
def test_F14_F203_a_client_of_an_unknown_name_is_sent_on_when_its_record_comes(
    creates: bool,
) -> None:
    trial = step(stories.created, "p4", on=ms.CreateRequest).when(queries(creates=creates))
    trial.take(comes("p1", ms.RecordUpdate(record_of(active()))))
    assert (trial.first(fx.Route).request, trial.state.lookups) == (CLIENT, set())


def test_F51_a_wait_for_other_nodes_ends_at_its_deadline_and_says_why() -> None:
    for why, problem in ((both(), "wake-timeout"), (ALL_DOWN, "members-unheard")):
        trial = outside(queries(1), why, settings(wake_deadline=SECOND))
        assert not trial.take(queries(2), given(now=plus(1))).emitted
        assert trial.due("seek") == SECOND - 1
        trial.take(gets(ip.Tick), given(now=plus(SECOND - 1)))
        assert [one.problem for one in actions(trial, fx.Answer)] == [problem] * 2
    assert not outside(queries(), AWAKE_BY_RECORD, ALL_DOWN).emitted


def test_F51_neither_old_news_nor_a_heartbeat_begins_a_wait_anew() -> None:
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


def test_F112_a_member_whose_copy_is_back_serves_those_who_waited_for_the_others() -> None:
    trial = starting(queries(), NO_COPY).take(ready()).take(record_update("hibernating", SLEEP))
    assert trial.first(fx.Answer) == fx.Answer(CLIENT)


def test_P34_only_the_copy_of_this_very_seal_is_read() -> None:
    copy = asleep(reads()).first(fx.SealedCopy)
    assert (copy.open, copy.proven) == (True, False)
    for seal in (Seal(9, 6), Seal(SLEEP, 7)):
        trial = stopped(record_update("hibernating", seal.epoch, seal=seal))
        assert not trial.take(reads()).first(fx.SealedCopy).open
    killed = stopping(exits("killed")).take(
        record_update("hibernating", SLEEP, seal=Seal(SLEEP, 6))
    )
    assert not killed.take(reads()).first(fx.SealedCopy).open


def test_P34_a_start_waits_for_the_readers_of_every_worker() -> None:
    trial = asleep(reads(1), TWO_WORKERS).take(reads(2)).take(queries())
    closed = actions(trial, fx.SealedCopy)
    assert [(one.worker, one.open) for one in closed] == [(1, False), (2, False)]
    assert "Start" not in trial.emitted
    done = instead(ip.SealedAck, worker=2, generation=closed[1].generation, in_flight=0)
    assert not trial.take(gets(ip.WorkerLeft, 1)).emitted
    for flaw in (given(in_flight=1), given(generation=plus(-1)), given(incarnation="dropped")):
        assert not trial.take(done, flaw).emitted
    assert "Start" in trial.take(done).emitted


def test_P35_a_proof_serves_only_those_who_asked_before_it_began() -> None:
    trial = asleep(reads(1, current=True), TWO_WORKERS)
    first = sends("p1", ms.CurrentResponse, trial.first(ms.CurrentRequest).number, True)
    assert trial.due("current") == limits.CURRENT_TIMEOUT
    trial.take(reads(2, current=True)).take(first)
    assert [(one.worker, one.proven) for one in actions(trial, fx.SealedCopy)] == [(1, True)]
    second = message_with(number=trial.first(ms.CurrentRequest).number)
    assert not trial.take(first).emitted
    trial.take(second)
    assert [(one.worker, one.proven) for one in actions(trial, fx.SealedCopy)] == [(2, True)]
    assert (trial.replica.gate.current, trial.due("current")) == (None, None)


def test_P35_the_question_names_the_seal_and_any_promise_above_it_is_a_no() -> None:
    question = asleep(reads(current=True), OUTBID, recorded(stamp=Stamp(1, 1, 0))).first(
        ms.CurrentRequest
    )
    assert (question.epoch, question.stamp) == (SLEEP, (1, 1, 0))
    sleeps_again = both(promised(9), database(sleep__stage="stopping", sleep__epoch=9))
    for why in (promised(SLEEP + 1), sleeps_again):
        assert not asleep(comes("p1", question), why).first(ms.CurrentResponse).asleep


def test_P35_a_wake_ends_the_proof_and_tells_all_who_wait() -> None:
    trial = asleep(reads(1, current=True), TWO_WORKERS).take(reads(2, current=True)).take(queries())
    notified = [(one.worker, one.open) for one in actions(trial, fx.SealedCopy)]
    assert (notified, trial.due("current")) == ([(1, False), (2, False)], None)


def test_R39_the_wake_behind_a_read_calls_all_members_if_there_is_room() -> None:
    assert {"WakeIntent", "Start"} <= asleep(passes("behind")).emitted
    assert asleep(passes("behind"), FULL).replica.state == "hibernating"


def test_F53_the_age_of_a_copy_counts_from_the_vote_and_that_of_its_sleep_from_the_exit() -> None:
    trial = stopping(exits("stopped"), given(wal_empty=True), database(voted_at=ago(HOUR)))
    trial.take(
        record_update("hibernating", SLEEP, seal=Seal(SLEEP, trial.replica.sleep.snapshot_index))
    ).take(reads())
    assert (
        trial.first(fx.SealedCopy).current_at
        == trial.replica.sleep.slept_at - HOUR
        == trial.now - HOUR
    )


def test_F93_a_client_is_sent_only_to_members_that_were_heard_and_serve() -> None:
    never_reached = node(peers=lambda _, old: {"p3": old["p3"]})
    hops = outside(queries(), AWAKE_BY_RECORD, never_reached).first(fx.Route).hops
    assert [hop.peer for hop in hops] == ["p3"]


def test_P61_what_had_to_wait_while_the_node_listened_is_done_when_that_ends() -> None:
    synced = both(passes("synced"), node(syncing=False))
    assert "CreateRequest" in outside(queries(name="new"), SYNCING).take(synced).emitted
    found = gets(ip.DataFound, (("myapp_old", "0000000000000000-1-00000000"),))
    assert outside(found, SYNCING).take(synced).recipients(ms.SyncWant)
