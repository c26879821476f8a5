"""What each step keeps consistent: timers, waiting clients, sealed readers and occupied slots."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.membership import join
from protocol.replica import process as rqlited
from protocol.replica import transitions
from protocol.state.replica import Readers
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, Seal
from tests.protocol import stories
from tests.protocol.bench import (
    CONFIG,
    EPOCH,
    ID,
    Bench,
    members,
    promise_request,
    record,
    replica_rows,
)
from tests.protocol.circumstances import (
    HOUR,
    comes,
    exits,
    passes,
)
from tests.protocol.moments import (
    Moment,
    database,
    given,
    node,
)


def test_P7_expired_timers_run_to_completion_before_the_input() -> None:
    bench = Bench(*replica_rows(), rows.PreparedDrop(ID, EPOCH)).synced()
    bench.does(ip.Received, "p2", promise_request(EPOCH + 1), after=CONFIG.health_interval)
    assert "Heartbeat" in bench.emitted
    assert not bench.first(ms.PromiseResponse).granted, "the node has just taken this epoch itself"


@pytest.mark.parametrize(
    ("state", "target", "ends", "stays"),
    [
        ("waking", "active", "wake quorum reprobe", ""),
        ("active", "idle", "", "activate"),
        ("idle", "active", "reach", "activate"),
        ("idle", "hibernating", "activate reach", ""),
        ("hibernating", "waking", "behind", ""),
    ],
)
def test_state_transition_cancels_the_timers_that_no_longer_apply(
    state: str, target: str, ends: str, stays: str
) -> None:
    bench, kinds = Bench(*replica_rows()).having(database(state=state)), f"{ends} {stays}".split()
    for kind in kinds:
        bench.turn.after(kind, ID, SECOND)
    transitions.cancel_timers(bench.turn, bench.replica, target)
    assert [kind for kind in kinds if bench.due(kind)] == stays.split()


def test_P54_member_keeps_requesting_its_copy_after_a_rollback_ends_its_rounds() -> None:
    trial = Moment(stories.rebuilt, "p3", "JoinRequest").when()
    assert trial.take(comes("p4", ms.RollbackNotice("", 2, "", 0))).due("rebuild")


@pytest.mark.parametrize("story", [stories.rebuilt, stories.replaced])
def test_P2_repair_ends_if_its_epoch_is_not_granted_in_time(story: stories.Story) -> None:
    trial = Moment(story, "p1", "PromiseRequest").when()
    assert trial.replica.membership.stage == "promising"
    assert trial.take(passes("promise")).replica.membership.stage == "stable"


def test_P35_failed_freshness_proof_is_reported_to_all_waiting_workers() -> None:
    trial = Moment(stories.read_asleep, "p1", "CurrentRequest").when()
    no = ms.CurrentResponse(trial.replica.incarnation, trial.first(ms.CurrentRequest).number, False)
    trial.take(node(workers={1, 2}), given(worker=2)).take(comes("p2", no)).take(comes("p3", no))
    assert trial.effects.actions == tuple(fx.SealedCopy(n, "myapp", "users") for n in (1, 2))
    assert trial.due("current") is None


def test_P34_worker_counts_as_a_reader_until_it_acknowledges_the_newest_closing() -> None:
    readers, generations = Readers(), []
    for worker in (1, 2):
        readers.keep(5, 9)
        readers.admit(worker)
        readers.acknowledge(worker, readers.generation, 0)
        generations.append(readers.generation)
        assert readers.close() == (1, 2)[:worker]
        generations.append(readers.generation)
    assert generations == sorted({*generations})
    for old in generations[:-1]:
        readers.acknowledge(1, old, 0)
    readers.acknowledge(1, readers.generation, 1)
    readers.acknowledge(2, readers.generation, 0)
    assert readers.workers == {1}


def test_P34_closing_an_unread_sealed_replica_resets_its_reader_state() -> None:
    readers = Readers()
    readers.keep(5, 9)
    assert not readers.close()
    assert readers == Readers(pristine=Seal(5, 9))


def test_P30_sleep_vote_proceeds_when_the_awaited_worker_exits() -> None:
    votes = Moment(stories.falls_asleep, "p2", "Probe", ip.GateAck)
    trial = votes.when(node(workers={1, 2}))
    assert "Probe" not in trial.emitted
    trial.given = ip.WorkerLeft(trial.now, 2)
    assert "Probe" in trial.take().emitted


def test_P61_syncing_node_coordinates_no_creation() -> None:
    assert not Bench().gets(ms.CreateRequest(Attempt(1, "p1"), "myapp", "users", 3)).state.creations


def test_R8_drop_answers_its_operator_and_waiting_clients_create_the_name_again() -> None:
    bench = Bench(*replica_rows()).synced().does(ip.DatabaseRequest, 1, "myapp", "users")
    bench.does(ip.DropDatabase, -1, ID).gets(ms.Dropped(ID))
    assert bench.first(fx.Answer).request == -1
    assert "CreateRequest" in bench.emitted


def test_R45_waiting_client_is_routed_when_a_members_heartbeat_arrives() -> None:
    bench = (
        Bench(record("4", phase="active"))
        .merges("23")
        .does(ip.DatabaseRequest, 1, "myapp", "users")
    )
    route = bench.heartbeats("4", gateway="hp4:1", fingerprint=b"4").first(fx.Route)
    assert route.hops == (fx.Hop("p4", "hp4:1", b"4"),)


def test_R23_answered_request_leaves_no_state_behind() -> None:
    bench = Bench(*replica_rows()).synced()
    bench.given = ip.DatabaseRequest(bench.now, 1, "myapp", "users", forwarded=True, creates=False)
    assert "Answer" in bench.take().waits(HOUR).emitted
    assert not bench.state.forwarded | bench.state.lookups


def test_R61_detail_text_of_an_answer_is_bounded() -> None:
    answer = Bench().does(ip.Retire, -1, "p" * limits.DETAIL).first(fx.Answer)
    assert len(answer.detail) == limits.DETAIL


def test_offer_reduces_the_room_in_the_heartbeat() -> None:
    bench = Bench().synced().gets(ms.CreateRequest(Attempt(1, "p2"), "myapp", "users", 3))
    assert bench.beat().room == CONFIG.max_databases - 1


@pytest.mark.parametrize("state", ["hibernating", "quarantined", "dropping"])
def test_stopping_database_occupies_a_slot_until_its_process_exits(state: str) -> None:
    bench = Bench(*replica_rows())
    for process, load in (("requesting", 1), ("stopping", 1), ("none", 0)):
        bench.having(database(state=state, process__state=process)).state.reindex(bench.replica)
        assert bench.state.load() == load


@pytest.mark.parametrize("running", [set(), {*"abcd"}], ids=["started", "held"])
def test_removed_replica_leaves_every_index_of_the_node(running: set[str]) -> None:
    trial = Moment(stories.woken, "p2", "Start").when(node(starting=running))
    state = trial.state
    join.set_lost(Turn(state, trial.now), trial.replica, "missing")
    state.renew(trial.replica, trial.replica.record.of(members("12")))
    state.remove_replica(trial.replica.incarnation)
    assert not any(
        (state.awake, state.incomplete, state.queued_starts, state.alike, state.starting - running)
    )


def test_start_slot_is_released_when_rqlited_is_ready_or_exits() -> None:
    assert Moment(stories.woken, "p2", "Start").when().state.starting
    ready = Moment(stories.woken, "p2", on=ip.ProcessReady)
    for trial in (ready.when(), ready.when(exits())):
        assert not trial.state.starting
        assert trial.due("start") is None


@pytest.mark.parametrize(
    ("digits", "fields", "needs"),
    [
        ("123", {"lost": "damaged"}, True),
        ("123", {"lost": "foreign"}, False),
        ("123", {"lost": "unhealthy"}, False),
        ("12", {"copied": True}, True),
        ("12+3", {}, False),
        ("2+1", {}, True),
        ("23+1", {}, True),
    ],
)
def test_P54_member_requests_a_copy_only_if_one_helps_and_is_available(
    digits: str, fields: dict[str, Any], needs: bool
) -> None:
    record, *others = replica_rows(digits)
    stamped = tuple(
        evolve(member, join=4 if member.peer == "p1" else 0) for member in record.members
    )
    bench = Bench(evolve(record, members=stamped), *others, rows.Joining(ID, 4))
    replica = bench.having(database(**fields)).replica
    assert replica.needs_copy == needs
    for process in ("none", "requesting", "starting"):
        replica.process.state = process
        assert replica.requests_copy == (needs and process == "requesting")


@pytest.mark.parametrize(
    ("stage", "means"),
    [
        ("closing", {"closing"}),
        ("voted", {"closing", "vote"}),
        ("following", {"following"}),
        ("stopping", {"stopping", "sleep_epoch"}),
    ],
)
def test_P32_P40_each_sleep_stage_sets_only_its_own_epoch_properties(
    stage: Any, means: set[str]
) -> None:
    replica = Bench(*replica_rows()).having(database(sleep__stage=stage, sleep__epoch=9)).replica
    names = "closing", "vote", "following", "stopping", "sleep_epoch"
    assert {name for name in names if getattr(replica, name) == 9} == means


def test_abandoned_start_leaves_the_start_queue() -> None:
    trial = Moment(stories.woken, "p2", "Start").when(node(starting={*"abcd"}))
    rqlited.stop(Turn(trial.state, trial.now), trial.replica)
    assert (trial.replica.process.queued, trial.state.queued_starts) == (None, set())
