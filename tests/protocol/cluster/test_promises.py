"""How one member of a database promises and uses epochs, as seen by its peers (P1–P5, P32, P40)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import COMPARE_WINDOW, MILLISECOND, SECOND
from protocol.local import promises
from protocol.node import Config
from protocol.turn import Turn
from protocol.wire.messages import (
    CreationStored,
    IdleUpdate,
    PromiseRequest,
    PromiseResponse,
    RecordUpdate,
    ReplicaStatus,
    SleepCommit,
    SleepProposal,
    SleepVote,
    StoreCreation,
    WakeIntent,
)
from protocol.wire.records import Attempt, Member, Record, Stamp, Version
from tests.protocol.solo import Solo

TWO = Config("p1", known=("p1", "p2"), replication_factor=1, hibernation_timeout=2 * SECOND)


STAMP = Stamp(1, 1, 1)


def with_another_member(*more: str) -> Solo:
    """Return p1 with a database whose record also lists p2 and the peers in ``more`` as members, so
    that p1 responds to their requests."""
    solo = Solo(TWO).awake()
    for peer in more:
        solo.heartbeat_from(peer)
    record: Record = solo.node.state.records[solo.db.incarnation]
    others = [Member(peer, "127.0.0.1", 7009 + number) for number, peer in enumerate(("p2", *more))]
    members = (*record.members, *others)
    changed = Record(record.creation, record.version, "active", members, STAMP)
    solo.step(ip.Received, sender="p2", message=RecordUpdate(changed))
    assert len(solo.db.members) == 2 + len(more)
    return solo


def answers(effects: fx.Effects, kind: type) -> list[object]:
    return [send.message for send in effects.sends if isinstance(send.message, kind)]


def solicit(solo: Solo, epoch: int, sender: str = "p2", stamp: Stamp = STAMP) -> PromiseResponse:
    message = PromiseRequest(solo.db.incarnation, epoch, "sleep", stamp)
    (answer,) = answers(solo.step(ip.Received, sender=sender, message=message), PromiseResponse)
    assert isinstance(answer, PromiseResponse)
    return answer


def test_P1_epoch_is_promised_to_the_first_requester() -> None:
    solo = with_another_member("p3")
    assert solicit(solo, 5).granted
    assert solicit(solo, 5).granted, "asking again is answered alike"
    assert not solicit(solo, 5, sender="p3").granted, "the epoch is promised to p2"
    refused = solicit(solo, 4)
    assert not refused.granted
    status = refused.status
    assert (status.promised, status.state, status.record is not None) == (
        5,
        "replacing",  # The database has more members than its replication factor.
        True,
    ), "P4: the rejection includes the member's status"


def test_P1_member_with_a_newer_member_list_rejects_a_promise_request() -> None:
    solo = with_another_member()
    refused = solicit(solo, 5, stamp=Stamp(1, 0, 9))
    assert not refused.granted
    assert solo.db.promised == 1, "a promise under old members binds nobody"
    assert refused.status.record is not None
    assert refused.status.record.stamp == STAMP, "P4: the asker learns of them"
    assert solicit(solo, 5).granted


def test_P1_promise_survives_a_node_restart() -> None:
    solo = with_another_member()
    assert solicit(solo, 5).granted
    solo.hold.add(fx.Start)  # Hold the start, which would itself fence an epoch.
    solo.boot()
    assert solo.db.promised >= 5
    assert (
        not solicit(solo, 5).granted
        or solo.node.state.replicas[solo.db.incarnation].epochs.promise.holder == "p2"
    )


def test_P2_coordinator_requests_one_above_the_highest_reported_epoch() -> None:
    solo = with_another_member()
    status = ReplicaStatus(solo.db.incarnation, 9, "idle")
    solo.step(ip.Received, sender="p2", message=status)
    solo.wait(3 * SECOND)
    effects = solo.step(ip.Received, sender="p2", message=IdleUpdate(solo.db.incarnation, True))
    requested = [
        message.epoch
        for message in answers(effects, PromiseRequest)
        if isinstance(message, PromiseRequest)
    ]
    assert requested == [10]


def test_P2_majority_wins_an_epoch_despite_one_rejection() -> None:
    solo = with_another_member("p3")
    solo.wait(2500 * MILLISECOND)
    replica = solo.node.state.replicas[solo.db.incarnation]
    for peer in ("p2", "p3"):
        solo.step(ip.Received, sender=peer, message=IdleUpdate(replica.incarnation, idle=True))
    assert replica.epochs.round is not None
    epoch = replica.epochs.round.epoch
    for peer, granted in (("p2", False), ("p3", True)):
        status = ReplicaStatus(replica.incarnation, 1, "idle")
        solo.step(
            ip.Received,
            sender=peer,
            message=PromiseResponse(replica.incarnation, epoch, granted, status),
        )
    assert replica.sleep.round is not None
    assert replica.sleep.round.epoch == epoch


def test_P8_node_that_is_no_member_is_promised_nothing() -> None:
    solo = Solo(TWO).awake()
    message = PromiseRequest(solo.db.incarnation, 5, "sleep", STAMP)
    effects = solo.step(ip.Received, sender="p2", message=message)
    assert not effects.writes
    assert [type(send.message) for send in effects.sends] == [ReplicaStatus], (
        "P4: the requester learns the members"
    )
    assert solo.db.promised == 1


def test_message_of_an_unknown_node_is_ignored() -> None:
    solo = with_another_member()
    effects = solo.step(
        ip.Received, sender="p9", message=PromiseRequest(solo.db.incarnation, 5, "sleep", STAMP)
    )
    assert effects == fx.NOTHING


def test_P5_epoch_superseded_during_its_promise_round_is_not_used() -> None:
    solo = with_another_member()
    solo.wait(3 * SECOND)
    solo.step(ip.Received, sender="p2", message=IdleUpdate(solo.db.incarnation, True))
    wanted = solo.db.promised
    assert solicit(solo, wanted + 3).granted, "p2 asks higher, before it answers"
    granted = PromiseResponse(
        solo.db.incarnation, wanted, True, ReplicaStatus(solo.db.incarnation, wanted, "idle")
    )
    effects = solo.step(ip.Received, sender="p2", message=granted)
    assert answers(effects, SleepProposal) == []


def test_P5_epoch_below_that_of_the_record_is_not_used() -> None:
    """The others have promised a higher epoch to another coordinator, which has written a record.
    That record arrives first, and the promises for the old epoch arrive late."""
    solo = with_another_member()
    solo.wait(3 * SECOND)
    solo.step(ip.Received, sender="p2", message=IdleUpdate(solo.db.incarnation, True))
    wanted = solo.db.promised
    record: Record = solo.node.state.records[solo.db.incarnation]
    written = record.at(Version(1, wanted + 1, 0, "bb"), "active")
    solo.step(ip.Received, sender="p2", message=RecordUpdate(written))
    granted = PromiseResponse(
        solo.db.incarnation, wanted, True, ReplicaStatus(solo.db.incarnation, wanted, "idle")
    )
    effects = solo.step(ip.Received, sender="p2", message=granted)
    assert answers(effects, SleepProposal) == []
    assert solo.node.state.records[solo.db.incarnation] == written


def test_P32_commit_does_not_stop_a_member_whose_process_has_not_voted() -> None:
    solo = with_another_member()
    solo.hold.add(fx.Gate)
    solo.wait(3 * SECOND)
    assert solo.db.state == "idle"
    assert solicit(solo, 9).granted
    solo.step(ip.Received, sender="p2", message=SleepProposal(solo.db.incarnation, 9))
    solo.step(ip.Received, sender="p2", message=SleepCommit(solo.db.incarnation, 9, 5))
    assert not solo.actions(fx.Snapshot)
    assert "commit ignored" in solo.events()


def test_P32_P5_coordinator_that_promised_a_higher_epoch_does_not_commit() -> None:
    """All members have voted, and the leader has reported its index. Then p2 requests a newer
    epoch, so no member could record the sleep."""
    solo = with_another_member()
    solo.wait(3 * SECOND)
    solo.step(ip.Received, sender="p2", message=IdleUpdate(solo.db.incarnation, True))
    epoch = solo.db.promised
    granted = PromiseResponse(
        solo.db.incarnation, epoch, True, ReplicaStatus(solo.db.incarnation, epoch, "idle")
    )
    solo.step(ip.Received, sender="p2", message=granted)
    solo.step(ip.Received, sender="p2", message=SleepVote(solo.db.incarnation, epoch, True))
    assert solo.node.state.replicas[solo.db.incarnation].sleep.round.index >= 0
    assert solicit(solo, epoch + 3).granted
    solo.wait(COMPARE_WINDOW)
    assert solo.node.state.replicas[solo.db.incarnation].sleep.round is None
    assert "commit ignored" not in solo.events()


def test_P32_sleep_vote_of_a_non_member_is_ignored() -> None:
    solo = with_another_member()
    solo.heartbeat_from("p3")
    assert "p3" in solo.node.state.known
    solo.wait(3 * SECOND)
    solo.step(ip.Received, sender="p2", message=IdleUpdate(solo.db.incarnation, True))
    epoch = solo.db.promised
    granted = PromiseResponse(
        solo.db.incarnation, epoch, True, ReplicaStatus(solo.db.incarnation, epoch, "idle")
    )
    solo.step(ip.Received, sender="p2", message=granted)
    requested = solo.node.state.replicas[solo.db.incarnation].sleep.round
    assert requested is not None
    solo.step(
        ip.Received,
        sender="p3",
        message=SleepVote(solo.db.incarnation, epoch, False, reason="not a member"),
    )
    solo.step(
        ip.Received, sender="p3", message=SleepVote(solo.db.incarnation, epoch, True, leader=True)
    )
    assert solo.node.state.replicas[solo.db.incarnation].sleep.round is requested
    assert requested.votes.keys() == {"p1"}


def test_P30_sleep_proposal_for_an_unpromised_epoch_is_rejected() -> None:
    solo = with_another_member()
    solo.wait(3 * SECOND)
    effects = solo.step(ip.Received, sender="p2", message=SleepProposal(solo.db.incarnation, 9))
    (vote,) = answers(effects, SleepVote)
    assert isinstance(vote, SleepVote)
    assert not vote.granted


def test_P11_P10_node_that_knows_a_live_database_stores_no_other_creation_of_its_name() -> None:
    """The coordinator of the other creation has sent this node no request, or has not waited for
    its response."""
    solo = Solo(TWO).awake()
    (record,) = solo.node.state.records.values()
    held = solo.node.state.names["myapp_users"]
    other = evolve(record.creation, incarnation="bb-1-cc", attempt=Attempt(9, "p2"))
    effects = solo.step(ip.Received, sender="p2", message=StoreCreation(other, other.attempt))
    assert answers(effects, RecordUpdate) == [RecordUpdate(record)]
    assert answers(effects, CreationStored) == []
    assert solo.node.state.names["myapp_users"] == held


def slept_without_it(solo: Solo) -> None:
    record: Record = solo.node.state.records[solo.db.incarnation]
    changed = record.at(Version(1, 7, 0, "bb"), "hibernating")
    solo.step(ip.Received, sender="p2", message=RecordUpdate(changed))


def test_P33_P30_member_that_learns_of_a_sleep_drains_before_it_stops() -> None:
    solo = with_another_member()
    solo.hold.add(fx.Gate)
    slept_without_it(solo)
    gate = solo.release(fx.Gate)
    assert not gate.open
    assert not solo.actions(fx.Terminate)
    solo.ack(gate, in_flight=1)
    assert not solo.actions(fx.Terminate)
    solo.ack(gate)
    assert solo.actions(fx.Terminate)
    assert solo.db.state == "hibernating"


@pytest.mark.parametrize("vote", [True, False])
def test_P30_P33_worker_that_joins_while_a_gate_closes_is_notified(vote: bool) -> None:
    """The node waits for the new worker's acknowledgement. Without the notification, the drain
    would last until its deadline, and the other members would be kept awake or woken for no
    client."""
    solo = with_another_member()
    solo.hold.add(fx.Gate)
    if vote:
        solo.wait(2500 * MILLISECOND)
        solicit(solo, 7)
        solo.step(ip.Received, sender="p2", message=SleepProposal(solo.db.incarnation, 7))
    else:
        slept_without_it(solo)
    solo.ack(solo.release(fx.Gate), in_flight=1)
    joined = solo.step(ip.WorkerJoined, worker=2)
    (gate,) = [action for action in joined.actions if isinstance(action, fx.Gate)]
    assert (gate.worker, gate.open) == (2, False)
    solo.ack(gate, worker=2)
    solo.ack(gate, worker=1)
    assert solo.node.state.replicas[solo.db.incarnation].vote == (7 if vote else 0)
    assert solo.db.state == ("idle" if vote else "hibernating")


def test_P33_late_messages_of_a_recorded_sleep_do_not_keep_a_member_awake() -> None:
    solo = with_another_member()
    solo.heartbeat_from("p2")
    solo.wait(3 * SECOND)
    assert solo.db.state == "idle"
    solo.hold.add(fx.Gate)
    slept_without_it(solo)
    assert solicit(solo, 7).granted
    effects = solo.step(ip.Received, sender="p2", message=SleepProposal(solo.db.incarnation, 7))
    (vote,) = answers(effects, SleepVote)
    assert isinstance(vote, SleepVote)
    assert not vote.granted
    solo.step(ip.Received, sender="p2", message=SleepCommit(solo.db.incarnation, 7, 5))
    solo.ack(solo.held[-1])
    assert solo.actions(fx.Terminate)
    assert solo.db.state == "hibernating"


def test_P33_P41_member_in_use_does_not_follow_a_sleep_and_wakes_the_others() -> None:
    solo = with_another_member()
    solo.hold.add(fx.Gate)
    slept_without_it(solo)
    request = solo.query()
    assert solo.answers[request].problem is None
    assert solo.db.state == "replacing", "it serves, with more members than its replication factor"
    assert not solo.actions(fx.Terminate)
    assert solo.db.promised > 7
    assert solo.held[-1].open


def test_P40_wake_intent_for_another_sleep_is_ignored() -> None:
    solo = Solo(TWO).asleep()
    solo.hold.add(fx.Start)
    solo.step(ip.Received, sender="p2", message=WakeIntent(solo.db.incarnation, solo.db.epoch - 1))
    assert solo.db.state == "hibernating"
    assert "wake intent void" in solo.events()
    solo.step(ip.Received, sender="p2", message=WakeIntent(solo.db.incarnation, solo.db.epoch))
    assert solo.db.state == "waking"


def test_P3_fencing_an_epoch_twice_writes_once() -> None:
    solo = Solo(TWO).awake()
    (replica,) = solo.node.state.replicas.values()
    turn = Turn(solo.node.state, solo.now)
    assert promises.promise(turn, replica, 7, "p2")
    for _ in range(2):
        promises.fence(turn, replica, 7)
    assert len(turn.writes) == 2, "a promise, and its end"
