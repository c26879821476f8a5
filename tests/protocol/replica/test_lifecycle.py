"""The lifecycle of one database on one node: creation, sleep, wake, crash and restart. A single
member runs the same code as several."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import liveness
from protocol.limits import (
    COORDINATOR_TIMEOUT,
    DRAIN_WINDOW,
    MEMBERS,
    OFFER_LEASE,
    RESTART_BACKOFF,
    SECOND,
)
from protocol.node import Config
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    CreateResponse,
    CreationStored,
    Dropped,
    SleepCommit,
    WakeIntent,
)
from protocol.wire.records import Attempt
from runtime.node.admin import health
from tests.protocol.solo import CONFIG, Solo

# --- creation -------------------------------------------------------------------------------------


def test_R1_R40_first_access_creates_and_opens_the_gate() -> None:
    solo = Solo()
    request = solo.query()
    assert solo.answers[request].problem is None
    assert (solo.db.state, solo.db.phase, solo.db.open, solo.db.epoch) == (
        "active",
        "active",
        True,
        1,
    )
    assert solo.events().index("create request received") < solo.events().index("database created")


def test_client_is_answered_only_after_a_strong_read_succeeds() -> None:
    solo = Solo(hold={fx.Start})
    request = solo.query()
    assert request not in solo.answers
    assert not solo.db.open
    solo.ready(solo.release(fx.Start))
    assert solo.answers[request].problem is None


def test_P11_creation_promise_and_record_are_durable_before_rqlited_starts() -> None:
    solo = Solo()
    effects = solo.step(ip.DatabaseRequest, request=1, app="myapp", name="users")
    kinds = {write.key.split("/")[0] for write in effects.writes}
    assert kinds >= {"identity", "name", "record", "promise", "instance", "seen"}
    assert [type(action) for action in effects.actions] == [fx.Start]


def test_creation_with_too_few_nodes_reports_the_counts_and_releases_its_offer() -> None:
    solo = Solo(Config("p1", replication_factor=3))
    answer = solo.answers[solo.query()]
    assert answer.problem == "insufficient-nodes"
    assert "insufficient nodes responded: got 1, need 3" in answer.detail
    assert "offer released" in solo.events()
    assert not solo.node.state.leases
    assert not solo.node.view()


BEHIND_ANOTHER = Config("p1", known=("p0", "p1"), replication_factor=1)


def test_unconfirmed_offer_expires_with_its_lease() -> None:
    solo = Solo(BEHIND_ANOTHER)
    request = CreateRequest(Attempt(1, "p0"), "myapp", "users", 1)
    effects = solo.step(ip.Received, sender="p0", message=request)
    assert not effects.actions
    assert solo.node.state.leases
    solo.wait(OFFER_LEASE + SECOND)
    assert not solo.node.state.leases
    assert "offer released" in solo.events()


def test_unresponsive_coordinator_is_replaced_by_the_next() -> None:
    solo = Solo(BEHIND_ANOTHER)
    request = solo.query()  # p0 is expected to coordinate, and says nothing
    solo.wait(COORDINATOR_TIMEOUT + SECOND)
    answer = CreateResponse(Attempt(2, "p1"), "myapp", "users", 1, "denied")
    solo.step(ip.Received, sender="p0", message=answer)
    stored = CreationStored(
        solo.node.state.creations["myapp_users"].creation.incarnation, Attempt(2, "p1"), True
    )
    solo.step(ip.Received, sender="p0", message=stored)
    assert solo.answers[request].problem is None
    assert "creation requested again" in solo.events()


@pytest.mark.parametrize("cause", ["binary_missing", "disk", "crashed"])
def test_R38_failed_first_start_names_its_cause_and_the_database_serves_later(
    cause: str,
) -> None:
    solo = Solo(hold={fx.Start})
    requests = solo.query(), solo.query()
    incarnation, waited = solo.db.incarnation, 0
    while requests[0] not in solo.answers:
        for start in [solo.release(fx.Start) for _ in solo.held[:]]:
            solo.exited(start.incarnation, start.run, cause, "no space left on device")
        solo.wait(SECOND)
        waited += 1
    assert (waited == 1) == (cause == "binary_missing")
    for answer in (solo.answers[request] for request in requests):
        assert answer.problem == "instance-failed"
        assert f"{cause}: no space left" in answer.detail
    solo.hold.clear()
    for start in solo.held:
        solo.ready(start)
    solo.wait(60 * SECOND)
    assert solo.answers[solo.query()].problem is None
    assert solo.db.incarnation == incarnation


def test_request_survives_a_failed_first_start() -> None:
    solo = Solo(hold={fx.Start})
    request = solo.query()
    first = solo.release(fx.Start)
    solo.hold = set()
    solo.exited(first.incarnation, first.run, "port_taken", "address already in use")
    solo.wait(SECOND)
    assert solo.answers[request].problem is None


def test_offers_in_flight_count_against_max_databases() -> None:
    solo = Solo(evolve(BEHIND_ANOTHER, replication_factor=2, max_databases=2, starts=8))
    for name in ("one", "two"):
        solo.step(
            ip.Received, sender="p0", message=CreateRequest(Attempt(1, "p0"), "myapp", name, 1)
        )
    request = solo.query("three")
    assert list(solo.node.state.room_waits) == [request]
    assert "max_databases (2) reached" in solo.actions(fx.ExtendWake)[0].detail


def test_invalid_name_is_rejected_before_any_creation() -> None:
    solo = Solo()
    for name in ("", "../etc", "a/b", "A", "x" * 64, "a\x00", "-a", "a_"):
        answer = solo.answers[solo.query(name)]
        assert answer.problem == "invalid-name", name
    assert "create request received" not in solo.events()


# --- sleep ----------------------------------------------------------------------------------------


def test_R42_P34_idle_database_sleeps_sealed() -> None:
    solo = Solo().asleep()
    assert (solo.db.phase, solo.db.seal) == ("hibernating", (2, 5))
    assert solo.actions(fx.Forget)


def test_R4_zero_timeout_never_sleeps() -> None:
    solo = Solo(Config("p1", replication_factor=1, hibernation_timeout=0)).awake()
    solo.wait(3600 * SECOND)
    assert solo.db.state == "active"


def test_query_in_flight_keeps_the_database_awake() -> None:
    solo = Solo().awake()
    solo.used(count=0, in_flight=1)
    solo.wait(10 * SECOND)
    assert solo.db.open
    solo.used(count=0, in_flight=0)
    solo.wait(5 * SECOND)
    assert solo.db.state == "hibernating"


def test_P30_sleep_vote_waits_until_every_worker_acknowledged_this_gate_revision() -> None:
    solo = Solo(workers=(1, 2), hold={fx.Gate})
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    closed = solo.release(fx.Gate)
    assert not closed.open
    solo.ack(closed, worker=1)
    assert solo.db.open is False
    assert solo.db.state == "idle", "not voted"
    stale = fx.Gate(
        None, "myapp", "users", closed.incarnation, closed.revision - 1, False, closed.http
    )
    solo.ack(stale, worker=2)
    assert solo.db.state == "idle", "not voted"
    solo.ack(closed, worker=2, in_flight=1)
    assert solo.db.state == "idle", "not voted"
    solo.ack(closed, worker=2, in_flight=0)
    assert solo.db.state == "hibernating"


def test_query_during_the_drain_vetoes_and_is_served_at_once() -> None:
    solo = Solo(hold={fx.Gate})
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    closed = solo.release(fx.Gate)
    request = solo.query()
    assert solo.answers[request].problem is None
    reopened = solo.release(fx.Gate)
    assert (reopened.open, reopened.revision) == (True, closed.revision + 1)
    promise = solo.node.state.replicas[solo.db.incarnation].epochs.promise
    assert (promise.epoch, promise.holder) == (2, ""), (
        "P3: the vetoed epoch is spent, nobody may write in it"
    )
    assert "sleep vetoed" in solo.events()


def test_drain_that_does_not_end_reopens_the_gate() -> None:
    solo = Solo(hold={fx.Gate})
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    solo.ack(solo.release(fx.Gate), in_flight=1)
    solo.wait(DRAIN_WINDOW + 1)
    assert solo.db.open
    assert solo.db.state == "active"


def test_P32_commit_of_a_vetoed_sleep_does_not_stop_the_member() -> None:
    solo = Solo(
        Config("p1", known=("p1", "p2"), replication_factor=1, hibernation_timeout=2 * SECOND),
        hold={fx.Gate},
    )
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    solo.release(fx.Gate)
    solo.query()
    solo.step(ip.Received, sender="p2", message=SleepCommit(solo.db.incarnation, 2, 5))
    assert solo.db.open
    assert not solo.actions(fx.Terminate)
    assert "commit ignored" in solo.events()


def test_P32_query_before_sigterm_cancels_the_stop() -> None:
    solo = Solo(hold={fx.Snapshot}).awake()
    solo.wait(3 * SECOND)
    assert solo.db.process == "snapshotting"
    (replica,) = solo.node.state.replicas.values()
    slept = replica.stopping
    request = solo.query()
    assert solo.answers[request].problem is None, "the same run serves on"
    assert replica.epochs.promise.epoch == slept + 1, "P41: the epoch after that sleep is spent"
    assert len(solo.actions(fx.Start)) == 1
    assert solo.db.state == "active"
    assert not solo.actions(fx.Terminate)
    snapshot = solo.release(fx.Snapshot)
    solo.step(ip.Snapshotted, incarnation=snapshot.incarnation, run=1, ok=True, applied=5)
    assert not solo.actions(fx.Terminate), "the late outcome of a cancelled stop does nothing"


def test_P32_P41_query_after_sigterm_starts_once_the_exit_is_observed() -> None:
    solo = Solo(hold={fx.Terminate}).awake()
    solo.wait(3 * SECOND)
    request = solo.query()
    assert request not in solo.answers
    assert len(solo.actions(fx.Start)) == 1, "never two processes on one directory"
    stop = solo.release(fx.Terminate)
    solo.exited(stop.incarnation, stop.run)
    assert solo.answers[request].problem is None
    assert len(solo.actions(fx.Start)) == 2
    assert solo.db.phase == "active"


def test_P34_stop_that_leaves_a_write_ahead_log_is_not_sealed() -> None:
    solo = Solo(hold={fx.Terminate}).awake()
    solo.wait(3 * SECOND)
    stop = solo.release(fx.Terminate)
    solo.exited(stop.incarnation, stop.run, "killed")
    assert (solo.db.phase, solo.db.seal) == ("hibernating", None)


# --- wake -----------------------------------------------------------------------------------------


def test_R43_query_wakes_a_sleeping_database_on_its_existing_data() -> None:
    solo = Solo().asleep()
    request = solo.query()
    assert solo.answers[request].problem is None
    assert (solo.db.state, solo.db.phase) == ("active", "active")
    start = solo.actions(fx.Start)[-1]
    assert (start.mode, start.join) == ("restart", ())


def test_P40_P41_wake_fences_the_epoch_after_the_sleep_and_is_recorded_under_the_next() -> None:
    solo = Solo().asleep()
    solo.hold.add(fx.Start)
    solo.query()
    assert (solo.db.epoch, solo.db.promised) == (2, 3)
    solo.ready(solo.release(fx.Start))
    assert (solo.db.epoch, solo.db.promised) == (4, 4)


def test_thousand_queries_cause_one_wake() -> None:
    solo = Solo().asleep()
    solo.hold.add(fx.Start)
    requests = [solo.query() for _ in range(1000)]
    solo.ready(solo.release(fx.Start))
    assert all(solo.answers[request].problem is None for request in requests)
    assert len(solo.actions(fx.Start)) == 2
    assert solo.events().count("wakeup request received") == 1


def test_failing_wake_is_retried_then_reported_and_the_database_stays_asleep() -> None:
    solo = Solo().asleep()
    solo.hold.add(fx.Start)
    request = solo.query()
    tries = 0
    for _second in range(20):
        if solo.held:
            start = solo.release(fx.Start)
            solo.exited(start.incarnation, start.run, "crashed", "out of memory")
            tries += 1
        solo.wait(SECOND)
    assert tries > 2
    assert solo.answers[request].problem == "instance-failed"
    assert "out of memory" in solo.answers[request].detail
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    assert health.failing(solo.node.state) == {solo.db.incarnation}, (
        "lists count the replica as missing"
    )
    solo.hold.clear()
    assert solo.answers[solo.query()].problem is None, "the next query tries anew"
    assert health.failing(solo.node.state) == set()


def test_missing_rqlited_binary_is_reported_at_once() -> None:
    solo = Solo().asleep()
    solo.hold.add(fx.Start)
    request = solo.query()
    start = solo.release(fx.Start)
    solo.exited(start.incarnation, start.run, "binary_missing", "rqlited not found")
    assert "rqlited not found" in solo.answers[request].detail
    assert solo.db.state == "hibernating"


def test_waking_respects_max_databases() -> None:
    solo = Solo(
        Config("p1", replication_factor=1, max_databases=1, hibernation_timeout=2 * SECOND)
    ).asleep()
    assert solo.answers[solo.query("other")].problem is None
    request = solo.query("users")
    assert request not in solo.answers
    solo.wait(1500 * limits.MILLISECOND)
    assert solo.answers[request].problem is None
    assert [view.state for view in solo.node.view()] == ["hibernating", "active"]


def test_P40_repeated_sleep_commit_does_not_stop_a_woken_database() -> None:
    solo = Solo(
        Config("p1", known=("p1", "p2"), replication_factor=1, hibernation_timeout=2 * SECOND)
    ).asleep()
    solo.query()
    solo.step(ip.Received, sender="p2", message=SleepCommit(solo.db.incarnation, 2, 5))
    assert solo.db.open
    assert solo.db.state == "active"


# --- crashes --------------------------------------------------------------------------------------


def test_crash_is_restarted_at_once_and_waiters_are_served() -> None:
    solo = Solo().awake()
    solo.hold.add(fx.Start)
    solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
    assert not solo.db.open
    request = solo.query()
    solo.ready(solo.release(fx.Start))
    assert solo.answers[request].problem is None
    assert len(solo.actions(fx.Start)) == 2


def test_repeatedly_crashing_rqlited_is_restarted_with_growing_backoff() -> None:
    solo = Solo().awake()
    gaps: list[int] = []
    for _ in range(6):
        solo.hold.add(fx.Start)
        solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
        died = solo.now
        for _tick in range(400):
            if not solo.held:
                solo.wait(SECOND // 20)
        gaps.append(solo.now - died)
        solo.ready(solo.release(fx.Start))
    assert gaps[0] < RESTART_BACKOFF < gaps[1] < gaps[-1], "only the first restart comes at once"
    assert gaps == sorted(gaps)


def test_rarely_crashing_rqlited_is_restarted_at_once_each_time() -> None:
    solo = Solo(config=evolve(CONFIG, hibernation_timeout=0)).awake()
    for _ in range(6):
        solo.wait(10 * SECOND)
        solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
        assert solo.db.process == "ready", "old crashes cause no backoff"


def test_restart_that_hangs_is_ended_and_tried_again() -> None:
    solo = Solo().awake()
    solo.hold |= {fx.Start, fx.Terminate}
    solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
    hung = solo.release(fx.Start)
    request = solo.query()
    solo.wait(20 * SECOND)
    assert solo.answers[request].problem == "wake-timeout"
    stop = solo.release(fx.Terminate)
    assert stop.run == hung.run
    solo.hold.clear()
    solo.exited(stop.incarnation, stop.run, "killed")
    solo.wait(5 * SECOND)
    assert solo.actions(fx.Start)[-1].run > hung.run, "tried again"


def test_slow_start_gets_twice_the_time_at_each_retry() -> None:
    """rqlited applies its log before it responds. If it were always stopped after the same time, a
    long log would keep the database unavailable for good."""
    solo = Solo().awake()
    solo.hold |= {fx.Start, fx.Terminate}
    solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
    needed = 40 * SECOND
    for _ in range(10):
        start, began = solo.release(fx.Start), solo.now
        request = solo.query()
        while not solo.held and solo.now - began < needed:
            solo.wait(SECOND)
        if not solo.held:
            solo.ready(start)
            break
        assert solo.answers[request].problem == "wake-timeout", "the client gets an error"
        solo.release(fx.Terminate)
        solo.exited(start.incarnation, start.run, "killed")
        solo.wait(SECOND)
    assert solo.db.state == "active"
    assert solo.answers[solo.query()].problem is None


def test_outcomes_of_an_older_run_change_nothing() -> None:
    solo = Solo().awake()
    incarnation = solo.db.incarnation
    solo.exited(incarnation, 1, "crashed")
    before = solo.db
    solo.exited(incarnation, 1, "crashed")
    assert solo.db.run == before.run
    assert solo.db.open


# --- restarts of the node -------------------------------------------------------------------------


def test_node_restart_starts_an_always_awake_database() -> None:
    solo = Solo(evolve(CONFIG, hibernation_timeout=0)).awake()
    incarnation, epoch = solo.db.incarnation, solo.db.promised
    solo.boot()
    assert (solo.db.incarnation, solo.db.state, solo.db.open) == (incarnation, "active", True)
    assert solo.db.promised > epoch, "P3: a start spends an epoch"


def test_node_restart_leaves_a_sleeping_database_asleep() -> None:
    solo = Solo().asleep()
    starts = len(solo.actions(fx.Start))
    solo.boot()
    assert solo.db.state == "hibernating"
    assert len(solo.actions(fx.Start)) == starts
    assert solo.answers[solo.query()].problem is None


def test_P32_node_restart_during_a_stop_leaves_the_sleep_unsealed() -> None:
    solo = Solo(hold={fx.Snapshot}).awake()
    solo.wait(3 * SECOND)
    assert solo.db.process == "snapshotting"
    solo.held.clear()
    solo.hold.clear()
    solo.boot()
    solo.wait(SECOND)
    assert solo.db.seal is None, "nobody knows how that process ended"
    assert solo.answers[solo.query()].problem is None


def test_P7_deadlines_expire_before_the_input_is_handled() -> None:
    solo = Solo(hold={fx.Gate})
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    closed = solo.release(fx.Gate)
    # The paused node's next input is the acknowledgement itself.
    solo.now += DRAIN_WINDOW + SECOND
    solo.ack(closed)
    assert solo.db.open, (
        "the drain's deadline had passed: the late acknowledgement is of a closed chapter"
    )


def test_single_node_receives_its_own_broadcasts() -> None:
    solo = Solo().asleep()
    kinds = {key.split("/")[0] for key in solo.rows}
    assert kinds >= {"identity", "name", "record", "promise", "instance", "seen"}, (
        "it stores the rows that its peers would store"
    )
    assert solo.db.phase == "hibernating", "the node received its own record"


def test_R35_databases_are_listed_by_application() -> None:
    solo = Solo()
    solo.query("users", "myapp")
    solo.query("a", "other")
    solo.query("books", "myapp")
    assert solo.node.databases("myapp") == ("books", "users")


def test_R60_events_named_in_the_guide_are_logged() -> None:
    solo = Solo().asleep()
    solo.query()
    wanted = {
        "cluster manager started",
        "create request received",
        "instance started",
        "database idle",
        "hibernated",
        "wakeup request received",
        "woken",
        "reconciliation results",
    }
    assert wanted <= set(solo.events())
    assert CONFIG.replication_factor == 1


# --- numbers --------------------------------------------------------------------------------------


@pytest.mark.parametrize("applied", [0, 1])
def test_P34_first_index_of_a_log_seals_like_any_other(applied: int) -> None:
    solo = Solo(applied=applied).asleep()
    assert solo.db.seal == (2, applied)
    assert solo.read().open


def test_counters_are_read_four_times_within_the_timeout() -> None:
    solo = Solo().awake()
    solo.wait(CONFIG.hibernation_timeout - SECOND // 100)
    assert len(solo.actions(fx.Probe)) == 3
    solo.wait(SECOND // 50)
    assert "database idle" in solo.events()


def test_start_that_hangs_is_ended_after_one_two_and_four_deadlines() -> None:
    solo = Solo().awake()
    solo.hold |= {fx.Start, fx.Terminate}
    solo.exited(solo.db.incarnation, solo.db.run, "crashed", "signal 9")
    given: list[int] = []
    for _ in range(3):
        start, begun = solo.release(fx.Start), solo.now
        while not solo.held:
            solo.wait(SECOND // 10)
        given.append(round((solo.now - begun) / CONFIG.wake_deadline))
        solo.release(fx.Terminate)
        solo.exited(start.incarnation, start.run, "killed")
        solo.wait(SECOND)
    assert given == [1, 2, 4]


def test_P10_slow_creation_is_not_requested_again() -> None:
    solo = Solo(hold={fx.Start})
    solo.query()
    solo.wait(2 * COORDINATOR_TIMEOUT)
    assert "creation requested again" not in solo.events()
    assert solo.node.state.names["myapp_users"].attempt == Attempt(1, "p1")


def test_P30_sleep_vote_waits_for_a_worker_that_joins_during_the_drain() -> None:
    solo = Solo(hold={fx.Gate})
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    solo.hold.add(fx.Probe)
    solo.ack(solo.release(fx.Gate))
    solo.step(ip.WorkerJoined, worker=2)
    solo.execute(solo.release(fx.Probe))
    (replica,) = solo.node.state.replicas.values()
    assert (replica.closing, replica.vote) == (2, 0)


def test_P32_commit_that_precedes_the_vote_does_not_stop_the_member() -> None:
    solo = Solo(
        Config("p1", known=("p1", "p2"), replication_factor=1, hibernation_timeout=2 * SECOND),
        hold={fx.Gate},
    )
    solo.query()
    solo.held.clear()
    solo.wait(3 * SECOND)
    (replica,) = solo.node.state.replicas.values()
    assert replica.closing == 2
    solo.step(ip.Received, sender="p2", message=SleepCommit(solo.db.incarnation, 2, 5))
    assert "commit ignored" in solo.events()
    assert solo.db.process == "ready"


def test_P20_restart_removes_the_remains_of_an_interrupted_drop() -> None:
    """A drop deletes the record at once, but the other rows and the directory only after rqlited
    has exited."""
    solo = Solo(Config("p1", known=("p1", "p2"), replication_factor=1), hold={fx.Terminate}).awake()
    incarnation = solo.db.incarnation
    solo.step(ip.Received, sender="p2", message=Dropped(incarnation))
    assert any(incarnation in key for key in solo.rows)
    solo.log.clear()
    solo.boot()
    assert not any(incarnation in key for key in solo.rows)
    assert solo.actions(fx.RemoveReplica) == [fx.RemoveReplica("myapp_users", incarnation)]


def test_P30_reports_of_an_exited_worker_do_not_keep_the_database_awake() -> None:
    solo = Solo().awake()
    solo.step(ip.WorkerLeft, worker=1)
    solo.used(count=0, in_flight=1)
    solo.ack(solo.actions(fx.Gate)[-1], in_flight=1)
    solo.wait(10 * SECOND)
    assert solo.db.state == "hibernating"


def test_repeated_wake_intents_during_a_stop_cause_one_wake() -> None:
    solo = Solo(
        Config("p1", known=("p1", "p2"), replication_factor=1, hibernation_timeout=2 * SECOND),
        hold={fx.Terminate},
    ).awake()
    solo.wait(3 * SECOND)
    (replica,) = solo.node.state.replicas.values()
    for _ in range(2):
        intent = WakeIntent(replica.incarnation, replica.sleep_epoch)
        solo.step(ip.Received, sender="p2", message=intent)
    assert replica.sleep.wake_pending
    assert solo.events().count("wakeup request received") == 1


def test_query_during_a_stop_shortens_the_time_until_the_kill() -> None:
    solo = Solo(hold={fx.Terminate}).awake()
    solo.wait(3 * SECOND)
    solo.query()
    first, second = solo.actions(fx.Terminate)
    assert first.run == second.run
    assert first.kill_after > 3 * SECOND > SECOND > second.kill_after > 0


def test_strong_read_that_is_reported_twice_wakes_once() -> None:
    solo = Solo(hold={fx.Snapshot}).awake()
    solo.wait(3 * SECOND)
    solo.hold.add(fx.Probe)
    solo.query()
    poll = solo.release(fx.Probe)
    for _ in range(2):
        solo.execute(poll)
    assert solo.events().count("woken") == 1


def test_R2_invalid_settings_are_rejected() -> None:
    for factor in (0, MEMBERS + 1):
        with pytest.raises(ValueError, match="replication_factor"):
            Config("p1", replication_factor=factor)
    with pytest.raises(ValueError, match="`known` must contain `peer`"):
        Config("p1", known=("p2",))
    assert Config("p1", replication_factor=MEMBERS).known == ()


def test_R45_full_node_says_that_it_has_no_room() -> None:
    solo = Solo(Config("p1", replication_factor=1, max_databases=1)).awake()
    assert liveness.heartbeat(Turn(solo.node.state, solo.now)).room == 0


@pytest.mark.parametrize("waits", ["for its creation", "for its wake"])
def test_number_of_clients_waiting_for_a_database_is_bounded(
    waits: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WAITERS", 2)
    solo = Solo() if waits == "for its creation" else Solo().asleep()
    solo.hold.add(fx.Start)
    requests = [solo.query() for _ in range(3)]
    assert [solo.answers[request].problem for request in requests if request in solo.answers] == [
        "busy"
    ]


def test_R61_node_logs_the_databases_that_it_found_at_startup() -> None:
    solo = Solo().asleep()
    solo.query("books")
    solo.log.clear()
    solo.boot()
    (found,) = [
        entry for entry in solo.log if getattr(entry, "event", "") == "reconciliation results"
    ]
    wanted = {"active": 1, "hibernating": 1, "quarantined": 0, "dropped": 0}
    assert dict(found.fields) == wanted
