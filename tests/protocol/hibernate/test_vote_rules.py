"""The vote on a sleep, from its proposal to its commit or abort (P30–P32, P34, P38).

The database has the members p1, p2 and p3, while p4 and p5 have no replica. Unless a test says
otherwise, p1 coordinates the sleep in ``SLEEP_EPOCH``, and leads the Raft group. ``EPOCH`` is the
epoch of the record, and ``SLEEP_EPOCH`` is the next.

Once all members are idle, p1 obtains the epoch and proposes the sleep. Each member closes its gate,
waits for its queries ("draining"), probes its rqlited and votes. p1 then sends a ``SealRequest``
with index -1 to the leader, whose strong read gives ``INDEX``, and one with that index to all
members, which return the digest of their data. p1's own is ``DIGEST``. A ``SleepCommit`` with index
-1 has no seal. ``NEWER_EPOCH_REQUEST`` makes its receiver promise the epoch after ``SLEEP_EPOCH``.
``NOMINATION_OF_P4`` is a record that lists p4 as a candidate, which has not joined Raft yet.

A closed *gate* admits no new query, and is *drained* once every gateway worker has acknowledged
that with no query in flight. To *fence* an epoch is to promise it to nobody. A member without data
votes *absent*, which is neither a vote nor a veto. A *seal* certifies that the replicas are equal.
A replica that differs (``odd``) restarts rqlited without a snapshot, and so *replays* its log. A
snapshot would make its data final, because a replay covers only the entries after the last one.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from tests.protocol.driver import WORKER, ScriptedNode
from tests.protocol.hibernate.states import (
    DIGEST,
    INDEX,
    NEWER_EPOCH_REQUEST,
    NOMINATION_OF_P4,
    STAMP,
    UNKNOWN_DATABASE,
    active_record,
    coordinator_that_committed,
    coordinator_that_requested_an_epoch,
    coordinator_that_requested_digests,
    coordinator_with_all_votes,
    coordinator_with_its_own_vote,
    coordinator_with_votes_of_p1_and_p2,
    granted_promise,
    idle_member_that_replayed_its_log,
    idle_member_whose_rqlited_is_stopping,
    member_that_is_copying,
    member_that_lost_its_data,
    promise_to_nobody,
    vote_for_sleep,
    wake_and_vote_for_next_sleep,
)
from tests.protocol.samples import DATABASE, EPOCH, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    idle_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

# --- the proposal ---------------------------------------------------------------------------------


def test_P31_coordinator_requests_an_epoch_once_all_members_are_idle() -> None:
    """A sleep stops every member, so it must not begin while one of them may still have clients."""
    node = idle_member("p1")

    after_p2 = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    after_p3 = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    assert after_p2.is_empty
    assert after_p3.recipients(ms.PromiseRequest) == ["p2", "p3"]


def test_P31_coordinator_waits_for_a_member_that_is_no_longer_idle() -> None:
    """That member has had a query since its first update, and would veto the sleep."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    node.receive(ms.IdleUpdate(DATABASE, idle=False), sender="p3")

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    assert effects.is_empty


def test_P31_coordinator_does_not_wait_for_a_member_that_is_down() -> None:
    """Otherwise one dead machine would keep all of its databases awake."""
    node = idle_member("p1")
    node.peer_goes_down("p3")

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    assert effects.sent_one(ms.PromiseRequest).purpose == "sleep"


def test_P54_coordinator_does_not_wait_for_a_member_without_data() -> None:
    """Such a member has no clients, and will never report that it is idle."""
    node = idle_member("p1")
    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p3")

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    assert effects.sent_one(ms.PromiseRequest).purpose == "sleep"


def test_P54_idle_coordinator_requests_the_status_of_members_that_sent_no_update() -> None:
    """They may have lost their data, and the coordinator would then wait for them for ever."""
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout)

    effects = node.probe_returns()

    assert set(effects.recipients(ms.ReplicaStatusRequest)) == {"p2", "p3"}


@pytest.mark.parametrize(
    "message",
    [
        ms.IdleUpdate(DATABASE, idle=False),
        ms.ReplicaStatusRequest(DATABASE),
        ms.ReplicaStatus(DATABASE, promised=EPOCH, state="active"),
    ],
    ids=["idle update", "status request", "status"],
)
def test_P54_member_stops_counting_as_absent_when_it_shows_a_replica(message: ms.Message) -> None:
    """Only a member with a replica sends these messages, so a sleep has to wait for it again."""
    node = serving_member("p1")
    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p2")
    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p3")

    node.receive(message, sender="p3")

    assert node.replica.membership.absent == {"p2"}


@pytest.mark.parametrize(
    ("database", "sender", "gets_status"),
    [(DATABASE, "p4", ["p4"]), (UNKNOWN_DATABASE, "p3", [])],
    ids=["from a non-member", "about an unknown database"],
)
def test_P4_idle_update_of_no_member_gets_at_most_a_status(
    database: str, sender: str, gets_status: list[str]
) -> None:
    """The sender's list of members is outdated. The status has the newest record, if any."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    effects = node.receive(ms.IdleUpdate(database, idle=True), sender=sender)

    assert effects.recipients(ms.ReplicaStatus) == gets_status
    assert not effects.sent(ms.PromiseRequest)


def test_P54_member_without_data_responds_to_an_idle_update_that_it_is_absent() -> None:
    """It cannot coordinate a sleep, so the sender has to turn to another member."""
    node = member_that_lost_its_data("p1")

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    assert effects.sent_one(ms.ReplicaStatus).state == "absent"


def test_P31_coordinator_that_is_active_again_requests_no_epoch() -> None:
    """The abort of p2's attempt has made p1 active until its next idle check, so it would have to
    veto its own proposal."""
    node = idle_member("p1")
    vote_for_sleep(node, SLEEP_EPOCH, coordinator="p2")
    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    assert effects.is_empty


def test_P31_idle_update_during_a_vote_begins_no_second_attempt() -> None:
    """A newer epoch would void the votes that the coordinator is collecting (P32)."""
    node = coordinator_with_its_own_vote()

    effects = node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    assert effects.is_empty


@pytest.mark.parametrize(
    ("sender", "epoch", "recipients"),
    [
        pytest.param("p2", SLEEP_EPOCH, ["p2", "p3"], id="a member promises the epoch"),
        pytest.param("p2", SLEEP_EPOCH - 1, [], id="an earlier epoch"),
        pytest.param("p2", SLEEP_EPOCH + 1, [], id="a later epoch"),
        pytest.param("p4", SLEEP_EPOCH, [], id="a non-member"),
    ],
)
def test_P31_sleep_is_proposed_once_a_majority_has_promised_its_epoch(
    sender: str, epoch: int, recipients: list[str]
) -> None:
    """Two majorities of the members overlap, so no other node can coordinate in that epoch."""
    node = coordinator_that_requested_an_epoch()

    effects = node.receive(granted_promise(epoch), sender=sender)

    assert effects.recipients(ms.SleepProposal) == recipients


def test_P31_coordinator_that_has_promised_a_newer_epoch_proposes_nothing() -> None:
    """It could not record the sleep in the older epoch any more (P5)."""
    node = coordinator_that_requested_an_epoch()
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.receive(granted_promise(SLEEP_EPOCH), sender="p2")

    assert not effects.sent(ms.SleepProposal)


def test_P3_coordinator_that_got_a_query_fences_its_epoch_instead_of_proposing() -> None:
    """A query always wins against a sleep, and nobody may use the abandoned epoch."""
    node = coordinator_that_requested_an_epoch()
    node.client_requests()

    effects = node.receive(granted_promise(SLEEP_EPOCH), sender="p2")

    assert not effects.sent(ms.SleepProposal)
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]


def test_epoch_that_is_granted_in_time_resets_the_count_of_late_answers() -> None:
    """Each request that has timed out doubles the timeout of the next one. That is no longer needed
    once a majority has responded in time."""
    node = coordinator_that_requested_an_epoch()
    node.advance(limits.PROMISE_WINDOW)
    assert node.replica.epochs.late_answers == 1
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")

    node.receive(granted_promise(SLEEP_EPOCH + 1), sender="p2")

    assert node.replica.epochs.late_answers == 0


# --- a member's response to the proposal ----------------------------------------------------------


def test_P30_proposal_closes_the_gate_and_ends_the_idle_checks() -> None:
    """No query may begin after the vote. The probe for the vote waits for the worker."""
    node = idle_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert not effects.action(fx.Gate).open
    assert not effects.actions(fx.Probe)
    assert node.time_until("idle") is None


def test_P30_member_without_workers_probes_for_its_vote_at_once() -> None:
    """No query can be in flight, and no acknowledgement of the gate would ever come."""
    node = idle_member("p2")
    node.step(ip.WorkerLeft, WORKER)
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert effects.actions(fx.Probe)


@pytest.mark.parametrize(
    ("holder", "promised", "proposed"),
    [
        pytest.param("p3", SLEEP_EPOCH, SLEEP_EPOCH, id="promised to another member"),
        pytest.param("p1", SLEEP_EPOCH + 1, SLEEP_EPOCH, id="a newer epoch is promised"),
        pytest.param("p1", EPOCH, EPOCH, id="the record was written in that epoch"),
    ],
)
def test_P31_member_vetoes_a_proposal_whose_epoch_its_sender_cannot_use(
    holder: str, promised: int, proposed: int
) -> None:
    """p1 could not record that sleep. The veto tells it what this member has promised (P4)."""
    node = idle_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, promised, "sleep", STAMP), sender=holder)

    vote = node.receive(ms.SleepProposal(DATABASE, proposed), sender="p1").sent_one(ms.SleepVote)

    assert (vote.granted, vote.absent) == (False, False)
    assert vote.status.promised == promised


def test_P31_active_member_vetoes_a_proposal_and_fences_its_epoch() -> None:
    """It may still have clients, so it goes on serving as before."""
    node = serving_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    vote = effects.sent_one(ms.SleepVote)
    assert (vote.granted, vote.absent) == (False, False)
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]
    assert not effects.all_actions
    assert not effects.logged


def test_P32_member_whose_rqlited_is_stopping_vetoes_a_proposal() -> None:
    """A vote is void when its process ends."""
    node = idle_member_whose_rqlited_is_stopping("p2")
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH + 1, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH + 1), sender="p1")

    vote = effects.sent_one(ms.SleepVote)
    assert (vote.granted, vote.absent) == (False, False)


def test_P33_proposal_of_a_later_sleep_starts_a_member_that_missed_the_wake() -> None:
    """The proposal shows that the others run in a newer epoch than that of this member's sleep."""
    node = hibernating_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 3, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepProposal(DATABASE, EPOCH + 3), sender="p1")

    assert effects.actions(fx.Start)


def test_P54_node_without_a_replica_votes_absent_only_for_a_database_that_it_knows() -> None:
    """It has no clients and will not start, so the coordinator need not wait for it."""
    node = ready_node("p4", record())

    known = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")
    unknown = node.receive(ms.SleepProposal(UNKNOWN_DATABASE, SLEEP_EPOCH), sender="p1")

    assert known.sent_one(ms.SleepVote).absent
    assert unknown.is_empty


def test_P54_syncing_node_does_not_vote_absent() -> None:
    """It has not merged the others' directories yet, so its record may be outdated (P61)."""
    node = ScriptedNode("p4", record())
    node.boot()

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert not effects.sent(ms.SleepVote)


@pytest.mark.parametrize(
    ("waited", "absent"),
    [(limits.COPY_HOLD - 1, False), (limits.COPY_HOLD, True)],
    ids=["vetoes at first", "is absent once the copy has stalled"],
)
def test_P54_copying_member_holds_up_a_sleep_for_a_limited_time(waited: int, absent: bool) -> None:
    """A sleep would discard a half received snapshot. But a copy that makes no progress must not
    keep the database awake for ever."""
    node = member_that_is_copying("p2")
    node.advance(waited)

    vote = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1").sent_one(ms.SleepVote)

    assert (vote.granted, vote.absent) == (False, absent)


def test_P54_member_whose_copy_was_interrupted_votes_absent() -> None:
    """Its rqlited does not run, so there is no transfer that a sleep would cut off."""
    node = member_that_is_copying("p2")
    node.rqlited_exits("killed")

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert effects.sent_one(ms.SleepVote).absent


def test_P54_member_that_retries_its_start_on_a_bad_disk_votes_absent() -> None:
    """It leaves its clients to the others, and receives no copy that a sleep would cut off."""
    node = waking_member("p2")
    node.rqlited_exits("disk")
    assert node.advance(2 * limits.RESTART_BACKOFF).actions(fx.Start)

    effects = node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")

    assert effects.sent_one(ms.SleepVote).absent


# --- draining and voting --------------------------------------------------------------------------


def test_P30_member_probes_for_its_vote_only_when_its_gate_is_drained() -> None:
    """The sleep would cut off a query that is in flight, or that passes a gate which the worker
    has not closed yet."""
    node = draining_member("p2")
    revision = node.replica.gate.revision

    earlier_gate = node.step(ip.GateAck, WORKER, DATABASE, revision - 1, in_flight=0)
    query_in_flight = node.step(ip.GateAck, WORKER, DATABASE, revision, in_flight=1)
    drained = node.step(ip.GateAck, WORKER, DATABASE, revision, in_flight=0)

    assert earlier_gate.is_empty
    assert query_in_flight.is_empty
    assert not drained.action(fx.Probe).strong


def test_P30_member_waits_for_the_acknowledgement_of_every_worker() -> None:
    """Each worker has its own queries in flight."""
    node = draining_member("p2")
    node.step(ip.WorkerJoined, worker=2)

    after_first = node.worker_acks_gate(worker=1)
    after_second = node.worker_acks_gate(worker=2)

    assert not after_first.actions(fx.Probe)
    assert after_second.actions(fx.Probe)


def test_P30_member_does_not_vote_if_a_worker_has_joined_during_the_probe() -> None:
    """The new worker has not acknowledged the closed gate yet."""
    node = draining_member("p2")
    node.worker_acks_gate()
    node.step(ip.WorkerJoined, worker=2)

    assert not node.probe_returns().sent(ms.SleepVote)


def test_P30_repeated_acknowledgement_causes_no_second_vote() -> None:
    """A member votes once in an epoch, so there is nothing left to probe for."""
    node = member_that_voted_to_sleep("p2")

    assert node.worker_acks_gate().is_empty


def test_P32_member_does_not_probe_a_stopping_rqlited_for_its_vote() -> None:
    """A vote is void when its process ends."""
    node = draining_member("p2")
    # This stands for any SIGTERM that does not also withdraw the member from the sleep.
    node.replica.process.state = "stopping"

    assert not node.worker_acks_gate().actions(fx.Probe)


@pytest.mark.parametrize(
    ("former_leader", "leads"), [("p1", True), ("p2", False)], ids=["elected", "deposed"]
)
def test_P31_vote_says_whether_the_latest_probe_found_the_member_leading(
    former_leader: str, leads: bool
) -> None:
    """The commit needs the vote of the Raft leader's node, and leadership may just have changed."""
    node = draining_member("p2", leader=former_leader)
    node.worker_acks_gate()

    vote = node.probe_returns(leader=leads).sent_one(ms.SleepVote)

    assert (vote.granted, vote.leader) == (True, leads)


def test_P31_member_whose_probe_fails_vetoes_and_stays_idle() -> None:
    """It cannot say whether it leads. No client has used the database, so the next attempt need not
    wait for a whole timeout."""
    node = draining_member("p2")
    node.worker_acks_gate()

    effects = node.probe_returns(ok=False)

    assert not effects.sent_one(ms.SleepVote).granted
    assert effects.action(fx.Gate).open
    assert node.replica.state == "idle"
    assert node.time_until("idle")


def test_P32_member_that_promised_a_newer_epoch_during_the_probe_vetoes() -> None:
    """A vote counts only while its epoch is the member's highest promise."""
    node = draining_member("p2")
    node.worker_acks_gate()
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.probe_returns()

    assert not effects.sent_one(ms.SleepVote).granted
    assert effects.action(fx.Gate).open
    assert node.replica.state == "active"
    assert node.time_until("idle")


def test_P31_member_does_not_vote_for_a_sleep_that_was_aborted_during_the_probe() -> None:
    """Its gate is open again, so queries may be in flight."""
    node = draining_member("p2")
    node.worker_acks_gate()
    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert node.probe_returns().is_empty


def test_P31_member_responds_to_the_holder_of_its_promise_and_not_to_the_first_member() -> None:
    """Any member may coordinate, as p3 does here, and only that one counts the responses."""
    node = idle_member("p2", leader="p2")
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", STAMP), sender="p3")
    node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p3")

    node.worker_acks_gate()
    vote = node.probe_returns()
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, index=-1), sender="p3")
    index = node.probe_returns(applied=INDEX)
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p3")
    node.probe_returns(applied=INDEX)
    digest = node.rqlited_reports(ip.ContentsRead, applied=INDEX, digest=DIGEST)
    veto = node.client_requests()

    assert vote.recipients(ms.SleepVote) == veto.recipients(ms.SleepVote) == ["p3"]
    assert index.recipients(ms.SealResponse) == digest.recipients(ms.SealResponse) == ["p3"]


# --- withdrawing from a sleep ---------------------------------------------------------------------


@pytest.mark.parametrize("has_voted", [False, True], ids=["draining", "after the vote"])
def test_P3_query_reopens_the_gate_and_fences_the_epoch(has_voted: bool) -> None:
    """The member serves again, so a late commit of that sleep must not stop it. It therefore
    promises the epoch to nobody, and sends the coordinator a veto."""
    node = member_that_voted_to_sleep("p2") if has_voted else draining_member("p2")

    effects = node.client_requests()

    assert effects.action(fx.Gate).open
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]
    veto = effects.sent_one(ms.SleepVote)
    assert (veto.granted, veto.epoch) == (False, SLEEP_EPOCH)
    assert (node.replica.state, node.replica.sleep.stage) == ("active", "awake")
    assert node.time_until("drain") is None


@pytest.mark.parametrize("has_voted", [False, True], ids=["draining", "after the vote"])
def test_P3_query_that_a_worker_reports_late_vetoes_the_sleep(has_voted: bool) -> None:
    """The query passed the gate before it closed, so the database was not idle after all."""
    node = member_that_voted_to_sleep("p2") if has_voted else draining_member("p2")

    effects = node.worker_reports_queries()

    assert effects.action(fx.Gate).open
    assert not effects.sent_one(ms.SleepVote).granted


@pytest.mark.parametrize(
    ("has_voted", "deadline"),
    [(False, limits.DRAIN_WINDOW), (True, limits.VOTE_WINDOW)],
    ids=["the gate does not drain", "no commit follows the vote"],
)
def test_P3_member_withdraws_from_a_sleep_at_its_deadline(has_voted: bool, deadline: int) -> None:
    """A query may run for long, or the coordinator may have died, and the gate must not stay closed
    for ever."""
    node = member_that_voted_to_sleep("p2") if has_voted else draining_member("p2")

    before_the_deadline = node.advance(deadline - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.actions(fx.Gate)
    assert at_the_deadline.action(fx.Gate).open
    assert at_the_deadline.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]
    assert not at_the_deadline.sent_one(ms.SleepVote).granted
    assert node.replica.state == "active"


@pytest.mark.parametrize("has_voted", [False, True], ids=["draining", "after the vote"])
def test_P3_abort_reopens_the_gate_and_fences_the_epoch(has_voted: bool) -> None:
    """The member serves again, so no later message of that epoch may stop it."""
    node = member_that_voted_to_sleep("p2") if has_voted else draining_member("p2")

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert effects.action(fx.Gate).open
    assert effects.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]
    assert node.replica.state == "active"


def test_P3_abort_leaves_the_promise_of_a_newer_epoch_in_place() -> None:
    """The gate must open, but the newer epoch belongs to p3, which has no part in that sleep."""
    node = draining_member("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert effects.action(fx.Gate).open
    assert not effects.stored(rows.EpochPromise)


def test_P3_deadline_leaves_the_promise_of_a_newer_epoch_in_place() -> None:
    """The gate must open, but the newer epoch belongs to p3, which has no part in that sleep."""
    node = draining_member("p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p3")

    effects = node.advance(limits.DRAIN_WINDOW)

    assert effects.action(fx.Gate).open
    assert node.replica.state == "active"
    assert not effects.stored(rows.EpochPromise)


def test_P31_veto_is_sent_to_no_peer_if_the_members_promise_is_fenced() -> None:
    """p2 has tried in the meantime to coordinate in place of p1, and has fenced that epoch when
    nobody responded. So no node holds its promise."""
    node = draining_member("p2")
    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    node.advance(limits.PROMISE_WINDOW)

    effects = node.client_requests()

    assert effects.action(fx.Gate).open
    assert not effects.sent(ms.SleepVote)


@pytest.mark.parametrize(
    ("database", "epoch", "sender"),
    [
        pytest.param(DATABASE, SLEEP_EPOCH, "p3", id="another member"),
        pytest.param(DATABASE, SLEEP_EPOCH + 1, "p1", id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, SLEEP_EPOCH, "p1", id="another database"),
    ],
)
def test_abort_of_another_sleep_leaves_the_vote_in_place(
    database: str, epoch: int, sender: str
) -> None:
    """Only the coordinator to which the member has promised an epoch can end that epoch's sleep."""
    node = member_that_voted_to_sleep("p2")

    effects = node.receive(ms.SleepAbort(database, epoch, reason="a veto"), sender=sender)

    assert effects.is_empty


def test_abort_whose_proposal_never_arrived_is_ignored() -> None:
    """The member has only promised the epoch, so it has no gate to reopen and no vote to void."""
    node = idle_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", STAMP), sender="p1")

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert effects.is_empty


def test_P4_abort_of_an_earlier_epoch_only_gets_the_members_status() -> None:
    """Its sender is behind, and learns from the status what it has missed."""
    node = member_that_voted_to_sleep("p2")

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH - 1, reason="a veto"), sender="p1")

    assert effects.recipients(ms.ReplicaStatus) == ["p1"]
    assert not effects.all_actions


def test_P4_non_member_responds_to_an_abort_with_its_status() -> None:
    """The sender takes it for a member, and learns the present members from the status."""
    node = ready_node("p4", record())

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert effects.sent_one(ms.ReplicaStatus).record == node.record


def test_R8_abort_does_not_open_the_gate_of_a_dropped_database() -> None:
    """No query may reach a replica that is being deleted."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.Dropped(DATABASE), sender="p1")

    effects = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), sender="p1")

    assert not effects.actions(fx.Gate)


# --- counting the votes ---------------------------------------------------------------------------


def test_P31_coordinator_that_leads_makes_one_strong_read_when_all_have_voted() -> None:
    """The read proves that it still leads, and gives the index of the seal (P34)."""
    node = coordinator_with_votes_of_p1_and_p2()

    last_vote = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p3")
    duplicate = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p3")

    assert last_vote.action(fx.Probe).strong
    assert duplicate.is_empty


@pytest.mark.parametrize(
    ("p3_leads", "recipients"), [(True, ["p3"]), (False, [])], ids=["p3 leads", "no voter leads"]
)
def test_P31_index_of_the_seal_is_requested_from_the_voter_that_leads(
    p3_leads: bool, recipients: list[str]
) -> None:
    """Only the leader's strong read is sure to cover every acknowledged write."""
    node = coordinator_with_votes_of_p1_and_p2(leader="p3")

    vote = ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True, leader=p3_leads)
    effects = node.receive(vote, sender="p3")

    assert effects.recipients(ms.SealRequest) == recipients
    assert all(request.index == -1 for request in effects.sent(ms.SealRequest))
    assert not effects.actions(fx.Probe)


@pytest.mark.parametrize("granted", [True, False], ids=["vote", "veto"])
@pytest.mark.parametrize(
    ("database", "epoch", "sender"),
    [
        pytest.param(DATABASE, SLEEP_EPOCH - 1, "p3", id="an earlier epoch"),
        pytest.param(DATABASE, SLEEP_EPOCH + 1, "p3", id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, SLEEP_EPOCH, "p3", id="another database"),
        pytest.param(DATABASE, SLEEP_EPOCH, "p4", id="a non-member"),
    ],
)
def test_P31_coordinator_ignores_a_vote_that_is_not_part_of_its_sleep(
    database: str, epoch: int, sender: str, granted: bool
) -> None:
    """It says nothing about whether p3's gate is drained for this proposal."""
    node = coordinator_with_votes_of_p1_and_p2()

    assert node.receive(ms.SleepVote(database, epoch, granted), sender=sender).is_empty


@pytest.mark.parametrize(
    "message",
    [
        ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False),
        ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST),
    ],
    ids=["a veto", "a repeated digest"],
)
def test_P31_coordinator_ignores_late_responses_after_the_commit(message: ms.Message) -> None:
    """The members are stopping already. One that has a client wakes the others itself (P33)."""
    node = coordinator_that_committed()

    assert node.receive(message, sender="p3").is_empty


def test_P31_one_veto_aborts_the_sleep_on_all_members() -> None:
    """That member may have a client, which needs the others for a quorum. Its veto also ends the
    round, so that neither a late vote nor the round's deadline has any effect."""
    node = coordinator_with_its_own_vote()

    veto = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False), sender="p3")
    late_vote = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p2")

    assert veto.recipients(ms.SleepAbort) == ["p2", "p3"]
    assert veto.action(fx.Gate).open
    assert late_vote.is_empty
    assert node.replica.sleep.round is node.time_until("votes") is None


def test_P31_absence_reported_outside_the_vote_excuses_no_member() -> None:
    """The report may be older than that member's new copy, which may have clients by now."""
    node = coordinator_with_its_own_vote()
    node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p3")

    effects = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p2")

    assert effects.is_empty


def test_P31_coordinator_needs_a_majority_even_if_no_other_member_can_vote() -> None:
    """A member that is down or absent does not veto the sleep, but is no vote for it either."""
    node = coordinator_with_its_own_vote()
    node.peer_goes_down("p2")

    absent = ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False, absent=True)

    assert node.receive(absent, sender="p3").is_empty


def test_P31_sleep_is_aborted_if_a_live_member_has_not_voted_in_time() -> None:
    """That member may still have queries in flight, so a majority is not enough."""
    node = coordinator_with_votes_of_p1_and_p2()

    before_the_deadline = node.advance(limits.VOTE_WINDOW - 1)
    at_the_deadline = node.advance(1)

    assert not before_the_deadline.sent(ms.SleepAbort)
    assert at_the_deadline.recipients(ms.SleepAbort) == ["p2", "p3"]


def test_P31_sleep_goes_on_at_the_deadline_if_the_missing_voter_is_down() -> None:
    """The other votes suffice then, and the leader's strong read gets a deadline of its own."""
    node = coordinator_with_votes_of_p1_and_p2()
    deadline = node.now + limits.VOTE_WINDOW
    node.peer_goes_down("p3")

    at_the_deadline = node.advance(deadline - node.now)

    assert at_the_deadline.action(fx.Probe).strong
    assert not at_the_deadline.sent(ms.SleepAbort)
    assert node.time_until("votes") == limits.SEAL_WINDOW


def test_P31_sleep_is_aborted_if_the_leaders_read_does_not_return_in_time() -> None:
    """Nothing has proved that the leader is among the voters."""
    node = coordinator_with_all_votes()

    assert node.advance(limits.VOTE_WINDOW).recipients(ms.SleepAbort) == ["p2", "p3"]


def test_P32_exit_of_the_coordinators_rqlited_ends_its_vote_and_its_round() -> None:
    """A vote is void when its process ends, and a deadline that stayed would end the next sleep."""
    node = coordinator_with_votes_of_p1_and_p2()

    node.rqlited_exits("crashed")

    assert (node.replica.sleep.round, node.replica.vote) == (None, 0)
    assert node.time_until("votes") is node.time_until("drain") is None


@pytest.mark.parametrize(
    ("still_leads", "commits"),
    [(True, [ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=-1)] * 2), (False, [])],
    ids=["committed without a seal", "aborted"],
)
def test_P31_P34_sleep_without_all_votes_depends_on_a_confirmed_leader(
    still_leads: bool, commits: list[ms.SleepCommit]
) -> None:
    """If p1 has lost the leadership, the leader may be the member that has not voted. A seal needs
    all members in any case."""
    node = coordinator_with_votes_of_p1_and_p2()
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False, absent=True), sender="p3")

    effects = node.probe_returns(applied=INDEX, leader=still_leads)

    assert effects.sent(ms.SleepCommit) == commits
    assert bool(effects.sent(ms.SleepAbort)) == (not still_leads)


@pytest.mark.parametrize(
    ("ok", "leader"), [(False, True), (True, False)], ids=["the read fails", "p1 no longer leads"]
)
def test_P34_sleep_with_all_votes_but_no_index_has_no_seal(ok: bool, leader: bool) -> None:
    """Whoever leads has voted, so the sleep is safe. But there is no index to compare at."""
    node = coordinator_with_all_votes()

    effects = node.probe_returns(ok=ok, leader=leader, applied=INDEX)

    assert effects.sent_one(ms.SleepCommit).index == -1
    assert not effects.sent(ms.SealRequest)


@pytest.mark.parametrize("index", [-1, INDEX])
def test_P31_seal_response_before_enough_votes_is_ignored(index: int) -> None:
    """The coordinator has sent no ``SealRequest`` yet. Acting on the response could commit the
    sleep without the vote of p3, which is live."""
    node = coordinator_with_votes_of_p1_and_p2()

    assert node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, index, DIGEST), sender="p2").is_empty


# --- candidates -----------------------------------------------------------------------------------


def test_P31_candidate_is_not_waited_for_to_become_idle_but_gets_the_proposal() -> None:
    """It has no clients. But it may be receiving its copy, and must be able to veto for that."""
    node = idle_member("p1")
    node.receive(NOMINATION_OF_P4, sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    effects = node.receive(granted_promise(SLEEP_EPOCH), sender="p2")

    assert effects.recipients(ms.SleepProposal) == ["p2", "p3", "p4"]


def test_P31_coordinator_waits_for_a_candidates_response_and_sends_it_the_commit() -> None:
    """The candidate may veto to finish its copy. A sleep without its vote has no seal (P34)."""
    node = coordinator_with_votes_of_p1_and_p2()
    node.receive(NOMINATION_OF_P4, sender="p2")

    after_p3 = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p3")
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False, absent=True), sender="p4")
    after_the_read = node.probe_returns(applied=INDEX)

    assert after_p3.is_empty
    assert after_the_read.recipients(ms.SleepCommit) == ["p2", "p3", "p4"]
    assert after_the_read.sent_one(ms.SleepCommit).index == -1


def test_P31_candidate_receives_the_abort_of_a_sleep() -> None:
    """It gets proposals like any member, so it also has to learn their outcome."""
    node = coordinator_with_its_own_vote()
    node.receive(NOMINATION_OF_P4, sender="p2")

    effects = node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False), sender="p2")

    assert effects.recipients(ms.SleepAbort) == ["p2", "p3", "p4"]


def test_P6_candidates_vote_does_not_make_a_majority() -> None:
    """p1 and p4 are all the live nodes of the record, but p4 is not in the Raft group yet."""
    node = coordinator_with_its_own_vote()
    node.receive(NOMINATION_OF_P4, sender="p2")
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")

    assert node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p4").is_empty


# --- a member's part in the seal ------------------------------------------------------------------


@pytest.mark.parametrize("index", [0, INDEX])
def test_P34_request_for_a_digest_causes_a_weak_probe_and_extends_the_vote(index: int) -> None:
    """A weak probe, without a strong read, is enough to see how far the member has applied. The
    request shows that the coordinator is still at work, so the member waits longer for the
    commit."""
    node = member_that_voted_to_sleep("p2")
    node.advance(limits.SECOND)

    effects = node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, index), sender="p1")

    assert not effects.action(fx.Probe).strong
    assert node.time_until("drain") == limits.VOTE_WINDOW


@pytest.mark.parametrize(
    ("database", "epoch", "sender"),
    [
        pytest.param(DATABASE, SLEEP_EPOCH - 1, "p1", id="an earlier epoch"),
        pytest.param(DATABASE, SLEEP_EPOCH + 1, "p1", id="a later epoch"),
        pytest.param(UNKNOWN_DATABASE, SLEEP_EPOCH, "p1", id="another database"),
        pytest.param(DATABASE, SLEEP_EPOCH, "p3", id="not the coordinator"),
    ],
)
def test_P34_seal_request_of_another_sleep_causes_no_probe(
    database: str, epoch: int, sender: str
) -> None:
    """A member takes part only in the seal of the sleep for which it has voted."""
    node = member_that_voted_to_sleep("p2")

    assert not node.receive(ms.SealRequest(database, epoch, INDEX), sender=sender).actions(fx.Probe)


def test_P34_seal_request_before_the_members_vote_only_gets_its_status() -> None:
    """Its gate is not drained, so a write could still follow the digest."""
    node = draining_member("p2")

    effects = node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert effects.recipients(ms.ReplicaStatus) == ["p1"]
    assert not effects.actions(fx.Probe)


def test_leader_withdraws_its_vote_if_its_strong_read_finds_a_member_missing_from_raft() -> None:
    """p3 is in the record, but has no vote in Raft. Only a running leader sees that, so during a
    sleep all nodes would take the database for fully replicated."""
    node = member_that_voted_to_sleep("p2", leader="p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, index=-1), sender="p1")
    voters_without_p3 = node.replica.process.voters[:2]

    effects = node.probe_returns(voters=voters_without_p3)

    assert not effects.sent_one(ms.SleepVote).granted
    assert not effects.sent(ms.SealResponse)


@pytest.mark.parametrize(
    ("ok", "applied"), [(True, INDEX - 1), (False, INDEX)], ids=["it lags", "the probe fails"]
)
def test_P34_member_polls_until_it_has_applied_the_seals_index(ok: bool, applied: int) -> None:
    """A follower lags behind its leader for a moment, and its digest would differ until then."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    too_early = node.probe_returns(ok=ok, applied=applied) + node.advance(limits.REPROBE - 1)
    next_poll = node.advance(1)
    caught_up = node.probe_returns(applied=INDEX)

    assert not too_early.actions(fx.Contents)
    assert not too_early.actions(fx.Probe)
    assert not next_poll.action(fx.Probe).strong
    assert caught_up.actions(fx.Contents)


@pytest.mark.parametrize(
    ("digest", "reported_index"), [(DIGEST, INDEX + 1), (b"", -1)], ids=["read", "not readable"]
)
def test_P34_seal_response_has_the_index_at_which_the_replica_was_actually_read(
    digest: bytes, reported_index: int
) -> None:
    """Digests are comparable only at the same index. So the response must show if the replica was
    read at a later index than requested, or could not be read (-1)."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")
    assert node.probe_returns(applied=INDEX + 1).actions(fx.Contents)

    effects = node.rqlited_reports(ip.ContentsRead, applied=INDEX + 1, digest=digest)

    response = effects.sent_one(ms.SealResponse)
    assert (response.index, response.digest) == (reported_index, digest)


def test_P34_digest_from_an_earlier_run_of_rqlited_is_ignored() -> None:
    """It describes the data as it was before the last start."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")
    earlier_run = node.probe_returns(applied=INDEX).action(fx.Contents).run - 1

    effects = node.rqlited_reports(ip.ContentsRead, run=earlier_run, applied=INDEX, digest=DIGEST)

    assert effects.is_empty


@pytest.mark.parametrize("index", [-1, INDEX], ids=["strong read", "digest"])
@pytest.mark.parametrize(
    "end_of_the_vote",
    [ms.SleepAbort(DATABASE, SLEEP_EPOCH, reason="a veto"), NEWER_EPOCH_REQUEST],
    ids=["aborted", "a newer epoch"],
)
def test_P32_member_whose_vote_has_ended_takes_no_further_part_in_the_seal(
    end_of_the_vote: ms.Message, index: int
) -> None:
    """It will not stop for that sleep, so it drops the work in progress and begins no more."""
    node = member_that_voted_to_sleep("p2", leader="p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, index), sender="p1")
    node.receive(end_of_the_vote, sender="p1")

    late_probe = node.probe_returns(applied=INDEX)
    late_digest = node.rqlited_reports(ip.ContentsRead, applied=INDEX, digest=DIGEST)
    repeated_request = node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, index), sender="p1")

    assert late_probe.is_empty
    assert late_digest.is_empty
    assert not repeated_request.actions(fx.Probe)


def test_P34_poll_for_an_earlier_sleep_ends_with_the_next_vote() -> None:
    """The next sleep has its own index, which its coordinator has not sent yet."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")
    node.probe_returns(applied=INDEX - 1)
    vote_for_sleep(node, SLEEP_EPOCH + 1)

    assert not node.advance(limits.REPROBE).actions(fx.Probe)


def test_P34_digest_for_an_earlier_sleep_does_not_count_for_the_next_vote() -> None:
    """It was read before the next sleep's index was known."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SealRequest(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")
    node.probe_returns(applied=INDEX)
    vote_for_sleep(node, SLEEP_EPOCH + 1)

    assert node.rqlited_reports(ip.ContentsRead, applied=INDEX, digest=DIGEST).is_empty


# --- comparing the replicas -----------------------------------------------------------------------


def test_P34_sleep_is_committed_with_a_seal_once_all_digests_are_equal() -> None:
    """Any member's file may be read during a sealed sleep, so all of them must be compared."""
    node = coordinator_that_requested_digests()

    after_p2 = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p2")
    after_p3 = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p3")

    assert after_p2.is_empty
    assert after_p3.recipients(ms.SleepCommit) == ["p2", "p3"]
    assert after_p3.sent_one(ms.SleepCommit).index == INDEX


@pytest.mark.parametrize(
    ("response", "sender"),
    [
        pytest.param(ms.SealResponse(DATABASE, EPOCH, INDEX, DIGEST), "p3", id="an earlier epoch"),
        pytest.param(ms.SealResponse(DATABASE, EPOCH + 2, INDEX, DIGEST), "p3", id="a later epoch"),
        pytest.param(
            ms.SealResponse(UNKNOWN_DATABASE, SLEEP_EPOCH, INDEX, DIGEST), "p3", id="other database"
        ),
        pytest.param(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, b""), "p3", id="no digest"),
        pytest.param(ms.SealResponse(DATABASE, SLEEP_EPOCH, -1), "p4", id="a non-member"),
    ],
)
def test_P34_coordinator_keeps_waiting_for_the_last_digest(
    response: ms.SealResponse, sender: str
) -> None:
    """None of these responses says what p3's replica contains in this sleep."""
    node = coordinator_that_requested_digests()
    node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p2")

    assert node.receive(response, sender=sender).is_empty


@pytest.mark.parametrize("index", [0, INDEX + 1])
def test_P34_digest_at_another_index_aborts_the_sleep(index: int) -> None:
    """Digests are comparable only at the index of the leader's strong read. A later index also
    shows that the log has grown since that read."""
    node = coordinator_that_requested_digests()

    effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, index, DIGEST), sender="p3")

    assert effects.recipients(ms.SleepAbort) == ["p2", "p3"]


def test_P34_sleep_has_no_seal_if_a_member_cannot_read_its_replica() -> None:
    """All members have voted, so the sleep is safe, but the replicas cannot be compared."""
    node = coordinator_that_requested_digests()

    effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, index=-1), sender="p3")

    assert effects.sent_one(ms.SleepCommit).index == -1


def test_P34_sleep_has_no_seal_if_the_digests_do_not_arrive_in_time() -> None:
    """All members have voted, so the sleep is safe, but the replicas were not compared."""
    node = coordinator_that_requested_digests()

    assert node.advance(limits.COMPARE_WINDOW).sent_one(ms.SleepCommit).index == -1


def test_P32_coordinator_that_has_promised_a_newer_epoch_aborts_instead_of_committing() -> None:
    """Its own vote is void, and nobody could record the sleep (P5)."""
    node = coordinator_that_requested_digests()
    node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p2")
    node.receive(NEWER_EPOCH_REQUEST, sender="p2")

    effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p3")

    assert effects.recipients(ms.SleepAbort) == ["p2", "p3"]
    assert not effects.sent(ms.SleepCommit)


def test_P3_sleep_is_not_committed_in_a_fenced_epoch() -> None:
    """The query has made the coordinator veto its own sleep, and it serves again."""
    node = coordinator_that_requested_digests()
    node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p2")
    node.client_requests()

    effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender="p3")

    assert effects.is_empty


@pytest.mark.parametrize(
    ("digests", "odd"),
    [
        pytest.param({"p2": DIGEST, "p3": b"b"}, {"p3"}, id="a follower"),
        pytest.param({"p2": b"b", "p3": b"b"}, {"p1"}, id="the coordinator"),
        pytest.param(
            {"p2": DIGEST, "p3": b"b", "p4": b"c", "p5": DIGEST}, {"p3", "p4"}, id="two of five"
        ),
    ],
)
def test_P38_abort_names_the_replicas_that_differ_from_the_majority(
    digests: dict[str, bytes], odd: set[str]
) -> None:
    """Those replicas must repair themselves before they are read. That p1 has replayed its log in
    an earlier attempt changes nothing as long as a majority agrees."""
    stored = active_record(replicas=1 + len(digests))
    node = coordinator_that_requested_digests(stored=stored, replayed=True)

    for peer, digest in digests.items():
        effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, digest), sender=peer)

    assert set(effects.sent_one(ms.SleepAbort).odd) == odd


DIGESTS_WITHOUT_A_MAJORITY = [
    pytest.param({"p2": b"b"}, id="two differ"),
    pytest.param({"p2": b"b", "p3": b"c"}, id="three differ"),
    pytest.param({"p2": DIGEST, "p3": b"b", "p4": b"b"}, id="two against two"),
    pytest.param({"p2": DIGEST, "p3": b"b", "p4": b"c", "p5": b"d"}, id="two of five agree"),
]


@pytest.mark.parametrize("digests", DIGESTS_WITHOUT_A_MAJORITY)
def test_P38_abort_names_all_replicas_if_no_majority_agrees(digests: dict[str, bytes]) -> None:
    """Any of them may be the wrong one, so all of them replay their logs."""
    node = coordinator_that_requested_digests(stored=active_record(replicas=1 + len(digests)))

    for peer, digest in digests.items():
        effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, digest), sender=peer)

    assert set(effects.sent_one(ms.SleepAbort).odd) == {"p1", *digests}


@pytest.mark.parametrize("digests", DIGESTS_WITHOUT_A_MAJORITY)
def test_P38_replicas_without_a_majority_after_a_replay_sleep_without_a_seal(
    digests: dict[str, bytes],
) -> None:
    """Another replay would not help. They take no snapshot, which would make their data final."""
    stored = active_record(replicas=1 + len(digests))
    node = coordinator_that_requested_digests(stored=stored, replayed=True)

    for peer, digest in digests.items():
        effects = node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, digest), sender=peer)

    assert effects.sent_one(ms.SleepCommit).index == -1
    assert node.replica.sleep.conflict
    assert not effects.actions(fx.Snapshot)


def test_P38_conflict_is_cleared_when_a_later_sleep_finds_the_replicas_equal() -> None:
    """The status would otherwise go on reporting a difference that no longer exists."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=-1, conflict=True), sender="p1")
    node.rqlited_exits("stopped")
    next_epoch = wake_and_vote_for_next_sleep(node)
    assert node.replica.sleep.conflict

    node.receive(ms.SleepCommit(DATABASE, next_epoch, INDEX), sender="p1")

    assert not node.replica.sleep.conflict


def test_P38_replica_that_differs_stops_behind_its_closed_gate_to_replay_its_log() -> None:
    """It must not be read until the replay, for which it keeps its data and takes no snapshot."""
    node = member_that_voted_to_sleep("p2")

    abort = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "differs", odd=("p2",)), sender="p1")

    assert abort.all_actions == [abort.action(fx.Terminate)]
    assert not abort.messages
    assert abort.stored(rows.EpochPromise) == [promise_to_nobody(SLEEP_EPOCH)]
    assert node.time_until("drain") is None
    assert not node.worker_reports_queries().actions(fx.Gate)
    assert not node.rqlited_exits("stopped").actions(fx.RemoveReplica)


@pytest.mark.parametrize(
    ("odd", "set_aside"),
    [(("p2",), True), (("p1", "p2"), False)],
    ids=["the others agree", "no majority agrees"],
)
def test_P38_replica_that_still_differs_after_a_replay_is_set_aside_if_outvoted(
    odd: tuple[str, ...], set_aside: bool
) -> None:
    """The fault is then in its snapshot, so only a new copy helps. But if no majority agrees
    against it, its data may be the right one, and is kept."""
    node = idle_member_that_replayed_its_log("p2")
    vote_for_sleep(node, SLEEP_EPOCH)

    abort = node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "differs", odd), sender="p1")
    after_the_exit = node.rqlited_exits("stopped")

    assert abort.all_actions == [abort.action(fx.Terminate)]
    assert bool(after_the_exit.actions(fx.RemoveReplica)) == set_aside


@pytest.mark.parametrize(
    ("odd", "state"), [(("p3",), "active"), ((), "idle")], ids=["p3 differs", "an ordinary veto"]
)
def test_P38_abort_restarts_the_idle_time_only_if_a_replica_differs(
    odd: tuple[str, ...], state: str
) -> None:
    """That replica may have to be rebuilt, for which the database must stay awake. After any other
    abort, the next idle check may begin a new attempt."""
    node = member_that_voted_to_sleep("p2")
    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "a reason", odd), sender="p1")

    node.advance(node.config.hibernation_timeout - 1)
    node.probe_returns()

    assert node.replica.state == state


def test_P38_late_abort_does_not_stop_a_member_that_serves_again() -> None:
    """Its gate is open, so a stop for the replay would cut off its queries."""
    node = member_that_voted_to_sleep("p2")
    node.client_requests()

    abort = ms.SleepAbort(DATABASE, SLEEP_EPOCH, "differs", odd=("p2",))

    assert not node.receive(abort, sender="p1").actions(fx.Terminate)


def test_P38_commit_without_the_members_vote_does_not_clear_its_replay() -> None:
    """The commit does not show that this member's present data equals that of the others."""
    node = idle_member_that_replayed_its_log("p2")

    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1")

    assert node.replica.sleep.replayed


@pytest.mark.parametrize(
    ("index", "equal"), [(0, True), (-1, False)], ids=["found equal", "not compared"]
)
def test_P38_commit_clears_earlier_differences_only_if_the_replicas_were_found_equal(
    index: int, equal: bool
) -> None:
    """Without a comparison, the replica may still differ. So it remembers its earlier repairs, and
    takes no snapshot, after which a replay could not help."""
    node = idle_member_that_replayed_its_log("p2")
    # This stands for an earlier copy that had diverged, and was set aside and rebuilt.
    node.replica.membership.copies_set_aside = 1
    vote_for_sleep(node, SLEEP_EPOCH)

    effects = node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index), sender="p1")

    assert bool(effects.actions(fx.Snapshot)) == equal
    assert node.replica.sleep.replayed == (not equal)
    assert node.replica.membership.copies_set_aside == (0 if equal else 1)
