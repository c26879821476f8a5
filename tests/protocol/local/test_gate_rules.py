"""When the gates of a database open and close, and when the database counts as used (P30, R41).

Each gateway worker has a gate, which every query passes on its way to rqlited. The node under test
is the follower p2, with worker 1, unless a test says otherwise. p1 leads, and coordinates sleeps.

The timer ``idle`` probes rqlited, and the *idle check* runs when that probe returns. It makes the
replica idle if no query is in flight, and none has come for ``TIMEOUT``, the hibernation timeout.

Each change of a gate has a number, its *revision*. A closed gate is *drained* when every worker has
acknowledged that revision with no query in flight. A ``SleepRequest`` asks for a sleep before the
timeout. It comes from an operator, or from a full node that needs the slot (an *eviction*).
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.local import gates
from protocol.node import Config
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire.records import Preference, Version
from tests.protocol.replica.elections import finds_ports_open
from tests.protocol.replica.states import new_generation
from tests.protocol.samples import DATABASE, member, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    idle_member,
    member_that_voted_to_sleep,
    serving_member,
    waking_member,
)

TIMEOUT = Config("p2").hibernation_timeout
TIMEOUT_OF_200_SECONDS = Preference(change=1, sleep_after=200 * SECOND)
WANTS_A_FOURTH_REPLICA = record(phase="active", preference=Preference(change=1, replicas=4))

# --- gates and their acknowledgements -------------------------------------------------------------


def test_new_worker_receives_an_open_gate() -> None:
    """The worker has missed the opening, and needs rqlited's port for its queries."""
    node = waking_member("p2")
    node.rqlited_becomes_ready(http=4001)

    gate = node.step(ip.WorkerJoined, worker=2).action(fx.Gate)

    assert (gate.worker, gate.open, gate.http) == (2, True, 4001)


def test_new_worker_receives_a_gate_that_is_closed_for_a_proposed_sleep() -> None:
    """The gate counts as drained only when every worker has acknowledged it, before the member's
    vote as well as after it."""
    draining = draining_member("p2")
    voted = member_that_voted_to_sleep("p2")

    before_the_vote = draining.step(ip.WorkerJoined, worker=2).action(fx.Gate)
    after_the_vote = voted.step(ip.WorkerJoined, worker=2).action(fx.Gate)

    assert (before_the_vote.worker, before_the_vote.open) == (2, False)
    assert (after_the_vote.worker, after_the_vote.open) == (2, False)


def test_new_worker_receives_a_gate_that_is_closed_because_the_others_sleep() -> None:
    """The member stops only when every worker has acknowledged the closed gate, so that no query is
    cut off."""
    node = serving_member("p2")
    asleep = record(phase="hibernating", version=Version(1, SLEEP_EPOCH, 0, writer="s1"))

    closed = node.receive(ms.RecordUpdate(asleep), sender="p1")
    gate = node.step(ip.WorkerJoined, worker=2).action(fx.Gate)

    assert closed.all_actions == [closed.action(fx.Gate)]
    assert (gate.worker, gate.open) == (2, False)


def test_new_worker_receives_no_gate_of_a_hibernating_database() -> None:
    """Workers keep nothing for a database that hibernates. They need only the API keys, and the
    certificates of other gateways."""
    node = hibernating_member("p2")
    node.receive_heartbeat("p1", fingerprint=b"certificate of p1")

    effects = node.step(ip.WorkerJoined, worker=2)

    assert {type(action) for action in effects.all_actions} == {fx.Keys, fx.TrustGateways}


def test_P30_each_gate_change_has_a_new_revision_and_needs_its_own_acknowledgement() -> None:
    """The worker has acknowledged only the open gate, and may have admitted queries since. So the
    member does not yet probe rqlited for its vote."""
    node = idle_member("p2")
    first_revision = node.replica.gate.revision
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", node.record.stamp), sender="p1")

    closed = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")
    reopened = node.client_requests()

    assert not closed.actions(fx.Probe)
    assert first_revision < closed.action(fx.Gate).revision < reopened.action(fx.Gate).revision


@pytest.mark.parametrize("offset", [-1, 1], ids=["earlier", "later"])
def test_P30_acknowledgement_of_another_revision_does_not_drain_the_gate(offset: int) -> None:
    """It does not show that the worker has closed this gate, so no probe for the vote follows."""
    node = draining_member("p2")
    revision = node.replica.gate.revision + offset

    effects = node.step(ip.GateAck, 1, DATABASE, revision, in_flight=0)

    assert effects.is_empty


def test_P30_gate_is_drained_when_the_only_worker_that_has_not_acknowledged_exits() -> None:
    """That worker can no longer answer any client, so the member probes rqlited for its vote."""
    node = draining_member("p2")
    node.step(ip.WorkerJoined, worker=2)

    acknowledged = node.worker_acks_gate(worker=1)
    exited = node.step(ip.WorkerLeft, worker=2)

    assert acknowledged.is_empty
    assert exited.actions(fx.Probe)


def test_P30_acknowledgement_of_an_exited_worker_does_not_count_for_its_successor() -> None:
    """The new worker 2 is another process, and has not acknowledged the closed gate yet."""
    node = draining_member("p2")
    node.step(ip.WorkerJoined, worker=2)
    node.worker_acks_gate(worker=2)
    node.step(ip.WorkerLeft, worker=2)
    node.step(ip.WorkerJoined, worker=2)

    effects = node.worker_acks_gate(worker=1)

    assert effects.is_empty


# --- queries in flight ----------------------------------------------------------------------------


@pytest.mark.parametrize(("reporting", "state"), [(2, "idle"), (1, "active")])
def test_query_is_in_flight_until_its_own_worker_reports_its_end(
    reporting: int, state: str
) -> None:
    """A sleep must not cut off a long query, and worker 1 knows nothing of worker 2's queries."""
    node = serving_member("p2")
    node.step(ip.WorkerJoined, worker=2)
    node.worker_reports_queries(worker=2, in_flight=1)

    node.step(ip.Used, reporting, DATABASE, count=0, in_flight=0)
    node.advance(TIMEOUT)
    node.probe_returns()

    assert node.replica.state == state


@pytest.mark.parametrize(("acknowledging", "state"), [(2, "idle"), (1, "active")])
def test_gate_acknowledgement_updates_the_queries_in_flight_of_its_own_worker(
    acknowledging: int, state: str
) -> None:
    """A sleep must not cut off a long query, and worker 1 knows nothing of worker 2's queries."""
    node = serving_member("p2")
    node.step(ip.WorkerJoined, worker=2)
    node.worker_acks_gate(worker=2, in_flight=1)

    node.worker_acks_gate(worker=acknowledging, in_flight=0)
    node.advance(TIMEOUT)
    node.probe_returns()

    assert node.replica.state == state


@pytest.mark.parametrize(("exiting", "state"), [(2, "idle"), (1, "active")])
def test_query_in_flight_ends_when_its_own_worker_exits(exiting: int, state: str) -> None:
    """That worker will never report the end, so its query would keep the database awake for
    ever."""
    node = serving_member("p2")
    node.step(ip.WorkerJoined, worker=2)
    node.worker_reports_queries(worker=2, in_flight=1)

    node.step(ip.WorkerLeft, worker=exiting)
    node.advance(TIMEOUT)
    node.probe_returns()

    assert node.replica.state == state


def test_late_reports_of_a_worker_that_has_exited_are_ignored() -> None:
    """Nobody would report the end of these queries, so they would keep the database awake."""
    node = serving_member("p2")
    node.step(ip.WorkerLeft, worker=1)

    node.worker_reports_queries(worker=1, in_flight=1)
    node.worker_acks_gate(worker=1, in_flight=1)
    node.advance(TIMEOUT)
    node.probe_returns()

    assert node.replica.state == "idle"


def test_reports_about_a_database_without_a_replica_are_ignored() -> None:
    """A worker's report may arrive after the database was dropped."""
    node = serving_member("p2")

    assert node.step(ip.Used, 1, "dropped", count=1, in_flight=1).is_empty
    assert node.step(ip.GateAck, 1, "dropped", revision=1, in_flight=1).is_empty


def test_queries_in_flight_are_forgotten_when_rqlited_exits() -> None:
    """They have ended with the process, and must not keep its successor awake."""
    node = serving_member("p2")
    node.worker_reports_queries(in_flight=1)

    node.rqlited_exits("crashed")
    node.rqlited_becomes_ready()
    node.advance(TIMEOUT)
    node.probe_returns()

    assert node.replica.state == "idle"


def test_queries_in_flight_are_forgotten_when_the_workers_forget_the_database() -> None:
    """The report has crossed the exit of rqlited, and no worker will report the query's end."""
    node = serving_member("p2")
    node.receive(ms.RecordUpdate(evolve(node.record, fenced=True)), sender="p1")
    node.rqlited_exits("stopped")
    node.worker_acks_gate(in_flight=1)

    assert node.receive(ms.RecordUpdate(new_generation()), sender="p1").actions(fx.Forget)

    assert not gates.busy(node.replica)


# --- what counts as use ---------------------------------------------------------------------------


def test_R41_client_request_makes_an_idle_replica_active_and_notifies_the_coordinator() -> None:
    """The coordinator must not propose a sleep now. There is none to veto yet."""
    node = idle_member("p2")

    effects = node.client_requests()

    assert (node.replica.state, node.replica.sleep.last_used) == ("active", node.now)
    assert effects.messages == [("p1", ms.IdleUpdate(DATABASE, idle=False))]
    assert "sleep vetoed" not in effects.logged


@pytest.mark.parametrize(
    ("count", "in_flight"), [(1, 0), (0, 1)], ids=["a finished query", "a running query"]
)
def test_R41_reported_query_makes_an_idle_replica_active_and_notifies_the_coordinator(
    count: int, in_flight: int
) -> None:
    """Queries pass an open gate without the engine, so it learns of them from the reports."""
    node = idle_member("p2")

    effects = node.step(ip.Used, 1, DATABASE, count=count, in_flight=in_flight)

    assert (node.replica.state, node.replica.sleep.last_used) == ("active", node.now)
    assert effects.messages == [("p1", ms.IdleUpdate(DATABASE, idle=False))]


def test_R41_idle_check_counts_a_query_that_is_still_in_flight_as_use() -> None:
    """A long query uses the database for as long as it runs, even if no new report comes."""
    node = idle_member("p2")
    node.worker_acks_gate(in_flight=1)

    node.advance(TIMEOUT // 4)
    effects = node.probe_returns()

    assert (node.replica.state, node.replica.sleep.last_used) == ("active", node.now)
    assert effects.messages == [("p1", ms.IdleUpdate(DATABASE, idle=False))]


def test_R41_report_without_queries_leaves_a_replica_idle() -> None:
    """The worker only says that nothing is running, which does not count as a use of the
    database."""
    node = idle_member("p2")

    effects = node.step(ip.Used, 1, DATABASE, count=0, in_flight=0)

    assert effects.is_empty


def test_R41_query_of_an_active_replica_causes_no_message() -> None:
    """The coordinator does not count this member as idle, so it has nothing to learn."""
    node = serving_member("p2")

    effects = node.worker_reports_queries()

    assert effects.is_empty


@pytest.mark.parametrize(
    ("unused_before", "unused_after"),
    [(SECOND, SECOND), (2 * TIMEOUT, TIMEOUT)],
    ids=["recently used", "unused for longer than the timeout"],
)
def test_restart_after_a_crash_does_not_count_as_use(unused_before: int, unused_after: int) -> None:
    """No client has requested this start, so it must not keep an unused database awake. The time
    without use carries over, up to one timeout."""
    node = serving_member("p2")
    node.advance(unused_before)

    node.rqlited_exits("crashed")
    node.rqlited_becomes_ready()

    assert node.now - node.replica.sleep.last_used == unused_after


# --- the idle check -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("unused_for", "state", "next_check_in"),
    [
        pytest.param(50 * SECOND, "active", 50 * SECOND, id="a quarter of the timeout"),
        pytest.param(199 * SECOND, "active", SECOND, id="at the end of the timeout"),
        pytest.param(200 * SECOND, "idle", 50 * SECOND, id="an idle replica is still checked"),
    ],
)
def test_R9_idle_checks_follow_the_databases_own_timeout(
    unused_for: int, state: str, next_check_in: int
) -> None:
    """The database's setting overrides the node's. There are four checks per timeout, and one at
    its end so that the sleep is not late."""
    node = serving_member("p2", record(phase="active", preference=TIMEOUT_OF_200_SECONDS))

    node.advance(unused_for)
    node.probe_returns()

    assert node.replica.state == state
    assert node.time_until("idle") == next_check_in


def test_P81_paused_replica_is_checked_only_at_its_timeout_until_it_is_used_again() -> None:
    """Earlier checks would find nothing new."""
    node = serving_member("p2")
    assert node.rqlited_reports(ip.UsageChanged, in_use=False).actions(fx.Pause)
    node.advance(TIMEOUT // 4)

    node.probe_returns()
    assert node.time_until("idle") == 3 * TIMEOUT // 4

    node.rqlited_reports(ip.UsageChanged, in_use=True)
    assert node.time_until("idle") == TIMEOUT // 4


def test_R4_use_does_not_hasten_the_idle_check_of_a_database_that_never_hibernates() -> None:
    """It has a check only because of the operator's order, and no interval to return to."""
    node = serving_member("p2", hibernation_timeout=0)
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1")
    node.probe_returns()

    node.rqlited_reports(ip.UsageChanged, in_use=True)

    assert node.time_until("idle") == limits.PROBE_RETRY


def test_R9_timeout_that_changes_during_a_handover_reschedules_the_idle_check() -> None:
    """The end of the handover opens the gate, but schedules nothing."""
    node = serving_member("p1")
    finds_ports_open(node)
    assert (node.step(ip.Stopping) + node.advance(0)).action(fx.Gate).handover

    changed = evolve(node.record, preference=TIMEOUT_OF_200_SECONDS)
    node.receive(ms.RecordUpdate(changed), sender="p2")

    assert node.time_until("idle") == 50 * SECOND


def test_R9_idle_checks_end_when_the_database_is_set_never_to_hibernate() -> None:
    """A timeout of 0 means never, so the check that is under way finds nothing and is the last."""
    node = serving_member("p2")
    node.advance(TIMEOUT)

    never = evolve(node.record, preference=Preference(change=1, sleep_after=0))
    node.receive(ms.RecordUpdate(never), sender="p1")
    node.probe_returns()

    assert node.replica.state == "active"
    assert node.time_until("idle") is None


def test_R9_database_with_its_own_timeout_becomes_idle_on_a_node_without_hibernation() -> None:
    """The database's setting overrides the node's, even if that is 0 for never."""
    stored = record(phase="active", preference=Preference(change=1, sleep_after=SECOND))
    node = serving_member("p2", stored, hibernation_timeout=0)

    node.advance(SECOND)
    node.probe_returns()

    assert node.replica.state == "idle"


def test_R9_only_a_changed_timeout_reschedules_the_idle_check() -> None:
    """A new timeout has to apply at once, but repeated records must not postpone the check."""
    node = serving_member("p2")
    update = ms.RecordUpdate(evolve(node.record, preference=TIMEOUT_OF_200_SECONDS))

    node.receive(update, sender="p1")
    assert node.time_until("idle") == 50 * SECOND

    node.advance(SECOND)
    node.receive(update, sender="p1")
    assert node.time_until("idle") == 49 * SECOND


def test_R9_changed_timeout_schedules_no_idle_check_while_the_gate_is_closed() -> None:
    """A sleep is under way, and the probe of an idle check would replace the one for the vote."""
    node = draining_member("p2")

    changed = evolve(node.record, preference=TIMEOUT_OF_200_SECONDS)
    node.receive(ms.RecordUpdate(changed), sender="p1")

    assert node.time_until("idle") is None


def test_idle_member_notifies_the_coordinator_again_at_each_idle_check() -> None:
    """An update can be lost, and so can the coordinator's request for an epoch, which only a
    further update makes it repeat."""
    node = idle_member("p2")

    node.advance(TIMEOUT // 4)
    effects = node.probe_returns()

    assert effects.messages == [("p1", ms.IdleUpdate(DATABASE, idle=True))]


def test_idle_member_sends_no_update_while_it_coordinates_a_sleep_itself() -> None:
    """The update would make p1 begin a second sleep, which competes with this one."""
    node = idle_member("p2")
    # This stands for a sleep that p2 proposed while p1 was down. A newer epoch has overtaken it and
    # reopened the gate, but its deadline has not passed yet.
    node.replica.sleep.round = SleepRound(SLEEP_EPOCH)

    node.advance(TIMEOUT // 4)
    effects = node.probe_returns()

    assert effects.is_empty


def test_failed_idle_probe_is_retried_soon() -> None:
    """Nothing else would schedule another idle check, so the database would never hibernate."""
    node = idle_member("p2")
    node.advance(TIMEOUT // 4)

    node.probe_returns(ok=False)

    assert node.time_until("idle") == limits.PROBE_RETRY


def test_P30_failed_idle_probe_is_not_retried_once_the_gate_has_closed() -> None:
    """A sleep is under way, and the probe of an idle check would replace the one for the vote."""
    node = idle_member("p2")
    node.advance(TIMEOUT // 4)
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", node.record.stamp), sender="p1")
    node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    node.probe_returns(ok=False)

    assert node.time_until("idle") is None


def test_P30_failed_idle_probe_is_not_retried_while_rqlited_is_stopping() -> None:
    """The record gives p2 another Raft node id, so it restarts its rqlited. Idle checks begin again
    when the next run serves."""
    node = idle_member("p2")
    node.advance(TIMEOUT // 4)
    members = (member("p1"), member("p2", join=6), member("p3"))
    readmitted = record(phase="active", version=Version(1, 6, 0, writer="s1")).of(members)
    assert node.receive(ms.RecordUpdate(readmitted), sender="p1").actions(fx.Terminate)

    node.probe_returns(ok=False)

    assert node.time_until("idle") is None


def test_P30_failed_idle_probe_is_not_retried_while_the_replica_is_waking() -> None:
    """Only a replica that serves can be idle, and its checks begin when its gate opens."""
    node = idle_member("p2")
    node.advance(TIMEOUT // 4)
    # This stands for a stop that a wake has cancelled, with the idle probe still unanswered.
    node.replica.state = "waking"

    node.probe_returns(ok=False)

    assert node.time_until("idle") is None


def test_result_of_a_superseded_probe_is_ignored() -> None:
    """The sleep request causes a second probe. The first result is older than that request, and
    must not make the replica idle."""
    node = serving_member("p2")
    first_probe = node.advance(TIMEOUT).action(fx.Probe)
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1")

    effects = node.probe_returns(token=first_probe.token)

    assert effects.is_empty


@pytest.mark.parametrize("ok", [True, False], ids=["succeeded", "failed"])
def test_only_a_successful_probe_updates_the_leader_and_the_voters(ok: bool) -> None:
    """A failed probe has read nothing from rqlited, so p1 keeps believing that it leads."""
    node = serving_member("p1")
    old_voters = node.replica.process.voters
    node.advance(TIMEOUT // 4)

    node.probe_returns(ok=ok, leader=False, voters=("new",))

    expected = (False, ("new",)) if ok else (True, old_voters)
    assert (node.replica.process.leader, node.replica.process.voters) == expected


# --- requests to sleep early ----------------------------------------------------------------------


def test_sleep_request_makes_a_recently_used_replica_check_often() -> None:
    """The request is valid only briefly, and the usual interval between checks could miss it."""
    node = serving_member("p2")

    node.receive(ms.SleepRequest(DATABASE, idle=10 * SECOND), sender="p1")
    node.probe_returns()

    assert node.replica.state == "active"
    assert node.time_until("idle") == limits.PROBE_RETRY


def test_sleep_request_makes_an_idle_replica_check_at_once() -> None:
    """The check repeats its update to the coordinator, which may have lost the last one."""
    node = idle_member("p2")

    effects = node.receive(ms.SleepRequest(DATABASE, idle=10 * SECOND), sender="p1")

    assert effects.actions(fx.Probe)


@pytest.mark.parametrize(
    ("idle", "waited", "state"),
    [
        pytest.param(10 * SECOND, limits.SLEEP_REQUEST_TTL - 1, "idle", id="eviction"),
        pytest.param(10 * SECOND, limits.SLEEP_REQUEST_TTL, "active", id="eviction, expired"),
        pytest.param(0, 2 * limits.SLEEP_REQUEST_TTL, "idle", id="operator"),
        pytest.param(0, limits.SLEEP_ORDER, "active", id="operator, expired"),
    ],
)
def test_sleep_request_shortens_the_timeout_until_it_expires(
    idle: int, waited: int, state: str
) -> None:
    """An eviction soon chooses another database. An operator's request (``idle=0``) lasts longer,
    because nobody repeats it and the first attempt can fail."""
    node = serving_member("p2")
    node.advance(10 * SECOND)

    node.receive(ms.SleepRequest(DATABASE, idle), sender="p1")
    node.advance(waited)
    node.probe_returns()

    assert node.replica.state == state


# --- a database that lacks a replica --------------------------------------------------------------


@pytest.mark.parametrize(
    ("awake_for", "state"),
    [(limits.COPY_HOLD - 1, "replacing"), (limits.COPY_HOLD, "idle")],
    ids=["within the limit", "at the limit"],
)
def test_unused_database_stays_awake_for_a_missing_replica_for_a_limited_time_after_its_start(
    awake_for: int, state: str
) -> None:
    """The repair may take longer than the timeout, and would then begin again and again. The time
    is limited, because the repair may be impossible."""
    node = serving_member("p2", WANTS_A_FOURTH_REPLICA, hibernation_timeout=4 * SECOND)

    node.advance(awake_for)
    node.probe_returns()

    assert node.replica.state == state
    assert node.time_until("idle") == SECOND


def test_sleep_request_ends_the_wait_for_a_missing_replica() -> None:
    """Somebody needs the database to sleep now, and the repair can be made later."""
    node = serving_member("p2", WANTS_A_FOURTH_REPLICA, hibernation_timeout=4 * SECOND)
    node.advance(4 * SECOND)
    node.probe_returns()
    assert node.replica.state == "replacing"

    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1")
    node.probe_returns()

    assert node.replica.state == "idle"


def test_operators_sleep_request_outlasts_a_veto_unlike_that_of_a_full_node() -> None:
    """A full node chooses another database instead, but the operator waits for this one."""
    next_checks = []
    for idle_after in (0, SECOND):
        node = draining_member("p2")
        node.receive(ms.SleepRequest(DATABASE, idle_after), sender="p3")

        assert "sleep vetoed" in node.client_requests().logged

        next_checks.append(node.time_until("idle"))
    assert next_checks == [limits.PROBE_RETRY, TIMEOUT // 4]


# --- a node that stops ----------------------------------------------------------------------------


def test_stopping_node_requests_the_number_of_queries_in_flight_again() -> None:
    """The last report may be a second old, and the node would wait for queries that have ended."""
    node = serving_member("p2")
    node.worker_reports_queries(in_flight=1)

    assert node.step(ip.Stopping).action(fx.Gate).open


def test_P30_stopping_node_does_not_open_a_gate_that_is_closed_for_a_sleep() -> None:
    node = draining_member("p2")
    node.worker_acks_gate(in_flight=1)

    assert not any(gate.open for gate in node.step(ip.Stopping).actions(fx.Gate))
