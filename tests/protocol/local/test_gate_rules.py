"""When the gates of a database open and close, and when the database counts as used (P30, R41)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire.records import Preference
from tests.protocol import stories
from tests.protocol.circumstances import (
    CLOSING,
    HOUR,
    exits,
    passes,
    wanted,
)
from tests.protocol.moments import (
    Change,
    Trial,
    ago,
    both,
    database,
    given,
    plus,
)
from tests.protocol.situations import (
    TWO_WORKERS,
    acks,
    active,
    asleep,
    closing,
    following,
    gets,
    idle,
    queries,
    ready,
    record_update,
    sample,
    sends,
    settings,
    sleeps_after,
    uses,
    voted,
    woken,
)


def poll(trial: Trial, *changes: Change) -> Trial:
    """Let the idle timer expire, and deliver the status that the node then reads from rqlited."""
    return trial.take(passes("idle")).take(sample(), *changes)


UNUSED = database(last_used=ago(HOUR))


def test_new_worker_receives_each_gate_that_is_open_or_awaits_acknowledgement() -> None:
    for situation in (active, closing, voted, following):
        trial = situation(gets(ip.WorkerJoined, 2))
        gate = trial.first(fx.Gate)
        assert (gate.worker, gate.open, gate.http) == (
            2,
            situation is active,
            trial.replica.process.http,
        )
    assert asleep(gets(ip.WorkerJoined, 2)).emitted == {"Keys", "TrustGateways"}


def test_P30_each_gate_change_needs_its_own_acknowledgements() -> None:
    swings = (closing(), closing(queries()))
    closed, reopened = (trial.first(fx.Gate).generation for trial in swings)
    assert idle().replica.gate.generation < closed < reopened
    assert closing().emitted == following().emitted == {"Gate"}
    assert not closing(acks(), given(generation=plus(1))).emitted


def test_P30_exiting_worker_removes_only_its_own_gate_acknowledgement() -> None:
    assert "Probe" in closing(acks(), TWO_WORKERS).take(gets(ip.WorkerLeft, 2)).emitted
    trial = closing(acks(2), TWO_WORKERS).take(gets(ip.WorkerLeft, 2))
    assert not trial.take(gets(ip.WorkerJoined, 2)).take(acks()).emitted


@pytest.mark.parametrize("report", [uses(2, in_flight=1), acks(2, in_flight=1)])
def test_query_is_in_flight_until_its_own_worker_finishes_or_exits(report: Change) -> None:
    for ending in (uses(2, count=0), acks(2), gets(ip.WorkerLeft, 2)):
        for worker, state in ((2, "idle"), (1, "active")):
            trial = active(report, TWO_WORKERS).take(ending, given(worker=worker))
            assert poll(trial, UNUSED).replica.state == state
    assert poll(active(report), UNUSED).replica.state == "idle", "this worker has left before"
    assert not active(report, given(incarnation="dropped")).emitted


def test_queries_in_flight_are_forgotten_when_rqlited_exits() -> None:
    trial = active(uses(in_flight=1)).take(exits()).take(ready())
    assert poll(trial, UNUSED).replica.state == "idle"


def test_R41_query_makes_an_idle_replica_active_and_notifies_the_coordinator() -> None:
    long_query = poll(idle(), database(in_flight={1: 1}))
    for trial in (idle(queries()), idle(uses()), idle(uses(count=0, in_flight=1)), long_query):
        assert (trial.replica.state, trial.replica.sleep.last_used) == ("active", trial.now)
        assert not trial.first(ms.IdleUpdate).idle
        assert "sleep vetoed" not in trial.emitted
    assert not idle(uses(count=0)).emitted
    assert not active(uses()).emitted


def test_R9_idle_polling_follows_the_databases_own_timeout() -> None:
    assert poll(active(), sleeps_after(HOUR)).due("idle") == HOUR // 4
    assert poll(idle(), sleeps_after(HOUR)).due("idle") == HOUR // 4
    assert poll(active(), sleeps_after(0)).due("idle") is None
    assert poll(active(), UNUSED, sleeps_after(HOUR + SECOND)).due("idle") == SECOND
    trial = poll(active(), UNUSED, sleeps_after(SECOND), settings(hibernation_timeout=0))
    assert trial.replica.state == "idle"


def test_R9_only_a_changed_timeout_reschedules_the_idle_poll_of_an_open_gate() -> None:
    longer = record_update("active", 1, preference=Preference(1, "", HOUR))
    trial = active(longer)
    assert trial.due("idle") == HOUR // 4
    assert trial.take(given(now=plus(1))).due("idle") == HOUR // 4 - 1
    assert closing(longer).due("idle") is None


def test_sleep_request_shortens_the_idle_timeout_temporarily() -> None:
    order = both(sends("p1", ms.SleepRequest, 60 * SECOND), sleeps_after(24 * HOUR))
    trial = active(order).take(sample())
    assert (trial.replica.state, trial.due("idle")) == ("active", limits.PROBE_RETRY)
    for waited, state in (
        (limits.SLEEP_REQUEST_TTL - 1, "idle"),
        (limits.SLEEP_REQUEST_TTL + 1, "active"),
    ):
        assert poll(active(order), given(now=plus(waited)), UNUSED).replica.state == state
    assert idle(order).emitted == {"Probe"}


def test_operators_sleep_request_outlasts_a_failed_attempt_and_then_expires() -> None:
    order = both(sends("p1", ms.SleepRequest, 0), sleeps_after(24 * HOUR))
    for waited, state in (
        (2 * limits.SLEEP_REQUEST_TTL, "idle"),
        (limits.SLEEP_ORDER + 1, "active"),
    ):
        assert poll(active(order), given(now=plus(waited)), UNUSED).replica.state == state


def test_database_stays_awake_for_a_missing_replica_unless_sleep_is_requested() -> None:
    lacks = both(UNUSED, wanted(4))
    trial = poll(woken(), lacks)
    assert (trial.replica.state, trial.due("idle")) == ("replacing", stories.TIMEOUT // 4)
    assert poll(trial, database(requested_until=ago(-SECOND))).replica.state == "idle"


def test_rqlited_restart_preserves_the_time_of_last_use() -> None:
    for since, unused in ((SECOND, SECOND), (2 * HOUR, HOUR)):
        trial = woken(exits(), sleeps_after(HOUR), database(last_used=ago(since)))
        assert trial.take(ready()).replica.sleep.last_used == trial.now - unused


def test_P30_counter_sample_is_used_only_while_the_gate_is_open() -> None:
    for why in (CLOSING, database(state="waking"), database(process__state="stopping")):
        assert poll(idle(), given(ok=False), why).due("idle") is None


def test_only_the_latest_successful_probe_updates_leader_and_voters() -> None:
    trial = active(passes("idle"))
    earlier = given(token=trial.first(fx.Probe).token)
    assert not poll(trial, UNUSED, earlier).emitted
    for ok, known in ((True, (False, ("new",))), (False, (True, active().replica.process.voters))):
        seen = poll(active(), database(leader=True), given(ok=ok, voters=("new",))).replica
        assert (seen.process.leader, seen.process.voters) == known


def test_idle_member_reports_at_each_poll_until_a_sleep_round_starts() -> None:
    assert poll(idle()).first(ms.IdleUpdate).idle
    assert not poll(idle(), database(sleep__round=SleepRound(9))).emitted


def test_wait_for_a_missing_replica_counts_from_the_last_start() -> None:
    trial = asleep(queries()).take(ready())
    assert poll(trial, UNUSED, wanted(4)).replica.state == "replacing"
    assert poll(trial, database(woken_at=ago(HOUR))).replica.state == "idle"
