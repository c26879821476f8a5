"""What each step keeps consistent: timers, waiting clients, sealed readers and occupied slots.

The node under test is p1, unless a test names another one. The database has the members p1, p2 and
p3, and p1 leads. Some tests call a part of the engine's state directly.

A *reader* is a gateway worker with a permit to read the *sealed copy*, which is the file that a
clean hibernation has left. A *closing* revokes those permits. An awake database occupies one *slot*
of ``max_databases``, and a starting rqlited also one *start slot* of the setting ``starts``.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.config import Config
from protocol.replica import transitions
from protocol.state.node import NodeState
from protocol.state.replica import (
    EpochState,
    MembershipState,
    ProcessState,
    Readers,
    Replica,
    SleepState,
)
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, Seal, Stamp
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import (
    draining_member,
    hibernating_member,
    ready_node,
    serving_member,
    waking_member,
)


def replica_in_state(state: str, **parts: Any) -> Replica:
    """Return a replica in this lifecycle state, which belongs to no engine."""
    return Replica(record(), state, EpochState(rows.EpochPromise(DATABASE, EPOCH, "p2")), **parts)


def member_whose_start_is_queued() -> ScriptedNode:
    """Return p1, which p2 has woken. It has no start slot, so its start stays in the queue."""
    node = hibernating_member("p1", starts=0)
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p2")
    assert node.state.queued_starts == {DATABASE}
    return node


# --- timers ---------------------------------------------------------------------------------------


def test_P7_expired_timers_run_to_completion_before_the_input() -> None:
    """A node that was paused must not act on what has expired. Here the overdue timer of a prepared
    drop makes it promise the next epoch to itself, so p2's request for that epoch comes too
    late."""
    node = ready_node("p1", *member_rows(record()), rows.PreparedDrop(DATABASE, EPOCH))
    node.now += node.config.health_interval  # The time passes without a step.

    effects = node.receive(
        ms.PromiseRequest(DATABASE, EPOCH + 1, "wake", record().stamp), sender="p2"
    )

    assert effects.sent(ms.Heartbeat)
    assert not effects.sent_one(ms.PromiseResponse).granted


@pytest.mark.parametrize(
    ("state", "target", "cancelled", "kept"),
    [
        ("waking", "active", ["wake", "quorum", "reprobe"], []),
        ("active", "idle", [], ["activate"]),
        ("idle", "active", ["reach"], ["activate"]),
        ("idle", "hibernating", ["activate", "reach"], []),
        ("hibernating", "waking", ["behind"], []),
    ],
)
def test_state_transition_cancels_the_timers_that_no_longer_apply(
    state: str, target: str, cancelled: list[str], kept: list[str]
) -> None:
    """The handler of each of these timers assumes certain lifecycle states. The deadline of a wake,
    for example, would stop a replica that serves."""
    turn = Turn(NodeState(Config("p1")), now=0)
    for kind in cancelled + kept:
        turn.after(kind, DATABASE, limits.SECOND)

    transitions.cancel_timers(turn, replica_in_state(state), target)

    assert [kind for kind, _ in turn.state.timers.names()] == kept


def test_P2_admission_of_a_member_ends_if_its_epoch_is_not_granted_in_time() -> None:
    """The leader makes one change of members at a time, so a stuck one would block the next."""
    node = serving_member("p1")
    node.receive(ms.JoinRequest(DATABASE, token="first", offer=member("p3")), sender="p3")
    assert node.probe_returns().sent_one(ms.PromiseRequest).purpose == "rebuild"

    node.advance(limits.PROMISE_WINDOW)

    assert node.replica.membership.stage == "stable"


def test_P2_removal_of_a_member_ends_if_its_epoch_is_not_granted_in_time() -> None:
    """The leader makes one change of members at a time, so a stuck one would block the next."""
    node = serving_member("p1")
    node.step(ip.SetPreference, request=-1, incarnation=DATABASE, sleep_after=-1, replicas=1)
    assert node.probe_returns().sent_one(ms.PromiseRequest).purpose == "replace"

    node.advance(limits.PROMISE_WINDOW)

    assert node.replica.membership.stage == "stable"


# --- workers and their readers --------------------------------------------------------------------


def test_P35_failed_freshness_proof_is_reported_to_all_waiting_workers() -> None:
    """A majority denies that it still sleeps, so the sealed copy may be outdated. Each worker needs
    a response without a permit, so that its reads try again, or go to rqlited."""
    node = hibernating_member("p1", record(seal=Seal(EPOCH, applied=9)))
    node.step(ip.WorkerJoined, worker=2)
    proof = node.step(ip.ReadSealed, worker=1, app="myapp", name="users").sent_one(
        ms.CurrentRequest
    )
    node.step(ip.ReadSealed, worker=2, app="myapp", name="users")

    node.receive(ms.CurrentResponse(DATABASE, proof.number, asleep=False), sender="p2")
    effects = node.receive(ms.CurrentResponse(DATABASE, proof.number, asleep=False), sender="p3")

    assert effects.all_actions == [
        fx.SealedCopy(worker, "myapp", "users", open=False, retry=True) for worker in (1, 2)
    ]
    assert node.time_until("current") is None


def test_P34_worker_counts_as_a_reader_until_it_acknowledges_the_newest_closing() -> None:
    """A start replaces the file, so it waits for all readers. A worker may have begun to read again
    since an older acknowledgement, so each closing and reopening has a higher revision."""
    readers = Readers()
    readers.admit(worker=1)
    first_opening = readers.revision
    assert readers.close() == (1,)
    first_closing = readers.revision
    readers.admit(worker=2)
    second_opening = readers.revision
    readers.acknowledge(worker=2, revision=second_opening, in_flight=0)
    assert readers.close() == (1, 2)
    newest_closing = readers.revision

    for older in (first_opening, first_closing, second_opening):
        readers.acknowledge(worker=1, revision=older, in_flight=0)
    readers.acknowledge(worker=1, revision=newest_closing, in_flight=1)
    readers.acknowledge(worker=2, revision=newest_closing, in_flight=0)

    assert first_opening < first_closing < second_opening < newest_closing
    assert readers.workers == {1}


def test_P34_closing_an_unread_sealed_replica_keeps_only_its_seal() -> None:
    """No worker has a permit to revoke. The seal is kept, because the copy may be read again while
    rqlited starts for the first time after the sleep."""
    readers = Readers()
    readers.keep(epoch=5, index=9)

    assert readers.close() == ()
    assert readers == Readers(pristine=Seal(epoch=5, applied=9))


def test_P30_sleep_vote_proceeds_when_the_awaited_worker_exits() -> None:
    """A worker that has exited has no queries, and will never acknowledge the closed gate. The
    probe is the last step before p2's vote."""
    node = draining_member("p2")
    node.step(ip.WorkerJoined, worker=2)

    assert not node.worker_acks_gate(worker=1).actions(fx.Probe)
    assert node.step(ip.WorkerLeft, worker=2).actions(fx.Probe)


@pytest.mark.parametrize(
    ("stage", "properties"),
    [
        ("closing", {"closing"}),
        ("voted", {"closing", "vote"}),
        ("following", {"following"}),
        ("stopping", {"stopping", "sleep_epoch"}),
    ],
)
def test_P32_P40_each_sleep_stage_shows_its_epoch_only_in_its_own_properties(
    stage: str, properties: set[str]
) -> None:
    """The guards read these properties. If ``vote`` had the epoch in another stage, for example, a
    commit could stop a member that has not voted."""
    replica = replica_in_state("idle", sleep=SleepState(stage, epoch=9))

    names = ("closing", "vote", "following", "stopping", "sleep_epoch")
    assert {name for name in names if getattr(replica, name) == 9} == properties


# --- requests -------------------------------------------------------------------------------------


def test_P61_syncing_node_coordinates_no_creation() -> None:
    """It may yet learn that the name exists, so the requester has to try the next coordinator."""
    node = ScriptedNode("p1")
    node.boot()

    node.receive(ms.CreateRequest(Attempt(1, coordinator="p1"), "myapp", "users", 3), sender="p2")

    assert not node.state.creations


def test_R8_drop_answers_its_operator_and_waiting_clients_create_the_name_again() -> None:
    """The waiting client wants the name, and not that particular incarnation, so it gets no
    error."""
    node = hibernating_member("p1")
    node.client_requests()
    node.step(ip.DropDatabase, request=-1, incarnation=DATABASE)

    effects = node.receive(ms.Dropped(DATABASE), sender="p2")

    assert effects.action(fx.Answer).request == -1
    assert effects.sent(ms.CreateRequest)


def test_R45_waiting_client_is_routed_when_a_members_heartbeat_arrives() -> None:
    """Only a heartbeat shows that the only member is live, and names its gateway and
    certificate."""
    node = ScriptedNode("p1", record(phase="active", members=("p4",)))
    node.boot()
    node.sync_with("p2")
    node.sync_with("p3")
    assert not node.client_requests().actions(fx.Route)

    effects = node.receive_heartbeat("p4", gateway="hp4:1", fingerprint=b"4")

    assert effects.action(fx.Route).hops == (fx.Hop("p4", "hp4:1", b"4"),)


def test_R23_answered_request_leaves_no_state_behind() -> None:
    """The node remembers the flags of each open request, and would otherwise leak memory. This
    request is answered with an error, because rqlited never becomes ready."""
    node = hibernating_member("p1")
    node.client_requests(forwarded=True, creates=False)

    effects = node.advance(node.config.wake_deadline)

    assert effects.actions(fx.Answer)
    assert not node.state.forwarded
    assert not node.state.lookups


def test_R61_detail_text_of_an_answer_is_bounded() -> None:
    """An error may quote its request, here the name of an unknown peer, which can have any
    length."""
    node = ready_node("p1")

    effects = node.step(ip.Retire, request=-1, peer="p" * limits.DETAIL)

    assert len(effects.action(fx.Answer).detail) == limits.DETAIL


# --- slots ----------------------------------------------------------------------------------------


def test_offer_reduces_the_room_in_the_heartbeat() -> None:
    """An offer to host a new database reserves a slot, on which other nodes must not count."""
    node = ready_node("p1")
    node.receive(ms.CreateRequest(Attempt(1, coordinator="p2"), "myapp", "users", 3), sender="p2")

    effects = node.step(ip.PeerConnected, "p2")

    assert effects.sent_one(ms.Heartbeat).room == node.config.max_databases - 1


@pytest.mark.parametrize("state", ["hibernating", "quarantined", "dropping"])
@pytest.mark.parametrize(("process", "slots"), [("requesting", 1), ("stopping", 1), ("none", 0)])
def test_stopping_database_occupies_a_slot_until_it_has_no_process(
    state: str, process: str, slots: int
) -> None:
    """``max_databases`` limits the rqlited processes, whatever the state of their databases is. A
    member that is requesting a copy counts too, because it is about to start one."""
    node_state = NodeState(Config("p1"))

    node_state.add_replica(replica_in_state(state, process=ProcessState(process)))

    assert node_state.load() == slots


def test_removed_replica_leaves_every_index_of_the_node() -> None:
    """A stale entry would keep a slot, or make a later step look up a replica that is gone. One
    index is keyed by the members, which have changed in between."""
    state = NodeState(Config("p1"), queued_starts={DATABASE}, starting={DATABASE, "another"})
    replica = replica_in_state("waking", membership=MembershipState(lost="missing"))
    state.add_replica(replica)
    state.renew(replica, record(members=("p1", "p2")))

    state.remove_replica(DATABASE)

    assert not state.awake
    assert not state.incomplete
    assert not state.queued_starts
    assert not state.alike
    assert state.starting == {"another"}


def test_start_slot_is_released_when_rqlited_is_ready() -> None:
    """Only a few starts run at a time, so the next one would otherwise wait needlessly."""
    node = waking_member("p1")
    assert node.state.starting == {DATABASE}

    node.rqlited_becomes_ready()

    assert not node.state.starting
    assert node.time_until("start") is None


def test_start_slot_is_released_when_rqlited_exits() -> None:
    """Only a few starts run at a time, so the next one would otherwise wait needlessly."""
    node = waking_member("p1")

    node.rqlited_exits("crashed")

    assert not node.state.starting
    assert node.time_until("start") is None


def test_queued_start_ends_when_the_database_is_dropped() -> None:
    """It must neither run later, nor keep counting against ``max_databases``."""
    node = member_whose_start_is_queued()

    node.receive(ms.Dropped(DATABASE), sender="p2")

    assert not node.state.queued_starts
    assert not node.state.awake


def test_P53_queued_start_is_retried_when_a_record_changes_its_node_id() -> None:
    """The queued start names the old node id. It has no process, so no exit would cause the next
    start, and a backoff has to."""
    node = member_whose_start_is_queued()
    members = (member("p1", join=EPOCH), member("p2"), member("p3"))
    readmitted = record(stamp=Stamp(1, EPOCH, 0)).of(members)

    effects = node.receive(ms.RecordUpdate(readmitted), sender="p2")

    assert effects.logged == ["join superseded"]
    assert not effects.all_actions
    assert node.time_until("backoff") == limits.RESTART_BACKOFF


def test_queued_start_is_abandoned_at_the_wake_deadline() -> None:
    """The database has never started, so its client learns that the node is busy, and may retry."""
    node = member_whose_start_is_queued()
    node.client_requests()

    effects = node.advance(node.config.wake_deadline)

    assert effects.action(fx.Answer).problem == "busy"
    assert node.replica.process.queued is None
    assert not node.state.queued_starts
