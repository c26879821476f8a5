"""The steps from the commit of a sleep to its record, also for members that missed either
(P32–P34, P40).

The database has the members p1, p2 and p3, while p4 and p5 have no replica. p1 leads the Raft group
and coordinates the sleep in ``SLEEP_EPOCH``, whose seal is at ``INDEX``. A ``SleepCommit`` with
index -1 has no seal. After the commit a member takes a snapshot ("snapshotting"), sends its rqlited
SIGTERM ("stopping"), and reports the exit ("stopped"). p1 waits ``STOPS_WINDOW`` for the reports,
and then writes the record. A stopped member that has no such record after ``FIRST_DOUBT`` begins to
doubt the sleep, and p2 checks again after each ``NEXT_DOUBT``.

``EPOCH`` is the epoch of the active record, and ``SLEEP_EPOCH`` is the next.
``NEWER_EPOCH_REQUEST`` makes its receiver promise the epoch after ``SLEEP_EPOCH``.
``NOMINATION_OF_P4`` is a record that lists p4 as a candidate, which has not joined Raft yet.

A *seal* certifies that all replicas are equal, so that any member's file may be read during the
sleep. To *fence* an epoch is to promise it to nobody. A ``WakeIntent`` ends only the sleep whose
epoch it names. A member *follows* a sleep that was recorded without its vote: it closes its gate to
new queries, and stops when the running ones have ended (the gate is *drained*).
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.node import Config
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Seal
from tests.protocol.driver import WORKER, ScriptedNode
from tests.protocol.hibernate.states import (
    INDEX,
    NEWER_EPOCH_REQUEST,
    NEWER_STAMP,
    NOMINATION_OF_P4,
    UNKNOWN_DATABASE,
    active_record,
    coordinator_that_committed,
    coordinator_that_requested_digests,
    coordinator_that_stopped,
    coordinator_with_votes_of_p1_and_p2,
    granted_promise,
    idle_member_whose_rqlited_is_stopping,
    member_that_lost_its_data,
    promise_to_nobody,
    record_update,
    snapshotting_member,
    stopped_member,
    stopping_member,
    wake_and_vote_for_next_sleep,
)
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    idle_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

STOPS_WINDOW = limits.SNAPSHOT_WINDOW + Config("p1").stop_timeout + limits.STOP_MARGIN
FIRST_DOUBT = STOPS_WINDOW + limits.DOUBT
NEXT_DOUBT = limits.DOUBT + limits.RANK_DELAY

# --- the commit -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("database", "epoch", "stops"),
    [
        pytest.param(DATABASE, SLEEP_EPOCH, True, id="the epoch of its vote"),
        pytest.param(DATABASE, SLEEP_EPOCH - 1, False, id="an earlier epoch"),
        pytest.param(DATABASE, SLEEP_EPOCH + 1, False, id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, SLEEP_EPOCH, False, id="another database"),
    ],
)
def test_P32_member_stops_only_for_the_sleep_that_it_voted_for(
    database: str, epoch: int, stops: bool
) -> None:
    """The commit of any other sleep was decided without this vote."""
    node = member_that_voted_to_sleep("p2")

    effects = node.receive(ms.SleepCommit(database, epoch, INDEX), sender="p1")

    assert bool(effects.actions(fx.Snapshot)) == stops
    assert ("sleep committed" in effects.logged) == stops


def test_P32_P40_member_that_has_promised_a_newer_epoch_ignores_the_commit() -> None:
    """Its vote is void. Its wake intent names the sleep for which the others are stopping."""
    node = member_that_voted_to_sleep("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert not effects.all_actions
    assert effects.sent_one(ms.WakeIntent).epoch == SLEEP_EPOCH


def test_P33_member_that_got_a_query_after_its_vote_wakes_the_others_at_the_commit() -> None:
    """They are stopping, and its client needs them for a quorum."""
    node = member_that_voted_to_sleep("p2")
    node.client_requests()

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert not effects.all_actions
    assert effects.recipients(ms.WakeIntent) == ["p1", "p3"]


def test_P54_member_without_data_responds_to_a_commit_only_with_its_status() -> None:
    """It has nothing to stop, and no clients for which to wake the others."""
    node = member_that_lost_its_data("p2")
    node.advance(0)  # It sends its first join request.

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert effects.messages == [("p1", effects.sent_one(ms.ReplicaStatus))]
    assert not effects.logged


def test_P33_member_whose_rqlited_is_stopping_responds_to_a_commit_only_with_its_status() -> None:
    """A member with clients would wake the others, because it needs them for a quorum. This one is
    restarting its rqlited to replay its log, and serves nobody meanwhile."""
    node = idle_member_whose_rqlited_is_stopping("p2")

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert effects.messages == [("p1", effects.sent_one(ms.ReplicaStatus))]
    assert not effects.all_actions


def test_P32_member_whose_stop_was_cancelled_responds_to_a_commit_only_with_its_status() -> None:
    """Its query has ended that sleep, and has sent the others a wake intent already."""
    node = snapshotting_member("p2")
    node.client_requests()

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert effects.messages == [("p1", effects.sent_one(ms.ReplicaStatus))]
    assert not effects.all_actions


def test_P33_deadline_of_the_stops_covers_the_slowest_stop_and_precedes_the_doubt() -> None:
    """Members may use their whole stop timeout, and must not restart while p1 may still record."""
    hour = 3600 * limits.SECOND
    node = coordinator_that_committed(stop_timeout=hour)

    assert hour + limits.SNAPSHOT_WINDOW < node.time_until("stops") < node.time_until("doubt")
    assert node.time_until("votes") is node.time_until("drain") is None
    assert node.rqlited_reports(ip.Snapshotted, ok=True).action(fx.Terminate).kill_after == hour


# --- a member's stop ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("snapshot_ok", "cause", "wal_empty", "clean"),
    [
        pytest.param(True, "stopped", True, True, id="stopped"),
        pytest.param(True, "killed", True, True, id="killed"),
        pytest.param(True, "crashed", True, False, id="crashed"),
        pytest.param(True, "stopped", False, False, id="written since the snapshot"),
        pytest.param(False, "stopped", True, False, id="the snapshot failed"),
    ],
)
def test_P34_stop_is_clean_if_the_snapshot_has_left_everything_in_the_database_file(
    snapshot_ok: bool, cause: str, wal_empty: bool, clean: bool
) -> None:
    """Only that file is read during the sleep. After the snapshot, a normal exit adds nothing to
    it, so a stop that ends in a kill is clean too."""
    node = snapshotting_member("p2")

    after_the_snapshot = node.rqlited_reports(ip.Snapshotted, ok=snapshot_ok, applied=0)
    after_the_exit = node.rqlited_exits(cause, wal_empty=wal_empty)

    assert after_the_snapshot.actions(fx.Terminate)
    assert after_the_exit.sent_one(ms.SleepReport).clean == clean


def test_P34_snapshot_of_an_earlier_sleep_does_not_make_a_stop_clean() -> None:
    """The second sleep has no seal and takes no snapshot, so the file may lack its last writes."""
    node = stopped_member("p2")
    next_epoch = wake_and_vote_for_next_sleep(node)

    commit = node.receive(ms.SleepCommit(DATABASE, next_epoch, index=-1), sender="p1")
    report = node.rqlited_exits("stopped").sent_one(ms.SleepReport)

    assert commit.actions(fx.Terminate)
    assert not report.clean


def test_P34_snapshot_of_an_earlier_run_of_rqlited_causes_no_sigterm() -> None:
    """The snapshot of the present run is still being taken."""
    node = snapshotting_member("p2")

    effects = node.rqlited_reports(ip.Snapshotted, run=node.replica.process.run - 1, ok=True)

    assert effects.is_empty


def test_P34_snapshot_that_is_reported_after_sigterm_does_not_change_the_report() -> None:
    """Only the snapshot for which the stop has waited says what the file contains."""
    node = stopping_member("p2")

    node.rqlited_reports(ip.Snapshotted, ok=True, applied=INDEX + 1)

    assert node.rqlited_exits("stopped").sent_one(ms.SleepReport).applied == INDEX


def test_R42_stop_is_reported_once_under_its_own_epoch_to_the_holder_of_the_promise() -> None:
    """A newer promise changes who coordinates, but not the sleep for which rqlited has stopped."""
    node = stopping_member("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    first = node.rqlited_exits("stopped")
    repeated = node.rqlited_exits("stopped")

    assert first.recipients(ms.SleepReport) == ["p3"]
    assert first.sent_one(ms.SleepReport).epoch == SLEEP_EPOCH
    assert first.actions(fx.Forget)
    assert repeated.is_empty


def test_R42_stop_is_reported_to_the_first_member_if_the_promise_is_fenced() -> None:
    """The member has vetoed a duplicate of the proposal, so no node holds its promise any more."""
    node = stopping_member("p2")
    duplicate = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")
    assert duplicate.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]

    assert node.rqlited_exits("stopped").recipients(ms.SleepReport) == ["p1"]


def test_R42_exit_after_a_failed_wake_is_not_reported() -> None:
    """rqlited was stopped because its start hung, so no coordinator waits for a report."""
    node = waking_member("p2")
    assert node.advance(limits.WAKE_DEADLINE).actions(fx.Terminate)

    assert not node.rqlited_exits("stopped").sent(ms.SleepReport)


def test_P33_duplicate_of_the_proposal_does_not_start_a_stopped_member() -> None:
    """It names the very sleep for which the member has stopped, so no wake was missed."""
    node = stopped_member("p2")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert not effects.sent_one(ms.SleepVote).granted
    assert not effects.all_actions


def test_database_occupies_its_slot_until_its_rqlited_has_exited() -> None:
    """``max_databases`` limits processes, and one that is stopping still takes memory and ports."""
    node = stopping_member("p2")
    assert node.state.load() == 1

    node.rqlited_exits("stopped")

    assert node.state.load() == 0


# --- a query during the stop ----------------------------------------------------------------------


def test_P32_query_during_the_snapshot_cancels_the_stop() -> None:
    """rqlited has not got SIGTERM, so the member wakes with the same process. Neither the end of
    the snapshot nor the worker's acknowledgement of the closed gate continues the sleep."""
    node = snapshotting_member("p2")

    effects = node.client_requests()

    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH + 1)]
    assert node.time_until("wake") == limits.WAKE_DEADLINE
    assert node.rqlited_reports(ip.Snapshotted, ok=True).is_empty
    assert node.worker_acks_gate().is_empty


@pytest.mark.parametrize("replicas", [2, 3])
def test_P32_cancelled_stop_serves_only_after_a_delayed_strong_read(replicas: int) -> None:
    """Other members may be exiting. They would still answer a read that came at once, but not the
    write that follows it."""
    node = snapshotting_member("p2", stored=active_record(replicas=replicas))

    at_first = node.client_requests() + node.advance(limits.REPROBE - 1)
    assert not at_first.actions(fx.Probe)
    assert node.advance(1).action(fx.Probe).strong

    after_a_failure = node.probe_returns(ok=False) + node.advance(limits.REPROBE - 1)
    assert not after_a_failure.actions(fx.Answer)
    assert not after_a_failure.actions(fx.Probe)
    assert node.advance(1).action(fx.Probe).strong

    assert node.probe_returns().action(fx.Answer).problem is None


def test_P32_only_member_makes_the_strong_read_for_a_cancelled_stop_at_once() -> None:
    """There are no other members whose exit it would have to wait for."""
    node = idle_member("p1", active_record(replicas=1))
    node.worker_acks_gate()
    node.probe_returns()  # p1 votes for its own proposal.
    assert node.probe_returns(applied=INDEX).actions(fx.Snapshot)  # It has read the seal's index.

    assert node.client_requests().action(fx.Probe).strong


def test_P32_exit_after_a_cancelled_stop_cancels_the_strong_read() -> None:
    """There is no process to probe any more."""
    node = snapshotting_member("p2")
    node.client_requests()

    node.rqlited_exits("crashed")

    assert not node.advance(limits.REPROBE).actions(fx.Probe)


def test_P32_query_after_sigterm_hurries_the_exit_once() -> None:
    """The next process cannot start before this one has exited, and a client waits for that. The
    wake is then pending, so further reasons to wake change nothing."""
    node = stopping_member("p2")

    first = node.client_requests()
    further = node.client_requests()
    further += node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p1")
    further += node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH + 1, "active"), sender="p1")

    assert first.action(fx.Terminate).kill_after == limits.KILL_GRACE
    assert first.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH + 1)]
    assert further.is_empty


def test_P32_member_that_was_woken_after_sigterm_starts_at_the_exit() -> None:
    """The sleep is over, so there is no stop to report or to doubt. The wake has fenced its epoch
    already."""
    node = stopping_member("p2")
    assert node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p1").actions(fx.Terminate)

    effects = node.rqlited_exits("stopped")

    assert effects.actions(fx.Start)
    assert not effects.sent(ms.SleepReport)
    assert not effects.stored(rows.EpochPromise)
    assert not node.replica.sleep.wake_pending
    assert node.time_until("doubt") is None


def test_P40_stopped_members_wake_intent_names_its_sleep_whatever_it_has_promised() -> None:
    """The others ignore an intent that does not name the epoch in which they have stopped."""
    node = stopped_member("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    assert node.client_requests().sent_one(ms.WakeIntent).epoch == SLEEP_EPOCH


def test_P40_member_with_a_cancelled_stop_wakes_a_member_that_has_stopped() -> None:
    """Its strong read needs a quorum, and p3 may have missed the first intent."""
    node = snapshotting_member("p2")
    node.client_requests()

    status = ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating", slept=SLEEP_EPOCH)

    assert node.receive(status, sender="p3").sent_one(ms.WakeIntent).epoch == SLEEP_EPOCH


# --- the record -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("clean", "applied", "seal"),
    [
        pytest.param(True, INDEX, Seal(SLEEP_EPOCH, INDEX), id="all clean"),
        pytest.param(False, INDEX, None, id="p3 is not clean"),
        pytest.param(True, INDEX - 1, None, id="p3 is behind"),
        pytest.param(True, INDEX + 1, None, id="p3 is ahead"),
    ],
)
def test_P34_sleep_is_sealed_only_if_all_members_have_stopped_cleanly_at_its_index(
    clean: bool, applied: int, seal: Seal | None
) -> None:
    """Any member's file may be read during a sealed sleep, so each must have the compared data."""
    node = coordinator_that_stopped()

    after_p2 = node.receive(
        ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX), sender="p2"
    )
    after_p3 = node.receive(ms.SleepReport(DATABASE, SLEEP_EPOCH, clean, applied), sender="p3")

    assert after_p2.is_empty
    written = after_p3.sent_one(ms.RecordUpdate).record
    assert (written.phase, written.version.epoch, written.seal) == (
        "hibernating",
        SLEEP_EPOCH,
        seal,
    )
    assert "hibernated" in after_p3.logged
    assert ("sleep sealed" in after_p3.logged) == (seal is not None)


@pytest.mark.parametrize(
    ("database", "epoch", "gets_status"),
    [
        pytest.param(DATABASE, SLEEP_EPOCH - 1, ["p3"], id="an earlier epoch"),
        pytest.param(DATABASE, SLEEP_EPOCH + 1, [], id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, SLEEP_EPOCH, [], id="another database"),
    ],
)
def test_P34_report_of_another_sleep_does_not_count(
    database: str, epoch: int, gets_status: list[str]
) -> None:
    """It does not show that p3 has stopped now. A sender that is behind gets the status (P4)."""
    node = coordinator_that_stopped()
    node.receive(ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX), sender="p2")

    effects = node.receive(ms.SleepReport(database, epoch, clean=True, applied=INDEX), sender="p3")

    assert not effects.sent(ms.RecordUpdate)
    assert effects.recipients(ms.ReplicaStatus) == gets_status


def test_P5_sleep_is_not_recorded_after_the_promise_of_a_newer_epoch() -> None:
    """The coordinator has lost its epoch, and the holder of the newer one may write the record."""
    node = coordinator_that_stopped()
    report = ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX)
    node.receive(report, sender="p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p2")

    effects = node.receive(report, sender="p3")

    assert effects.logged == ["sleep not recorded"]
    assert not effects.sent(ms.RecordUpdate)


def test_P33_coordinator_waits_only_for_the_reports_of_the_members_that_voted() -> None:
    """p3 has nothing to stop. The record ends the round, so a repeated report is ignored."""
    node = coordinator_with_votes_of_p1_and_p2()
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False, absent=True), sender="p3")
    node.probe_returns(applied=INDEX)
    node.rqlited_exits("stopped")

    report = ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX)
    written = node.receive(report, sender="p2").sent_one(ms.RecordUpdate).record

    assert (written.phase, written.seal) == ("hibernating", None)
    assert node.time_until("stops") is None
    assert node.receive(report, sender="p2").is_empty


def test_P33_sleep_is_recorded_without_a_seal_if_only_a_majority_reports_in_time() -> None:
    """With p1 and p2 stopped, the database cannot serve, so it is asleep. But a seal needs p3's
    report, for which that of the non-member p4 is no substitute."""
    node = coordinator_that_stopped()
    report = ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX)
    node.receive(report, sender="p4")
    node.receive(report, sender="p2")

    before_the_deadline = node.advance(STOPS_WINDOW - 1)
    written = node.advance(1).sent_one(ms.RecordUpdate).record

    assert not before_the_deadline.sent(ms.RecordUpdate)
    assert (written.phase, written.version.epoch, written.seal) == (
        "hibernating",
        SLEEP_EPOCH,
        None,
    )
    assert node.replica.sleep.round is None


def test_P6_P33_coordinator_wakes_the_database_if_no_majority_reports_in_time() -> None:
    """p2 and p3 may still run, and the report of a candidate does not count for a majority."""
    node = coordinator_that_stopped()
    node.receive(NOMINATION_OF_P4, sender="p2")
    node.receive(ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX), sender="p4")

    effects = node.advance(STOPS_WINDOW)

    assert "sleep incomplete" in effects.logged
    assert effects.sent_one(ms.WakeIntent).epoch == SLEEP_EPOCH
    assert node.replica.state == "waking"


def test_P34_sleep_is_not_sealed_while_the_record_lists_a_candidate() -> None:
    """A seal certifies the file of every node that the record lists, and the candidate's file was
    not compared."""
    node = coordinator_that_stopped()
    node.receive(NOMINATION_OF_P4, sender="p2")
    report = ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX)
    node.receive(report, sender="p2")

    assert node.receive(report, sender="p3").sent_one(ms.RecordUpdate).record.seal is None


def test_P34_replicas_that_were_not_compared_in_time_are_never_sealed() -> None:
    """Clean stops at one index do not show equal data: a statement may have failed on one only."""
    node = coordinator_that_requested_digests()
    node.advance(limits.COMPARE_WINDOW)
    # This stands for a snapshot that p1 has taken although the commit did not call for one.
    node.replica.sleep.snapshot_index = INDEX
    node.rqlited_exits("stopped")
    report = ms.SleepReport(DATABASE, SLEEP_EPOCH, clean=True, applied=INDEX)
    node.receive(report, sender="p2")

    assert node.receive(report, sender="p3").sent_one(ms.RecordUpdate).record.seal is None


# --- a sleep that no record confirms --------------------------------------------------------------


def test_P33_stopped_member_without_a_record_keeps_requesting_the_status_of_the_others() -> None:
    """The coordinator may have died. p3's status does not count, because it came when the record
    could still be on its way."""
    node = stopped_member("p2")
    node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating"), sender="p3")

    for delay in (FIRST_DOUBT, NEXT_DOUBT, NEXT_DOUBT):
        assert not node.advance(delay - 1).sent(ms.ReplicaStatusRequest)
        assert node.advance(1).recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    assert node.replica.state == "hibernating"


def test_P33_stopped_member_starts_if_another_has_no_record_of_the_sleep_either() -> None:
    """Nobody has recorded the sleep, and waking is always safe."""
    node = stopped_member("p2")
    node.advance(FIRST_DOUBT)
    node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating"), sender="p3")

    assert node.advance(NEXT_DOUBT).actions(fx.Start)


def test_P33_only_joined_member_starts_at_its_first_doubt() -> None:
    """The other nodes in the record are candidates, so none of them could know more."""
    node = stopped_member("p2")
    alone = record(phase="active", members=("p2",), candidates=("p1", "p3"), stamp=NEWER_STAMP)
    node.receive(ms.RecordUpdate(alone), sender="p1")

    assert node.advance(FIRST_DOUBT).actions(fx.Start)


@pytest.mark.parametrize(
    ("phase", "epoch", "queried"),
    [
        pytest.param("hibernating", SLEEP_EPOCH, [], id="this sleep"),
        pytest.param("hibernating", SLEEP_EPOCH - 1, ["p1", "p4"], id="an earlier sleep"),
        pytest.param("active", SLEEP_EPOCH, ["p1", "p4"], id="no sleep"),
    ],
)
def test_P33_R44_member_queries_the_present_members_unless_a_record_confirms_its_sleep(
    phase: str, epoch: int, queried: list[str]
) -> None:
    """Any other record leaves open how the sleep has ended. p4 has replaced p3 in this group."""
    members = ("p1", "p2", "p4")
    node = stopped_member("p2", stored=record(phase="active", epoch=EPOCH - 2, members=members))
    node.receive(ms.RecordUpdate(record(phase=phase, epoch=epoch, members=members)), sender="p1")

    effects = node.advance(FIRST_DOUBT)

    assert effects.recipients(ms.ReplicaStatusRequest) == queried
    assert not effects.actions(fx.Start)


def test_P33_doubt_about_an_earlier_sleep_does_not_end_the_next() -> None:
    """What p3 has said about the first sleep does not show that nobody has recorded the second."""
    node = stopped_member("p2")
    node.advance(FIRST_DOUBT)
    node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating"), sender="p3")
    next_epoch = wake_and_vote_for_next_sleep(node)
    node.receive(ms.SleepCommit(DATABASE, next_epoch, index=-1), sender="p1")
    node.rqlited_exits("stopped")

    effects = node.advance(FIRST_DOUBT)

    assert effects.recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    assert not effects.actions(fx.Start)


@pytest.mark.parametrize("p1_sleeps_too", [False, True])
def test_P33_running_member_ends_a_sleep_only_once_that_is_in_doubt(p1_sleeps_too: bool) -> None:
    """At first p3 may just not have got the commit yet. Later, its status shows that the sleep has
    failed."""
    node = stopped_member("p2")
    still_runs = ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle")

    at_first = node.receive(still_runs, sender="p3")
    node.advance(FIRST_DOUBT)
    if p1_sleeps_too:
        node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating"), sender="p1")
    in_doubt = node.receive(still_runs, sender="p3")

    assert at_first.is_empty
    assert in_doubt.actions(fx.Start)


def test_P33_record_that_arrives_late_ends_the_doubt() -> None:
    """The sleep is recorded after all, so it is p3 that has to follow, by stopping."""
    node = stopped_member("p2")
    node.advance(FIRST_DOUBT)
    node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")

    assert node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle"), sender="p3").is_empty


def test_P33_member_that_still_coordinates_a_sleep_does_not_start_out_of_doubt() -> None:
    """It may yet record the sleep itself, and its own deadline decides that."""
    node = stopped_member("p2")
    node.advance(FIRST_DOUBT)
    node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "hibernating"), sender="p1")
    # This stands for a coordinator that is still waiting for reports when its doubt begins.
    node.replica.sleep.round = SleepRound(SLEEP_EPOCH, committed=True)

    effects = node.receive(ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle"), sender="p3")
    effects += node.advance(NEXT_DOUBT)

    assert effects.recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    assert not effects.actions(fx.Start)


# --- a database that was awake when its node restarted --------------------------------------------


def restarted_member_that_requested_an_epoch() -> ScriptedNode:
    """Return p2, whose record has said "active" since before its node restarted. It has left its
    replica stopped, has heard that p3 has too, and has requested ``EPOCH + 1`` to record that."""
    node = ready_node("p2", *member_rows(record(phase="active")))
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "hibernating"), sender="p3")
    assert node.advance(NEXT_DOUBT).sent_one(ms.PromiseRequest).epoch == EPOCH + 1
    return node


def test_restarted_member_stays_stopped_and_requests_the_status_of_the_others() -> None:
    """It starts only for a client or for another member, so it has to find out whether one runs."""
    node = ScriptedNode("p2", *member_rows(record(phase="active")))

    effects = node.boot_and_sync()

    assert effects.recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    assert not effects.actions(fx.Start)


def test_member_that_stopped_on_a_commit_requests_no_status_at_the_end_of_a_sync() -> None:
    """The ``RollbackNotice`` makes the node sync again without a restart. Unlike after a restart,
    the coordinator may still record the sleep, so it is too early to doubt it."""
    node = stopped_member("p2")
    node.receive(ms.RollbackNotice(store="", life=2, process="", promised=0), sender="p1")
    assert node.state.syncing

    effects = node.sync_with("p1") + node.sync_with("p3") + node.sync_with("p4") + node.advance(0)

    assert not node.state.syncing
    assert not effects.sent(ms.ReplicaStatusRequest)


def test_P41_restarted_member_wakes_for_a_query_and_fences_the_epoch_above_its_promise() -> None:
    """Before the restart, it may have stopped for a sleep in epoch 9 that the record lacks."""
    promise = rows.EpochPromise(DATABASE, epoch=9, holder="p1")
    node = ready_node("p2", *member_rows(record(phase="active")), promise)

    effects = node.client_requests()

    assert effects.actions(fx.Start)
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(10)]
    assert not node.replica.sleep.resting


def test_restarted_member_records_a_sleep_without_a_seal_if_no_member_runs() -> None:
    """No client has requested the database since. The replicas were not compared, and the next wake
    has to name the new record's epoch."""
    node = restarted_member_that_requested_an_epoch()

    effects = node.receive(granted_promise(EPOCH + 1, "hibernating"), sender="p3")

    written = effects.sent_one(ms.RecordUpdate).record
    assert (written.phase, written.seal) == ("hibernating", None)
    assert (node.replica.sleep.resting, node.time_until("doubt")) == (False, None)
    assert node.client_requests().sent_one(ms.WakeIntent).epoch == EPOCH + 1


@pytest.mark.parametrize("state", ["active", "idle", "waking"])
def test_restarted_member_records_no_sleep_if_a_promise_comes_from_a_running_member(
    state: str,
) -> None:
    """The record would make that member stop, although it may have clients."""
    node = restarted_member_that_requested_an_epoch()
    # This stands for a start that has to wait. Otherwise p3's status alone would start p2, which
    # would fence the epoch before the promise is counted.
    node.replica.sleep.wake_pending = True

    effects = node.receive(granted_promise(EPOCH + 1, state), sender="p3")

    assert not effects.sent(ms.RecordUpdate)


@pytest.mark.parametrize(
    ("news", "still_rests"),
    [
        pytest.param(ms.WakeIntent(DATABASE, EPOCH), False, id="woken"),
        pytest.param(record_update(phase="hibernating", epoch=EPOCH), True, id="recorded by p1"),
    ],
)
def test_restarted_member_records_no_sleep_that_was_ended_or_recorded_meanwhile(
    news: ms.Message, still_rests: bool
) -> None:
    """After the wake, p2's record of a sleep would be wrong, and after p1's record it would be
    needless. ``resting`` marks a replica that was left stopped at the restart. It is cleared by a
    start, or by a recorded sleep in a higher epoch."""
    node = restarted_member_that_requested_an_epoch()
    node.receive(news, sender="p1")

    effects = node.receive(granted_promise(EPOCH + 1, "hibernating"), sender="p3")

    assert not effects.sent(ms.RecordUpdate)
    assert node.replica.sleep.resting == still_rests


# --- a sleep that was recorded without this member's vote -----------------------------------------


def member_that_follows_a_sleep() -> ScriptedNode:
    """Return p2, which was serving when it got the record of a sleep in ``SLEEP_EPOCH``. It has
    closed its gate, and waits for its worker's acknowledgement."""
    node = serving_member("p2")
    node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")
    assert node.replica.following == SLEEP_EPOCH
    return node


@pytest.mark.parametrize("has_voted", [False, True], ids=["idle", "voted in an earlier epoch"])
def test_P33_member_closes_its_gate_once_for_a_sleep_recorded_without_it(has_voted: bool) -> None:
    """It has no quorum any more, but must not cut off a query by stopping at once (P30)."""
    node = member_that_voted_to_sleep("p2") if has_voted else idle_member("p2")

    first = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH + 1), sender="p1")
    again = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH + 1), sender="p1")

    assert first.all_actions == [first.action(fx.Gate)]
    assert not first.action(fx.Gate).open
    assert again.is_empty
    assert (node.time_until("idle"), node.time_until("drain")) == (None, limits.DRAIN_WINDOW)


def test_P33_P38_following_member_stops_without_a_snapshot_when_its_gate_is_drained() -> None:
    """The member has not voted, so it ignores the commit, and its data was not compared. If that
    data is wrong, a replay of the log could repair it, but not after a snapshot."""
    node = member_that_follows_a_sleep()
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    query_in_flight = node.worker_acks_gate(in_flight=1)
    drained = node.worker_acks_gate(in_flight=0)

    assert query_in_flight.is_empty
    assert drained.actions(fx.Terminate)
    assert not drained.actions(fx.Snapshot)
    assert node.time_until("drain") is None


def test_P40_following_member_stops_for_the_latest_recorded_sleep() -> None:
    """The next wake intent will name that sleep, and not the one that closed the gate."""
    node = member_that_follows_a_sleep()
    node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH + 3), sender="p1")

    assert node.worker_acks_gate().actions(fx.Terminate)
    assert node.replica.stopping == SLEEP_EPOCH + 3


def test_P33_member_without_workers_follows_a_sleep_at_once() -> None:
    """No query can be in flight, and no acknowledgement of the gate would ever come."""
    node = serving_member("p2")
    node.step(ip.WorkerLeft, WORKER)

    effects = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")

    assert effects.actions(fx.Terminate)


def test_P33_member_whose_rqlited_is_stopping_does_not_follow_a_sleep() -> None:
    """The exit of that process decides what happens next."""
    node = idle_member_whose_rqlited_is_stopping("p2")

    effects = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")

    assert not effects.all_actions


def test_P33_query_makes_a_following_member_serve_on_and_wake_the_others() -> None:
    """The client needs a quorum. As in any wake, the member fences the next epoch, and arranges for
    the record to become active."""
    node = member_that_follows_a_sleep()

    effects = node.client_requests()

    assert effects.action(fx.Gate).open
    assert effects.recipients(ms.WakeIntent) == ["p1", "p3"]
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH + 1)]
    assert (node.replica.following, node.time_until("drain")) == (0, None)
    assert node.time_until("idle")
    assert node.time_until("activate")


def test_P33_query_that_a_worker_reports_late_keeps_a_following_member_awake() -> None:
    """The query passed the gate before it closed, and needs the others for a quorum."""
    node = member_that_follows_a_sleep()

    effects = node.worker_reports_queries()

    assert effects.action(fx.Gate).open
    assert effects.recipients(ms.WakeIntent) == ["p1", "p3"]


def test_P33_following_member_whose_gate_does_not_drain_wakes_the_others() -> None:
    """A query may still be in flight, and needs the others for a quorum."""
    node = member_that_follows_a_sleep()

    effects = node.advance(limits.DRAIN_WINDOW)

    assert effects.action(fx.Gate).open
    assert effects.recipients(ms.WakeIntent) == ["p1", "p3"]


def test_P33_following_member_that_has_promised_a_newer_epoch_wakes_the_others() -> None:
    """The promise shows that the recorded sleep may be over, so the member does not stop for it."""
    node = member_that_follows_a_sleep()
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.worker_acks_gate()

    assert effects.action(fx.Gate).open
    assert effects.recipients(ms.WakeIntent) == ["p1", "p3"]
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH + 1)]


def test_P33_following_member_reopens_its_gate_when_the_database_is_active_again() -> None:
    """The others run already, so they need no wake intent."""
    node = member_that_follows_a_sleep()

    effects = node.receive(record_update(phase="active", epoch=SLEEP_EPOCH + 2), sender="p1")

    assert effects.action(fx.Gate).open
    assert effects.logged == ["sleep not followed"]
    assert not effects.messages


def test_P33_P40_member_with_a_newer_promise_responds_to_a_recorded_sleep_with_one_wake() -> None:
    """It has promised an epoch above that of the sleep, so it does not follow, but wakes the others
    and has the record corrected. Their responses bring the same record again, which must not cause
    another intent."""
    node = idle_member("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    first = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")
    again = node.receive(record_update(phase="hibernating", epoch=SLEEP_EPOCH), sender="p1")

    assert first.sent_one(ms.WakeIntent).epoch == SLEEP_EPOCH
    assert node.time_until("activate")
    assert again.is_empty
