"""How a member without data requests a copy, and which state it keeps meanwhile (P51–P54)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Member
from tests.protocol import stories
from tests.protocol.circumstances import (
    CLOSING,
    DECOMMISSIONING,
    HOUR,
    SYNCING,
    exits,
    member,
    passes,
)
from tests.protocol.creations import EXISTING, OTHER, knows
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    message_with,
    node,
    plus,
)
from tests.protocol.steps import (
    AS_IT_IS,
    answers,
    at,
    expires,
    record_update,
    rows,
    sampled,
    twin,
    voter,
)


def copying(*changes: Change) -> Trial:
    return at(stories.rebuilt, "p3", "copy begun").when(*changes)


def others_lack(*processes: str, requested: int = HOUR) -> Change:
    """Add a database without data for each of these process states. The node requested their copies
    ``requested`` microseconds ago."""

    def change(trial: Trial) -> None:
        for process in processes:
            other = twin(trial, process__state=process, lost="missing")
            other.membership.requested_at["p3"] = trial.now - requested

    return change


def test_P62_adopting_member_durably_marks_its_promises_as_lost() -> None:
    adopts = at(stories.replaced, "p4", "new member")
    two = message_with(record=but(members=lambda _, old: (old[0], evolve(old[3], raft=7044))))
    for trial, port in ((adopts.when(), 0), (adopts.when(two, DECOMMISSIONING), 7044)):
        row, record = rows(trial), trial.replica.record
        assert (row["promise"].epoch, row["promise"].holder) == (record.version.epoch, "")
        assert row["forgotten"]
        assert row["instance"].internal == record.creation.internal
        assert trial.replica.needs_copy == (not port)
        assert trial.due("wake") == trial.state.config.wake_deadline
        assert trial.due("quorum") == limits.QUORUM_POLL


def test_P54_node_does_not_adopt_a_database_that_has_no_source_to_copy_from() -> None:
    adopts = at(stories.replaced, "p4", "new member")
    alone = message_with(record=but(members=lambda _, old: old[3:]))
    for why in (
        alone,
        both(alone, message_with(record=but(phase="hibernating"))),
        message_with(record=but(phase="quarantined")),
    ):
        state = adopts.when(why).state
        assert (state.replicas, state.unreplicated) == ({}, {})


def test_candidate_of_a_single_member_database_adopts_it_awake_or_asleep() -> None:
    adopts = at(stories.grown, "p2", "new member")
    assert adopts.when().take(expires("rebuild")).recipients(ms.JoinRequest) == ["p1"]
    assert adopts.when(message_with(record=but(phase="hibernating"))).state.unreplicated


def test_P61_record_received_while_syncing_is_adopted_once_after_the_sync() -> None:
    trial = at(stories.replaced, "p4", "new member").when(SYNCING)
    assert not trial.take(
        knows(evolve(EXISTING, creation=evolve(OTHER, name="other")))
    ).state.replicas
    assert len(trial.take(node(syncing=False), passes("synced")).state.replicas) == 2
    assert "new member" not in trial.take(passes("synced")).emitted


def test_P51_node_limits_its_concurrent_join_requests_and_copies() -> None:
    queries, joins = (at(stories.rebuilt, "p3", effect) for effect in ("JoinRequest", "copy begun"))
    for step in (queries, joins):
        step.unless(others_lack("starting", "ready"))
        step.even_if(others_lack("starting", "none", "stopping", requested=0))
    crowded = others_lack("starting", "requesting", requested=limits.PROMISE_WINDOW - 1)
    queries.unless(crowded)
    queries.even_if(others_lack("starting", "requesting", requested=limits.PROMISE_WINDOW))
    assert queries.when(crowded).take(expires("rebuild")).due("rebuild") == limits.REBUILD_REPEAT
    assert copying(others_lack("ready", "ready")).due("rebuild")
    trial = queries.when(others_lack("ready"))
    assert trial.replica.membership.requested_at == {"p3": trial.now}
    assert "JoinRequest" in trial.take(expires("rebuild")).emitted


def test_P53_join_order_for_an_earlier_run_or_process_is_ignored() -> None:
    at(stories.rebuilt, "p3", "copy begun").unless(node(process="next"), database(run=plus(1)))


def test_P54_join_request_carries_the_raft_address_and_a_resumable_join_stamp() -> None:
    queries = at(stories.rebuilt, "p3", "JoinRequest")
    new = member("p3", raft=0)
    for why, join in (
        (AS_IT_IS, 4),
        (both(new, voter("p4")), 0),
        (both(new, database(copied=True)), 4),
    ):
        trial = queries.when(why, database(joining=4), node(config=but(raft=7044)))
        assert trial.first(ms.JoinRequest).offer == Member("p3", "hp3", 7044, join)


def test_P54_partial_copy_resumes_only_under_its_original_join_stamp() -> None:
    anew = copying(database(joining=1), message_with(index=77))
    stamp = anew.replica.record.member("p3").join
    assert (anew.first(fx.Start).mode, rows(anew)["joining"].join) == ("join", stamp)
    assert (anew.replica.membership.awaited, anew.replica.process.woken_at) == (77, anew.now)
    start = copying(database(joining=stamp)).first(fx.Start)
    assert (start.mode, start.join) == ("restart", ("hp1:7001", "hp2:7001"))


def test_P62_lost_promises_are_cleared_only_by_joining_as_a_new_voter() -> None:
    forgot = node(forgotten=lambda trial, _: {trial.replica.incarnation: {}})
    assert rows(copying(forgot))["forgotten"] is None
    goes_on = copying(forgot, database(joining=copying().replica.membership.joining))
    assert goes_on.due("recall") == 0
    for trial in (goes_on, at(stories.grown, "p2", "copy begun").when(forgot)):
        assert trial.state.forgotten


def test_P54_completed_copy_clears_the_joining_state() -> None:
    trial = at(stories.rebuilt, "p3", "copy complete").when()
    assert (
        rows(trial)["joining"],
        trial.replica.membership.joining,
        trial.replica.membership.lost,
    ) == (None, 0, "")
    assert trial.first(ms.ReplicaStatus).state != "absent"
    at(stories.woken, "p2", "Gate", ip.ProcessReady).even_if(database(awaited=999))


def test_P54_incomplete_copy_is_probed_again_only_while_waking() -> None:
    for state in ("waking", "hibernating"):
        trial = at(stories.rebuilt, "p3", "copy complete").when(database(awaited=50))
        trial.take(expires("reprobe")).take(sampled(applied=50), database(state=state))
        assert ("copy complete" in trial.emitted) == (state == "waking")


@pytest.mark.parametrize(
    ("end", "lost", "kept"),
    [
        (exits(), "missing", True),
        (exits("disk"), "missing", True),
        (exits("data_foreign"), "foreign", True),
        (exits("data_missing"), "missing", False),
        (both(exits(), database(diverged=True)), "missing", False),
        (both(exits(), database(failures=limits.DAMAGED)), "damaged", False),
        (both(exits(), database(failures=limits.DAMAGED), member("p2", raft=0)), "missing", True),
    ],
)
def test_P54_incomplete_copy_is_kept_after_an_exit_unless_it_is_unusable(
    end: Change, lost: str, kept: bool
) -> None:
    trial = copying().take(end)
    assert (trial.replica.membership.lost, "joining" not in rows(trial)) == (lost, kept)


def test_P38_diverged_replica_is_set_aside_once_and_counted() -> None:
    spoiled = database(diverged=True, replayed=True, copies_set_aside=1)
    trial = at(stories.woken, "p2", on=ip.ProcessReady).when(spoiled, exits())
    replica = trial.replica
    assert "RemoveReplica" in trial.emitted
    assert (replica.membership.lost, replica.sleep.diverged, replica.sleep.replayed) == (
        "missing",
        False,
        False,
    )
    assert (replica.membership.copies_set_aside, replica.membership.set_aside_at) == (2, trial.now)


def test_P53_rqlited_is_stopped_when_the_record_changes_its_node_id() -> None:
    renamed = record_update(members=lambda _, old: (*old[:2], evolve(old[2], join=50)))
    assert not copying().take(record_update()).emitted
    starting = copying().take(renamed)
    assert ("Terminate" in starting.emitted, starting.due("backoff")) == (True, None)
    assert not starting.take().emitted
    serving = at(stories.rebuilt, "p3", "copy complete").when().take(renamed, CLOSING)
    assert "Terminate" in serving.emitted
    assert (serving.first(fx.Gate).open, serving.replica.closing) == (False, 0)
    assert copying(node(config=but(starts=0))).take(renamed).due("backoff")


def test_P53_replaced_member_reroutes_its_clients_and_shuts_down_once() -> None:
    replaced = record_update(members=lambda _, old: old[1:])
    trial = at(stories.rebuilt, "p1", "JoinOrder").when(replaced, database(waiters=[7]))
    assert trial.emitted >= {"Route", "Terminate"}
    assert (answers(trial), trial.replica.waiters, trial.replica.membership.change) == (
        {},
        [],
        None,
    )
    assert trial.take(database(waiters=[8])).emitted == {"Route"}
    assert "RemoveReplica" in trial.take(exits("stopped")).emitted
