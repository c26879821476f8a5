"""What a member stores when it prepares a drop, and how an interrupted drop ends (R8).

The database has the members p1, p2 and p3. An operator orders the drop at p4, under a negative
request id, and p1 coordinates it in ``DROP_EPOCH``. A member *prepares* the drop by stopping its
rqlited and storing that, and its status then says ``withdrawn``. The drop takes effect when p1
broadcasts ``Dropped``. A record of a later epoch aborts it.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Record, Seal
from tests.protocol.driver import ScriptedNode
from tests.protocol.drop.states import (
    DROP_EPOCH,
    OUTCOME_TIMEOUT_OF_P2,
    coordinator_that_prepared_a_drop,
    fresh_prepare,
    member_that_is_stopping_for_a_drop,
    member_that_prepared_a_drop,
    record_written_by_p3,
)
from tests.protocol.samples import DATABASE, EPOCH, NODES, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
)

SEAL = Seal(EPOCH, applied=7)

# --- preparing ------------------------------------------------------------------------------------


def test_stopped_member_stores_each_prepared_drop_and_reports_it_at_once() -> None:
    """p3 has taken over the drop, and the member has no rqlited to wait for. It reports again if
    the message is repeated, because its first report may have been lost."""
    node = member_that_prepared_a_drop("p2")

    first = node.receive(fresh_prepare(node, epoch=9), sender="p3")
    repeated = node.receive(fresh_prepare(node, epoch=9), sender="p3")

    assert first.stored(rows.PreparedDrop) == [rows.PreparedDrop(DATABASE, epoch=9)]
    assert first.messages == repeated.messages == [("p3", ms.DropPrepared(DATABASE, epoch=9))]


def test_prepared_drop_cancels_a_pending_sleep_and_its_timers() -> None:
    """p2 has stopped admitting queries for a proposed hibernation. The deadline of that proposal
    would admit them again, although the replica now has to stay stopped."""
    node = draining_member("p2")

    node.receive(fresh_prepare(node, epoch=SLEEP_EPOCH + 1), sender="p3")

    assert node.replica.sleep.stage == "awake"
    assert [kind for kind, key in node.state.timers.names() if key == DATABASE] == ["prepared"]


def test_prepared_drop_cancels_the_doubt_timer_of_a_stopped_replica() -> None:
    """That timer restarts a member whose sleep no record confirms, but this one has now promised to
    stay stopped."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=-1), sender="p1")
    node.rqlited_exits("stopped")
    assert node.time_until("doubt") is not None

    node.receive(fresh_prepare(node, epoch=SLEEP_EPOCH + 1), sender="p3")

    assert node.time_until("doubt") is None


# --- completing -----------------------------------------------------------------------------------


def test_drop_does_not_wait_for_a_candidate() -> None:
    """A candidate has not joined the Raft group, so it cannot lead and serve reads."""
    node = coordinator_that_prepared_a_drop(candidates=("p4",))
    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")

    effects = node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p3")

    assert effects.sent(ms.Dropped)


def test_drop_waits_for_the_lease_of_a_member_that_is_down() -> None:
    """p4 may only be cut off, and still serve reads as the leader."""
    node = coordinator_that_prepared_a_drop(members=("p1", "p2", "p3", "p4"))
    node.peer_goes_down("p4")
    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p2")

    at_once = node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender="p3")
    after_the_lease = node.advance(limits.LEASE)

    assert not at_once.sent(ms.Dropped)
    assert after_the_lease.sent(ms.Dropped)


@pytest.mark.parametrize(
    ("reporting", "is_dropped"), [("p2", True), ("p4", False)], ids=["a member", "the candidate"]
)
def test_candidate_does_not_count_towards_the_majority_of_a_drop(
    reporting: str, is_dropped: bool
) -> None:
    """A candidate has no vote in Raft. With only p1 and p4 stopped, p2 and p3 could still write."""
    node = coordinator_that_prepared_a_drop(candidates=("p4",))

    node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender=reporting)
    within_a_lease = node.advance(limits.LEASE)
    at_the_deadline = node.advance(2 * limits.PROMISE_WINDOW - limits.LEASE)

    assert bool(within_a_lease.sent(ms.Dropped)) == is_dropped
    assert not within_a_lease.sent(ms.PromiseRequest)
    assert bool(at_the_deadline.sent(ms.PromiseRequest)) != is_dropped


def test_interrupted_drop_resumes_if_a_majority_has_prepared_it() -> None:
    """p1 may have announced the drop before it was cut off, so p2 has to finish it."""
    node = member_that_prepared_a_drop("p2")
    epoch = node.advance(OUTCOME_TIMEOUT_OF_P2).sent_one(ms.PromiseRequest).epoch
    prepared = ms.ReplicaStatus(DATABASE, epoch, "withdrawn", slept=DROP_EPOCH)

    granted = node.receive(ms.PromiseResponse(DATABASE, epoch, True, prepared), sender="p3")
    node.receive(ms.DropPrepared(DATABASE, epoch), sender="p3")
    after_the_lease = node.advance(limits.LEASE)

    assert granted.sent_one(ms.PrepareDrop).epoch == epoch
    assert after_the_lease.sent(ms.Dropped)


@pytest.mark.parametrize(
    ("retired", "is_dropped"),
    [(("p1", "p2"), True), (("p1",), False)],
    ids=["both are retired", "p2 may come back"],
)
def test_drop_skips_agreement_only_if_most_members_are_retired(
    retired: tuple[str, ...], is_dropped: bool
) -> None:
    """A database without a majority can never serve or agree again, so the operator's order
    suffices. A member that is only down may still be serving."""
    node = ready_node("p4", record())
    node.peer_goes_down("p1")
    node.peer_goes_down("p2")
    for peer in retired:
        node.step(ip.Retire, -1, peer)

    effects = node.step(ip.DropDatabase, -2, DATABASE)

    assert bool(effects.sent(ms.Dropped)) == is_dropped


def test_R8_completed_drop_answers_all_waiting_operators() -> None:
    """Both have ordered the same drop, and its request need not be repeated any more."""
    node = ready_node("p4", record())
    node.step(ip.DropDatabase, -1, DATABASE)
    node.step(ip.DropDatabase, -2, DATABASE)

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    answers = [(answer.request, answer.problem) for answer in effects.actions(fx.Answer)]
    assert answers == [(-1, None), (-2, None)]
    assert node.time_until("drop") is None


def test_client_waiting_for_a_dropped_database_triggers_a_new_creation() -> None:
    """The client wants the name and not this incarnation, so it gets no error."""
    node = member_that_prepared_a_drop("p2")
    node.client_requests()

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert effects.actions(fx.RemoveReplica)
    assert effects.sent_one(ms.CreateRequest).name == "users"
    assert not effects.actions(fx.Answer)


def test_repeated_drop_removes_the_orphaned_data_of_the_database() -> None:
    """A scan of the disk has found data of a dropped database. Repeating the drop sets it aside
    without the usual grace period, because ``torpor undrop`` finds only data that was set aside."""
    node = ready_node("p4")
    node.receive(ms.Dropped(DATABASE), sender="p1")
    node.step(ip.DataFound, places=(("myapp_users", DATABASE),))

    effects = node.step(ip.DropDatabase, -1, DATABASE)

    assert effects.action(fx.RemoveReplica) == fx.RemoveReplica("myapp_users", DATABASE)
    assert (effects.action(fx.Answer).request, effects.action(fx.Answer).problem) == (-1, None)


# --- aborting -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "state_of_p1", "phase", "seal"),
    [
        pytest.param(record(seal=SEAL), "hibernating", "hibernating", SEAL, id="all still sleep"),
        pytest.param(record(seal=SEAL), "waking", "active", None, id="p1 has woken"),
        pytest.param(record(phase="quarantined"), "active", "quarantined", None, id="quarantined"),
    ],
)
def test_record_that_aborts_a_drop_keeps_the_phase_unless_a_member_has_woken(
    stored: Record, state_of_p1: str, phase: str, seal: Seal | None
) -> None:
    """Only p2 has prepared the drop, so it aborts it. A seal proves that nothing has run since the
    sleep, so it cannot outlast a wake, and only an operator ends a quarantine."""
    node = hibernating_member("p2", stored)
    node.receive(fresh_prepare(node), sender="p1")
    epoch = node.advance(OUTCOME_TIMEOUT_OF_P2).sent_one(ms.PromiseRequest).epoch
    status_of_p1 = ms.ReplicaStatus(DATABASE, epoch, state_of_p1)
    status_of_p3 = ms.ReplicaStatus(DATABASE, epoch, "hibernating")

    node.receive(ms.PromiseResponse(DATABASE, epoch, True, status_of_p1), sender="p1")
    effects = node.receive(ms.PromiseResponse(DATABASE, epoch, True, status_of_p3), sender="p3")

    written = effects.sent_one(ms.RecordUpdate).record
    assert (written.phase, written.seal) == (phase, seal)
    assert not effects.sent(ms.PrepareDrop)


@pytest.mark.parametrize(
    ("phase", "epoch", "state"),
    [
        pytest.param("active", DROP_EPOCH, "dropping", id="the drop's own epoch"),
        pytest.param("active", DROP_EPOCH + 1, "waking", id="a later epoch, active"),
        pytest.param("hibernating", DROP_EPOCH + 1, "hibernating", id="a later epoch, asleep"),
    ],
)
def test_only_a_record_of_a_later_epoch_aborts_a_prepared_drop(
    phase: str, epoch: int, state: str
) -> None:
    """Only the holder of a later epoch can have found that no majority has prepared the drop. The
    member then does what the record says."""
    node = member_that_prepared_a_drop("p2")

    node.receive(ms.RecordUpdate(record_written_by_p3(phase=phase, epoch=epoch)), sender="p3")

    assert node.replica.state == state


def test_aborted_drop_wakes_a_hibernating_database_for_a_waiting_client() -> None:
    """The client has arrived during the drop, when no wake could begin."""
    node = member_that_prepared_a_drop("p2")
    node.client_requests()

    asleep = record_written_by_p3(phase="hibernating", epoch=DROP_EPOCH + 1)
    effects = node.receive(ms.RecordUpdate(asleep), sender="p3")

    assert effects.sent(ms.WakeIntent)


def test_member_resumes_after_an_aborted_drop_only_when_its_rqlited_has_exited() -> None:
    """Two processes must never share a directory."""
    node = member_that_is_stopping_for_a_drop("p2")

    node.receive(
        ms.RecordUpdate(record_written_by_p3(phase="active", epoch=DROP_EPOCH + 1)), sender="p3"
    )
    assert node.replica.drop.epoch == DROP_EPOCH

    assert node.rqlited_exits("stopped").actions(fx.Start)


def test_aborted_drop_leaves_no_row_round_or_deadline_behind() -> None:
    """A late report must not complete the drop, and a restart must not find it prepared."""
    node = coordinator_that_prepared_a_drop()

    effects = node.receive(ms.RecordUpdate(record_written_by_p3(epoch=DROP_EPOCH + 1)), sender="p3")

    assert effects.deleted_keys == [f"withdrawn/{DATABASE}"]
    assert (node.replica.drop.epoch, node.replica.drop.round) == (0, None)
    assert node.time_until("prepared") is None


def test_aborted_drop_clears_the_error_that_its_outcome_is_unknown() -> None:
    """The status would otherwise go on reporting a drop that is over."""
    node = member_that_prepared_a_drop("p2")
    node.advance(2 * OUTCOME_TIMEOUT_OF_P2)
    assert node.replica.error

    node.receive(ms.RecordUpdate(record_written_by_p3(epoch=20)), sender="p3")

    assert not node.replica.error


def test_aborted_drop_resets_the_count_of_failed_runs() -> None:
    """The count sets the backoff of the next start, which is no retry of the run that crashed."""
    node = serving_member("p2")
    node.rqlited_exits("crashed")
    node.receive(fresh_prepare(node, epoch=9), sender="p1")
    node.rqlited_exits("stopped")
    assert node.replica.process.failures == 1

    node.receive(ms.RecordUpdate(record_written_by_p3(epoch=10)), sender="p3")

    assert node.replica.process.failures == 0


def test_record_update_keeps_the_count_of_failed_runs_when_no_drop_is_prepared() -> None:
    """Otherwise each new record would end the backoff of an rqlited that keeps crashing."""
    node = serving_member("p2")
    node.rqlited_exits("crashed")

    node.receive(ms.RecordUpdate(record_written_by_p3(phase="active", epoch=10)), sender="p3")

    assert node.replica.process.failures == 1


@pytest.mark.parametrize(("prepared", "is_decided"), [(3, False), (4, True)])
def test_drop_needs_four_of_five_members(prepared: int, is_decided: bool) -> None:
    """Only three members may have a vote in Raft, so two could still commit writes."""
    five = record(members=NODES, preference=Preference(1, "s1", replicas=5))
    node = hibernating_member("p1", five)
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    status = ms.ReplicaStatus(DATABASE, DROP_EPOCH, "hibernating")
    for peer in node.peers:
        node.receive(ms.PromiseResponse(DATABASE, DROP_EPOCH, True, status), sender=peer)

    for peer in NODES[1:prepared]:
        node.receive(ms.DropPrepared(DATABASE, DROP_EPOCH), sender=peer)

    assert bool(node.advance(limits.LEASE).sent(ms.Dropped)) == is_decided


def test_member_of_a_fenced_generation_leaves_a_drop_until_after_the_reconfiguration() -> None:
    """Its request for an epoch would outbid the coordinator of that reconfiguration."""
    node = hibernating_member("p1", record(fenced=True))

    request = ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH)

    assert not node.receive(request, sender="p4").sent(ms.PromiseRequest)


def test_member_stays_stopped_if_the_record_that_aborts_its_drop_is_fenced() -> None:
    """The successor would lack any write that it accepted now (H5)."""
    node = member_that_prepared_a_drop("p2")
    aborting = record_written_by_p3(epoch=DROP_EPOCH + 1, phase="active")

    effects = node.receive(ms.RecordUpdate(evolve(aborting, fenced=True)), sender="p3")

    assert not effects.actions(fx.Start)
    assert node.replica.state == "fenced"


# --- a member that has only promised the drop's epoch ---------------------------------------------

RESOLVE_TIMEOUT_OF_P2 = limits.DROP_DEADLINE + limits.RANK_DELAY


def member_that_promised(purpose: ms.Purpose) -> ScriptedNode:
    """Return the serving member p2, which has promised ``DROP_EPOCH`` to p1."""
    node = serving_member("p2", hibernation_timeout=0)
    node.receive(ms.PromiseRequest(DATABASE, DROP_EPOCH, purpose, node.record.stamp), sender="p1")
    return node


def test_serving_member_keeps_trying_to_abort_a_drop_whose_outcome_it_has_not_heard() -> None:
    """If it lost its store, nobody would know that it had not prepared, and the drop could be
    completed despite the writes since."""
    node = member_that_promised("drop")

    assert not node.advance(RESOLVE_TIMEOUT_OF_P2 - 1).sent(ms.PromiseRequest)
    assert node.advance(1).sent_one(ms.PromiseRequest).epoch == DROP_EPOCH + 1
    node.advance(RESOLVE_TIMEOUT_OF_P2 - 1)
    assert node.advance(1).sent(ms.PromiseRequest)


def test_promise_for_another_purpose_leaves_no_drop_to_abort() -> None:
    node = member_that_promised("sleep")

    assert not node.advance(RESOLVE_TIMEOUT_OF_P2).sent(ms.PromiseRequest)


@pytest.mark.parametrize("epoch", [DROP_EPOCH, DROP_EPOCH + 1])
def test_record_written_since_the_promise_leaves_no_drop_to_abort(epoch: int) -> None:
    node = member_that_promised("drop")

    node.receive(ms.RecordUpdate(record_written_by_p3(epoch=epoch, phase="active")), sender="p3")

    assert not node.advance(RESOLVE_TIMEOUT_OF_P2).sent(ms.PromiseRequest)
