"""Which start goes first, and which database is evicted to free a slot."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Preference
from tests.protocol import stories
from tests.protocol.circumstances import (
    DECOMMISSIONING,
    FULL,
    HOUR,
    comes,
    instead,
    passes,
    recorded,
)
from tests.protocol.moments import (
    Change,
    Trial,
    ago,
    both,
    but,
    database,
    given,
    message_with,
    plus,
    update,
)
from tests.protocol.situations import (
    SLEEP,
    actions,
    active,
    after,
    asleep,
    gets,
    queries,
    sends,
    settings,
    stopping,
)


def four_databases() -> stories.Recorded:
    """``users`` and ``more0`` sleep. ``more1`` and ``more2`` have been unused for some seconds."""
    world = stories.Recorded(HOUR, more=3)
    for record in tuple(world.state("p1").records.values()):
        if record.creation.name in ("users", "more0"):
            world.command("p1", ip.PutToSleep, incarnation=record.incarnation)
    world.begun = world.after(1).now
    return world.after(1)


crowd = after(four_databases, "p3")
"""The member p3 of the four databases."""
NO_PLACE = settings(max_databases=2)
CALLED = sends("p1", ms.WakeIntent, SLEEP)


def named(trial: Trial, name: str) -> Any:
    return trial.state.replicas[trial.node.incarnation("myapp", name) or ""]


def other(name: str, **fields: Any) -> Change:
    def change(trial: Trial) -> None:
        update(trial, named(trial, name), **fields)
        trial.state.add_replica(named(trial, name))

    return change


def chosen(trial: Trial, event: str) -> list[str]:
    decisions = trial.effects.decisions
    return [
        decision.database.removeprefix("myapp_")
        for decision in decisions
        if decision.event == event
    ]


def waiting(*changes: Change) -> Trial:
    """Let a queued start get its turn, with these changes applied."""
    return crowd(CALLED, settings(starts=0)).take(passes("room"), settings(starts=4), *changes)


def second_start(trial: Trial) -> Trial:
    """Deliver a wake intent of p1 for ``more0`` too."""
    second = named(trial, "more0")
    return trial.take(CALLED, message_with(incarnation=second.incarnation))


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({}, "evicts"),
        ({"state": "idle"}, "evicts"),
        ({"requested_until": ago(SECOND)}, "evicts"),
        ({"requested_until": ago(-SECOND)}, "waits"),
        ({"state": "hibernating", "process__state": "stopping"}, "wakes"),
        ({"state": "hibernating", "process__state": "stopping", "wake_pending": True}, "waits"),
        ({"state": "waking"}, "waits"),
        ({"process__state": "stopping"}, "waits"),
        ({"in_flight": {1: 0, 2: 1}, "requested_until": ago(SECOND)}, "waits"),
        ({"last_used": ago(limits.LEAST_AWAKE // 2)}, "waits"),
        ({"record": but(preference=Preference(1, "", 0))}, "waits"),
    ],
)
def test_full_node_wakes_a_database_once_another_one_is_stopping(
    fields: dict[str, Any], outcome: str
) -> None:
    trial = crowd(queries(), NO_PLACE, other("more1", in_flight={1: 1}), other("more2", **fields))
    assert ("WakeIntent" in trial.emitted) == (outcome == "wakes")
    assert trial.take(queries(8, "more0")).first(fx.ExtendWake).shortage == "max-databases"
    assert chosen(trial, "eviction requested") == (["more2"] if outcome == "evicts" else [])


def test_start_that_waits_for_a_slot_counts_against_the_next_request() -> None:
    trial = crowd(queries(), NO_PLACE, other("more1", in_flight={1: 1}))
    assert trial.take(queries(8, "more0")).first(fx.ExtendWake).detail.startswith("max_databases")


def test_R68_database_wakes_if_it_still_holds_its_slot_or_its_node_is_decommissioning() -> None:
    assert "WakeIntent" in stopping(queries(), FULL).emitted
    assert "WakeIntent" in asleep(queries(), DECOMMISSIONING).emitted


@pytest.mark.parametrize(("oldest", "younger"), [("more1", "more2"), ("more2", "more1")])
def test_eviction_targets_the_longest_idle_database_and_then_the_next(
    oldest: str, younger: str
) -> None:
    trial = crowd(CALLED, NO_PLACE, other(oldest, last_used=ago(60 * SECOND)))
    assert chosen(trial, "eviction requested") == [oldest]
    assert trial.recipients(ms.SleepRequest) == ["p1", "p2"]
    assert trial.first(ms.SleepRequest).idle == limits.LEAST_AWAKE
    assert not trial.take(passes("room")).emitted
    assert not trial.take(given(now=plus(1)), other(oldest, requested_until=ago(1))).emitted
    assert trial.due("room") == limits.ROOM_POLL - 1
    assert chosen(trial.take(passes("room")), "eviction requested") == [younger]


def test_node_evicts_no_more_databases_than_clients_need() -> None:
    assert not waiting(NO_PLACE, database(requested=False)).emitted
    stops = other("more0", process__state="stopping")
    assert not waiting(NO_PLACE, stops, database(requested=False)).emitted
    for places, needed in ((2, 2), (3, 1)):
        trial = second_start(crowd(CALLED, settings(starts=0)))
        trial.take(passes("room"), settings(starts=4, max_databases=places))
        assert (
            len(chosen(trial, "eviction requested")) == needed == 2 - len(actions(trial, fx.Start))
        )


def test_starts_that_another_node_has_admitted_do_not_wait_for_each_other() -> None:
    trial = second_start(crowd(CALLED, settings(starts=1)))
    assert [start.internal for start in actions(trial, fx.Start)] == ["myapp_more0"]


def test_start_without_a_client_waits_for_one_that_has_a_client() -> None:
    trial = second_start(
        crowd(CALLED, settings(starts=0)).take(passes("room"), database(requested=False))
    )
    for timer, name in (("room", "more0"), ("start", "users")):
        trial.take(passes(timer), settings(starts=1))
        assert [start.internal for start in actions(trial, fx.Start)] == [f"myapp_{name}"]
        assert trial.due("start") == limits.START_SHARE


def test_start_without_a_client_evicts_after_a_delay() -> None:
    for waited, evicts in ((0, False), (limits.START_SHARE, True)):
        trial = waiting(NO_PLACE, database(requested=False, woken_at=ago(waited)))
        assert ("eviction requested" in trial.emitted) == evicts


def test_start_that_exceeds_its_time_share_frees_only_its_own_turn() -> None:
    trial = second_start(crowd(CALLED))
    assert len(trial.take(passes("start")).state.starting) == 1


def test_only_recent_starts_that_clients_wait_for_delay_a_wake() -> None:
    waking = other("more0", state="waking", requested=True, waiters=[9], woken_at=ago(0))
    crowded = both(queries(), waking, settings(starts=1))
    assert crowd(crowded).first(fx.ExtendWake).shortage == "busy"
    for relief in (
        other("more0", requested=False),
        other("more0", waiters=[]),
        other("more0", woken_at=ago(limits.START_SHARE)),
    ):
        assert "WakeIntent" in crowd(crowded, relief).emitted


def test_R4_operator_can_put_one_database_or_all_awake_ones_to_sleep() -> None:
    for node_of_operator, messages in ((crowd, 2), (after(four_databases, "p4"), 3)):
        awake = named(crowd(), "more1").incarnation
        for incarnation, count in (("", 2), (awake, 1), ("dropped", 0)):
            trial = node_of_operator(gets(ip.PutToSleep, -9, incarnation))
            assert len(trial.recipients(ms.SleepRequest)) == count * messages
            assert trial.first(fx.Answer).problem is None
    assert crowd(gets(ip.PutToSleep, -9)).first(ms.SleepRequest).idle == 0


def test_R4_operators_request_takes_effect_although_the_first_idle_updates_are_lost() -> None:
    world = stories.Recorded(HOUR)
    (incarnation,) = world.state("p1").records
    world.lose = lambda _sender, _receiver, message: isinstance(message, ms.IdleUpdate)
    world.command("p1", ip.PutToSleep, incarnation=incarnation)
    assert world.after(2).state("p1").records[incarnation].phase == "active"
    world.lose = lambda _sender, _receiver, _message: False
    assert world.after(3).state("p1").records[incarnation].phase == "hibernating"


def test_R9_new_preference_is_broadcast_with_a_higher_version() -> None:
    order = instead(ip.SetPreference, request=-9, sleep_after=HOUR, replicas=5)
    trial = active(order, recorded(preference=Preference(4)))
    assert trial.first(ms.RecordUpdate).record.preference == (5, trial.state.store, HOUR, 5)
    assert trial.first(fx.Answer).problem is None
    for flaw in (
        given(replicas=4),
        given(replicas=6, inherited=True),
        given(incarnation="dropped"),
    ):
        refused = active(order, flaw)
        assert refused.emitted == {"Answer"}
        assert refused.first(fx.Answer).problem


REQUEST = comes("p1", ms.CreateRequest(Attempt(1, "p1"), "myapp", "new", 3))


def test_R68_offer_needs_a_free_slot_and_occupies_it() -> None:
    for why in (DECOMMISSIONING, FULL):
        assert asleep(REQUEST, why).first(ms.CreateResponse).offer is None
    trial = asleep(REQUEST, settings(max_databases=1)).take(queries())
    assert trial.first(fx.ExtendWake).detail.startswith("max_databases")
