"""How a member stops in a generation that has ended, responds to the coordinator, and resumes in
the next generation (H4 to H6). The node under test is p2, and p1 coordinates."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.reconfigure.member import Request
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Generation, LogEnd, Record, Seal, Stamp, Version
from protocol.workers import LeaseWanted
from tests.protocol.driver import WORKER, Output, ScriptedNode
from tests.protocol.hibernate.states import (
    coordinator_that_requested_an_epoch,
    idle_member_that_replayed_its_log,
    member_that_is_copying,
    member_that_lost_its_data,
    stopped_member,
)
from tests.protocol.reconfigure.states import (
    EARLIER,
    END,
    FENCED,
    NEXT_EPOCH,
    fetch_ends,
    log_is_read,
    offer,
    store_is_lost,
    successor,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, member, record
from tests.protocol.states import (
    hibernating_member,
    ready_node,
    serving_member,
)

PREFETCH = ms.PrefetchRequest(record(), "prefetch", Generation(2, EARLIER), MEMBERS)
FENCE = ms.FenceRequest(FENCED, "fence", NEXT_EPOCH, links=True)
ACCEPT = ms.AcceptRequest(FENCED, "accept", NEXT_EPOCH, successor(), MEMBERS)
ACCEPTED = rows.Accepted(DATABASE, NEXT_EPOCH, successor())
PUBLICATION = ms.RecordUpdate(successor())
WITH_P4 = successor(offer("p1"), offer("p2"), offer("p4"))
TWIN = successor(offer("p1"), offer("p2", store="twin"))
"""A successor that names the store of another process under p2's peer id."""
NO_STORE = successor(offer("p1"), member("p2"))
"""A successor that names no store for p2, as a coordinator of 0.4 may write it."""
FENCE_OF_GENERATION_2 = evolve(FENCE, record=successor(fenced=True), epoch=NEXT_EPOCH + 1)


def member_that_accepted() -> ScriptedNode:
    node = hibernating_member("p2")
    node.receive(ACCEPT, sender="p1")
    assert fetch_ends(node).sent_one(ms.AcceptResponse).accepted
    return node


def member_of_generation_2() -> ScriptedNode:
    """Return p2, which may bootstrap the successor, and has not done so."""
    node = member_that_accepted()
    node.receive(PUBLICATION, sender="p1")
    return node


def member_that_lost_its_store(name: str) -> ScriptedNode:
    node = hibernating_member(name)
    store_is_lost(node)
    return node


def member_whose_directory_vanished(name: str) -> ScriptedNode:
    node = hibernating_member(name)
    node.step(ip.DataFound, places=())
    return node


def member_whose_copy_is_foreign(name: str) -> ScriptedNode:
    node = member_that_is_copying(name)
    node.rqlited_exits("data_foreign")
    return node


def candidate(name: str) -> ScriptedNode:
    return hibernating_member(name, record(members=("p1", "p3"), candidates=(name,)))


# --- any request ----------------------------------------------------------------------------------


@pytest.mark.parametrize("request_", [PREFETCH, FENCE, ACCEPT])
def test_repeated_request_reports_progress_and_starts_no_second_task(request_: Request) -> None:
    node = hibernating_member("p2")
    node.receive(request_, sender="p1")
    effects = node.receive(request_, sender="p1")
    assert effects.messages == [("p1", ms.Reconfiguring(DATABASE, request_.token))]
    assert not effects.all_actions


@pytest.mark.parametrize(
    ("elapsed", "has_backlog"), [(limits.BACKLOG_HOLD - 1, True), (limits.BACKLOG_HOLD, False)]
)
def test_member_reports_a_recent_backlog_to_the_coordinator(
    elapsed: int, has_backlog: bool
) -> None:
    node = hibernating_member("p2")
    node.receive(PREFETCH, sender="p1")
    node.step(ip.Backlog)
    node.advance(elapsed)
    assert fetch_ends(node).sent_one(ms.PrefetchResponse).has_backlog == has_backlog


@pytest.mark.parametrize("request_", [PREFETCH, FENCE, ACCEPT])
def test_P4_coordinator_of_a_past_generation_only_gets_the_new_record(request_: Request) -> None:
    effects = member_of_generation_2().receive(request_, sender="p3")
    assert effects.sent_one(ms.ReplicaStatus).record == successor()
    assert not effects.all_actions


@pytest.mark.parametrize("request_", [PREFETCH, FENCE, ACCEPT])
def test_P61_syncing_node_takes_no_part(request_: Request) -> None:
    node = hibernating_member("p2")
    store_is_lost(node, syncs=False)
    effects = node.receive(request_, sender="p1")
    assert not effects.actions(fx.Fetch) + effects.actions(fx.ReadLogEnd)


@pytest.mark.parametrize("message", [ms.Reconfiguring(DATABASE, ""), FENCE])
def test_member_does_not_take_over_from_a_coordinator_that_is_at_work(message: ms.Message) -> None:
    node = hibernating_member("p1", FENCED)
    node.advance(limits.PROMISE_WINDOW // 2)
    node.receive(message, sender="p2")
    assert not node.advance(limits.PROMISE_WINDOW - 1).sent(ms.PromiseRequest)
    assert node.advance(1).sent(ms.PromiseRequest)


def test_repeated_record_does_not_postpone_the_takeover() -> None:
    """Records travel with every status, so they do not show that anybody coordinates."""
    node = hibernating_member("p1", FENCED)
    node.advance(limits.PROMISE_WINDOW - 1)
    node.receive(ms.RecordUpdate(FENCED), sender="p2")
    assert node.advance(1).sent(ms.PromiseRequest)


# --- the prefetch ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("state", "has_log", "awake"),
    [
        (hibernating_member, True, False),
        (serving_member, True, True),
        (member_that_is_copying, True, False),
        (member_that_lost_its_data, False, False),
        (member_that_lost_its_store, False, False),
        (member_whose_directory_vanished, False, False),
        (member_whose_copy_is_foreign, False, False),
        (candidate, False, False),
    ],
)
def test_member_counts_only_with_all_that_it_has_acknowledged_and_promised(
    state: Callable[[str], ScriptedNode], has_log: bool, awake: bool
) -> None:
    """A member that is copying has a new node id, under which it has forgotten nothing."""
    node = state("p2")
    fetch = node.receive(evolve(PREFETCH, record=node.record), sender="p1").action(fx.Fetch)
    assert (fetch.generation, fetch.sources) == (PREFETCH.generation, ("p1", "p3"))
    response = fetch_ends(node).sent_one(ms.PrefetchResponse)
    assert (response.has_log, response.awake, response.error) == (has_log, awake, "")


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (ip.DiskChanged, {"short": False, "spare": 0}),
        (ip.RqlitedChecked, {"error": "no such file"}),
        (ip.Decommission, {"request": -1, "peer": "p3", "begin": True}),
    ],
)
@pytest.mark.parametrize("is_member", [True, False])
def test_unfit_node_takes_no_new_replica_but_helps_with_its_own(
    kind: type, fields: dict[str, Any], is_member: bool
) -> None:
    stored = record(members=MEMBERS if is_member else ("p1", "p2"))
    node = hibernating_member("p3") if is_member else ready_node("p3", stored)
    node.step(kind, **fields)
    effects = node.receive(evolve(PREFETCH, record=stored, generation=None), sender="p1")
    assert bool(effects.sent_one(ms.PrefetchResponse).error) != is_member


# --- the fence ------------------------------------------------------------------------------------


def test_H5_log_is_read_only_after_rqlited_has_exited() -> None:
    """Until then it may acknowledge a write that the successor would lack."""
    node = serving_member("p2")
    effects = node.receive(FENCE, sender="p1")
    assert effects.actions(fx.Terminate)[-1].kill_after == limits.KILL_GRACE
    assert not (effects + node.receive(ms.RecordUpdate(FENCED), sender="p3")).actions(fx.ReadLogEnd)
    assert node.rqlited_exits("stopped").action(fx.ReadLogEnd).generation == 1
    assert not node.receive(ms.RecordUpdate(FENCED), sender="p3").actions(fx.ReadLogEnd)
    effects = log_is_read(node)
    assert effects.sent_one(ms.FenceResponse).end == END
    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, NEXT_EPOCH, "p1")]


def test_H5_fence_ends_the_reads_of_the_sealed_file() -> None:
    """The successor may have other contents, and takes writes without waking this generation."""
    node = hibernating_member("p2", record(seal=Seal(EPOCH, END.index)))
    proof = node.step(ip.ReadSealed, WORKER, "myapp", "users").sent_one(ms.CurrentRequest)
    confirmation = ms.CurrentResponse(DATABASE, proof.number, asleep=True)
    assert node.receive(confirmation, sender="p1").action(fx.SealedCopy).open
    assert not node.receive(FENCE, sender="p1").action(fx.SealedCopy).open


def test_H5_fence_ends_the_operation_that_a_member_coordinates() -> None:
    """Its request for an epoch would otherwise keep it from ever taking over."""
    node = coordinator_that_requested_an_epoch()
    node.receive(ms.RecordUpdate(FENCED), sender="p3")
    request = node.advance(limits.PROMISE_WINDOW).sent_one(ms.PromiseRequest)
    assert request.purpose == "reconfigure"


def test_H5_stop_of_one_database_does_not_read_the_log_of_another() -> None:
    node = serving_member("p2")
    node.receive(FENCE, sender="p1")
    other = evolve(WITH_P4, creation=record(incarnation="s2-2-00", name="other").creation)
    assert not node.receive(ms.RecordUpdate(other), sender="p1").actions(fx.ReadLogEnd)
    assert other.incarnation in node.state.replicas


def test_P80_leader_reports_its_stop_only_when_its_workers_have_no_read_lease() -> None:
    """The coordinator waits for the leases only of members that have not responded."""
    node = serving_member("p2", leader="p2")
    requested_at = node.step(LeaseWanted, DATABASE).sent_one(ms.LeaseRequest).at
    node.receive(ms.LeaseResponse(requested_at, (f"{DATABASE} 1 3 1",)), sender="p1")
    effects = node.receive(FENCE, sender="p1") + node.rqlited_exits("stopped")
    assert not (effects + node.advance(limits.LEASE_PROMISE - 1)).actions(fx.ReadLogEnd)
    assert node.advance(1).action(fx.ReadLogEnd)


def test_H4_member_rejects_a_fence_if_it_has_promised_a_later_epoch_meanwhile() -> None:
    node = hibernating_member("p2")
    node.receive(FENCE, sender="p1")
    later = ms.PromiseRequest(DATABASE, NEXT_EPOCH + 1, "reconfigure", FENCED.stamp)
    node.receive(later, sender="p3")
    effects = log_is_read(node)
    assert effects.sent_one(ms.FenceResponse).rejected
    assert effects.sent_one(ms.ReplicaStatus).promised == NEXT_EPOCH + 1


def test_H4_member_rejects_a_fence_with_an_older_list_of_members() -> None:
    """A majority of the old list need not overlap a Raft quorum of the new one."""
    node = hibernating_member("p2", record(stamp=Stamp(1, EPOCH, 0)))
    node.receive(FENCE, sender="p1")
    assert log_is_read(node).sent_one(ms.FenceResponse).rejected


def test_H4_member_without_a_readable_log_does_not_count_until_the_next_generation() -> None:
    node = hibernating_member("p2")
    node.receive(FENCE, sender="p1")
    response = log_is_read(node, None).sent_one(ms.FenceResponse)
    assert (response.has_log, response.end) == (False, None)
    node.receive(PUBLICATION, sender="p1")
    effects = node.receive(evolve(PREFETCH, record=successor(), generation=None), sender="p1")
    assert effects.sent_one(ms.PrefetchResponse).has_log


@pytest.mark.parametrize("error", ["", "no node has it"])
def test_H6_member_that_has_never_run_reports_the_start_of_its_generation(error: str) -> None:
    """Other nodes will fetch that position, so the member first links it to the origin."""
    node = member_of_generation_2()
    effects = node.receive(FENCE_OF_GENERATION_2, sender="p1")
    assert effects.action(fx.Fetch).sources == ("p1", "p3")
    effects = fetch_ends(node, error)
    assert bool(effects.actions(fx.BeginGeneration)) == (not error)
    assert effects.action(fx.ReadLogEnd)
    assert log_is_read(node, None).sent_one(ms.FenceResponse).end == LogEnd(2, 0, END.index)


def test_H5_history_begins_no_generation_while_the_previous_one_runs() -> None:
    """That would set aside the Raft directory under the running rqlited."""
    node = serving_member("p2")
    node.receive(FENCE_OF_GENERATION_2, sender="p1")
    assert not fetch_ends(node).all_actions


def test_H7_fence_for_an_eviction_downloads_nothing() -> None:
    request = evolve(FENCE_OF_GENERATION_2, links=False)
    assert not member_of_generation_2().receive(request, sender="p1").actions(fx.Fetch)


def test_H6_late_fetch_of_one_origin_does_not_begin_another_generation() -> None:
    """The history would then claim to have contents that were never fetched."""
    node = member_of_generation_2()
    node.receive(FENCE_OF_GENERATION_2, sender="p1")
    third = successor(
        version=Version(3, 9, 0, "s5"), stamp=Stamp(3, 0, 0), generation=Generation(3, EARLIER)
    )
    node.receive(ms.RecordUpdate(third), sender="p1")
    assert not fetch_ends(node).all_actions


# --- accepting ------------------------------------------------------------------------------------


def test_H4_accepted_successor_is_reported_after_a_restart() -> None:
    node = member_that_accepted()
    node.boot_and_sync()
    node.receive(evolve(FENCE, epoch=NEXT_EPOCH + 1), sender="p3")
    assert log_is_read(node).sent_one(ms.FenceResponse).accepted == ACCEPTED


@pytest.mark.parametrize("epoch", [NEXT_EPOCH, NEXT_EPOCH + 1])
def test_H4_member_accepts_nothing_after_a_promise_to_another_coordinator(epoch: int) -> None:
    """The promise is given during the fetch, so the member has to check it afterwards."""
    node = hibernating_member("p2")
    node.receive(ACCEPT, sender="p1")
    node.receive(ms.PromiseRequest(DATABASE, epoch, "reconfigure", FENCED.stamp), sender="p3")
    effects = fetch_ends(node)
    response = effects.sent_one(ms.AcceptResponse)
    assert (response.rejected, response.accepted) == (True, False)
    assert not effects.stored(rows.Accepted)
    assert effects.sent_one(ms.ReplicaStatus).promised == epoch


@pytest.mark.parametrize(
    ("state", "request_", "error", "accepted", "holds"),
    [
        (hibernating_member, ACCEPT, "", True, True),
        (hibernating_member, ACCEPT, "disk full", False, False),
        (hibernating_member, evolve(ACCEPT, epoch=0), "", False, True),
        (hibernating_member, evolve(ACCEPT, successor=NO_STORE), "", True, True),
        (hibernating_member, evolve(ACCEPT, successor=successor(offer("p1"))), "", True, False),
        (hibernating_member, evolve(ACCEPT, successor=TWIN), "", True, False),
        (member_that_lost_its_store, evolve(ACCEPT, successor=NO_STORE), "", False, False),
        (ready_node, ACCEPT, "", False, True),
        (ready_node, evolve(ACCEPT, successor=NO_STORE), "", False, False),
    ],
)
def test_H6_node_claims_only_what_it_will_remember_and_can_bootstrap(
    state: Callable[[str], ScriptedNode], request_: Request, error: str, accepted: bool, holds: bool
) -> None:
    """A recovery has the epoch 0, and is not accepted in the sense of Paxos."""
    node = state("p2")
    fetch = node.receive(request_, sender="p1").action(fx.Fetch)
    assert fetch.generation == request_.successor.generation
    effects = fetch_ends(node, error)
    response = effects.sent_one(ms.AcceptResponse)
    assert (response.rejected, response.accepted, response.holds) == (False, accepted, holds)
    assert bool(effects.stored(rows.Accepted)) == accepted


def test_H4_member_that_is_being_removed_accepts_nothing() -> None:
    """Its rows are deleted as soon as its rqlited has exited, so it would forget the successor."""
    node = serving_member("p2")
    node.receive(ACCEPT, sender="p1")
    without_p2 = record(members=("p1", "p3", "p4"), stamp=Stamp(1, EPOCH, 0))
    node.receive(ms.RecordUpdate(without_p2), sender="p3")
    assert not fetch_ends(node).sent_one(ms.AcceptResponse).accepted


def test_H7_evicted_successor_is_accepted_without_a_download() -> None:
    request = evolve(ACCEPT, successor=successor(evicted=True))
    effects = hibernating_member("p2").receive(request, sender="p1")
    assert effects.sent_one(ms.AcceptResponse).accepted


@pytest.mark.parametrize(("request_", "finish"), [(FENCE, log_is_read), (ACCEPT, fetch_ends)])
def test_H4_task_that_outlives_its_generation_promises_and_accepts_nothing(
    request_: Request, finish: Callable[[ScriptedNode], Output]
) -> None:
    """The row would be taken for a successor of the new generation."""
    node = hibernating_member("p2")
    node.receive(evolve(request_, epoch=NEXT_EPOCH + 5), sender="p3")
    node.receive(PUBLICATION, sender="p1")
    effects = finish(node)
    assert not effects.writes
    assert [type(message) for _, message in effects.messages] == [ms.ReplicaStatus]


# --- the next generation --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("published", "fetches"),
    [
        (successor(), False),
        (successor(generation=Generation(2, EARLIER._replace(history="other"))), True),
        (successor(evicted=True), False),
    ],
    ids=["the accepted one", "another one", "an evicted one"],
)
def test_H6_generation_begins_in_the_history_only_with_its_own_origin(
    published: Record, fetches: bool
) -> None:
    effects = member_that_accepted().receive(ms.RecordUpdate(published), sender="p1")
    assert bool(effects.actions(fx.Fetch)) == fetches
    assert bool(effects.actions(fx.BeginGeneration)) != fetches
    assert f"accepted/{DATABASE}" in effects.deleted_keys


@pytest.mark.parametrize(
    ("state", "published", "bootstraps"),
    [
        (hibernating_member, NO_STORE, True),
        (hibernating_member, TWIN, False),
        (member_that_lost_its_store, NO_STORE, False),
    ],
)
def test_P67_member_bootstraps_only_if_it_knows_that_it_never_has(
    state: Callable[[str], ScriptedNode], published: Record, bootstraps: bool
) -> None:
    """With an empty log under a node id that has voted, it could elect a leader that lacks
    acknowledged writes."""
    effects = state("p2").receive(ms.RecordUpdate(published), sender="p1")
    assert bool(effects.stored(rows.Unstarted)) == bootstraps
    assert bool(effects.actions(fx.BeginGeneration)) != bootstraps


def test_P69_member_that_had_lost_its_data_counts_again_in_the_successor() -> None:
    node = member_that_lost_its_data("p2")
    node.receive(PUBLICATION, sender="p1")
    effects = node.receive(evolve(PREFETCH, record=successor(), generation=None), sender="p1")
    assert effects.sent_one(ms.PrefetchResponse).has_log


def test_P33_successor_does_not_inherit_a_sleep_that_was_never_recorded() -> None:
    """The other members would ignore a wake intent for that old epoch."""
    node = stopped_member("p2")
    node.receive(ms.RecordUpdate(successor(version=Version(2, 9, 0, "s5"))), sender="p1")
    assert node.client_requests().sent_one(ms.WakeIntent) == ms.WakeIntent(DATABASE, 9)


def test_P38_successor_does_not_inherit_a_divergence() -> None:
    """All replicas are built anew, so the next difference calls for a replay before a copy."""
    node = idle_member_that_replayed_its_log("p2")
    node.receive(PUBLICATION, sender="p1")
    node.rqlited_exits("stopped")
    assert not node.replica.sleep.replayed


def test_member_that_is_still_stopping_does_not_take_over_a_finished_reconfiguration() -> None:
    """It would fence the new generation."""
    node = serving_member("p2")
    node.receive(FENCE, sender="p1")
    node.receive(PUBLICATION, sender="p1")
    assert not node.advance(2 * limits.PROMISE_WINDOW).sent(ms.PromiseRequest)


def test_H5_member_that_returns_after_two_fences_does_not_start() -> None:
    node = serving_member("p2")
    node.receive(ms.RecordUpdate(successor(phase="active", fenced=True)), sender="p1")
    assert not node.rqlited_exits("stopped").actions(fx.Start)
    assert node.advance(2 * limits.PROMISE_WINDOW).sent(ms.PromiseRequest)


def test_P62_new_store_that_the_successor_names_bootstraps() -> None:
    node = member_that_lost_its_store("p2")
    published = successor(offer("p1"), offer("p2", store=node.state.store))
    assert node.receive(ms.RecordUpdate(published), sender="p1").stored(rows.Unstarted)


def test_P3_no_coordinator_gets_the_epoch_in_which_the_successor_was_written() -> None:
    node = hibernating_member("p2")
    node.receive(PUBLICATION, sender="p1")
    request = ms.PromiseRequest(DATABASE, NEXT_EPOCH, "wake", successor().stamp)
    assert not node.receive(request, sender="p3").sent_one(ms.PromiseResponse).granted


@pytest.mark.parametrize("state", [serving_member, member_that_is_copying])
@pytest.mark.parametrize("phase", ["active", "hibernating"])
def test_H5_member_that_missed_the_fence_stops_before_it_enters_the_successor(
    state: Callable[[str], ScriptedNode], phase: str
) -> None:
    node = state("p2")
    effects = node.receive(ms.RecordUpdate(successor(phase=phase)), sender="p1")
    assert effects.actions(fx.Terminate)
    assert not effects.actions(fx.Fetch) + effects.actions(fx.Start)
    assert f"joining/{DATABASE}" not in node.store
    effects = node.rqlited_exits("stopped")
    modes = [start.mode for start in effects.actions(fx.Start)]
    assert modes == (["bootstrap"] if phase == "active" else [])
    assert effects.actions(fx.Forget)
    assert node.replica.epochs.promise.epoch == NEXT_EPOCH, "the others may use the next epoch"


@pytest.mark.parametrize("fenced", [True, False])
def test_H5_waiting_client_wakes_the_successor_unless_that_has_ended_too(fenced: bool) -> None:
    node = member_that_accepted()
    assert not node.client_requests().actions(fx.Start)
    effects = node.receive(ms.RecordUpdate(successor(fenced=fenced)), sender="p1")
    assert bool(effects.actions(fx.Start)) != fenced
    assert bool(node.advance(2 * limits.PROMISE_WINDOW).sent(ms.PromiseRequest)) == fenced


@pytest.mark.parametrize(
    ("published", "adopts"),
    [
        (WITH_P4, True),
        (successor(offer("p1"), offer("p4", store="lost")), False),
        (evolve(WITH_P4, stamp=Stamp(2, NEXT_EPOCH, 0)), False),
        (evolve(WITH_P4, phase="quarantined"), False),
        (evolve(record(stamp=Stamp(1, 0, 0)), members=WITH_P4.members, fenced=True), True),
    ],
    ids=["invited", "another store", "later members", "quarantined", "the first, fenced"],
)
def test_P12_new_member_creates_a_replica_only_if_the_generation_names_its_store(
    published: Record, adopts: bool
) -> None:
    node = ready_node("p4")
    effects = node.receive(ms.RecordUpdate(published), sender="p1")
    assert bool(effects.stored(rows.Unstarted)) == adopts
    assert bool(effects.stored(rows.ReplicaDirectory)) == adopts


def test_P61_syncing_node_creates_its_new_replica_only_after_the_sync() -> None:
    """A peer may yet show that its store was rolled back, or that the member has been replaced."""
    node = ScriptedNode("p4")
    node.boot()
    assert not node.receive(ms.RecordUpdate(WITH_P4), sender="p1").stored(rows.Unstarted)
    effects = node.sync_with("p1") + node.sync_with("p2") + node.advance(0)
    assert effects.stored(rows.Unstarted)
    assert effects.action(fx.Fetch).generation == WITH_P4.generation
