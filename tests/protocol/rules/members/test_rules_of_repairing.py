"""Which of many databases is repaired first, how many at once, and on which node (R44, F68)."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.state.rounds import Backoff
from protocol.wire import messages as ms
from protocol.wire.records import Member
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    HOUR,
    OUTBID,
    RECRUITING,
    comes,
    down,
    member,
    passes,
    reachable,
    recorded,
    voteless,
    wanted,
)
from tests.protocol.rules.members.creations import FIRST, received
from tests.protocol.rules.members.steps import (
    AS_IT_IS,
    POLLS,
    actions,
    at,
    candidate,
    happens,
    twin,
)
from tests.protocol.rules.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    each,
    message_with,
    node,
    peer,
)

AWAKE = {"state": "active", "process__state": "ready", "leader": True}


def polled(starts: int, *twins: Change) -> Trial:
    """p3 is gone, and p1 looks at the sleeping database and at these others."""
    wakes = at(stories.replaced_asleep, "p1", "woken for a repair")
    return wakes.when(node(config=but(starts=starts)), *twins)


def another(*members: str, **fields: Any) -> Change:
    return lambda trial: twin(trial, *members, **fields)


def woken(trial: Trial) -> list[str]:
    """In this step, and in those that follow at the pace of repairs."""
    names: list[str] = []
    while now := [one for one in trial.effects.decisions if one.event == "woken for a repair"]:
        (one,) = now
        names.append(one.database)
        assert trial.due("sleeper") == limits.REPAIR_PACE
        for replica in trial.state.replicas.values():
            if replica.process.state == "reserving":
                replica.process.state = "starting"  # it has had its share of the CPU
        trial.take(passes("sleeper"))
    return names


def test_R44_databases_with_the_fewest_members_left_go_first() -> None:
    assert woken(polled(2, another("p1"))) == ["myapp_twin1", "myapp_users"]
    for starts in (0, 1):
        trial = polled(starts, another(**AWAKE), another("p1", **AWAKE))
        assert [one.incarnation for one in actions(trial, fx.Probe)] == [*trial.state.replicas][2:]


def test_R44_sleeping_databases_get_only_the_starts_that_other_repairs_leave() -> None:
    def waking(trial: Trial) -> None:
        trial.state.repairs.add(twin(trial, state="waking").incarnation)

    assert len(woken(polled(2, another(), another()))) == 2
    for other in (another(**AWAKE), another(**AWAKE, **RECRUITING), waking):
        assert len(woken(polled(2, another(), other))) == 1


def test_F129_nothing_is_woken_for_a_repair_while_a_start_waits() -> None:
    def waits(trial: Trial) -> None:
        other = twin(trial, state="waking", process__state="starting")
        other.process.queued = fx.Start(other.internal, other.incarnation, 1, "restart", "", 1, 2)
        trial.state.queued_starts.add(other.incarnation)

    assert not woken(polled(4, waits))


def test_F286_a_busy_node_repairs_one_sleeping_database_at_a_time() -> None:
    busy = node(starting={"a client's", "another client's"})
    assert len(woken(polled(4, another(), another()))) == 3
    assert len(woken(polled(4, another(), another(), busy))) == 1


def test_F286_a_database_that_has_its_members_again_keeps_no_other_one_waiting() -> None:
    def repaired(trial: Trial) -> None:
        trial.state.repairs.add(twin(trial, "p1", "p2", "p4", **AWAKE).incarnation)

    assert woken(polled(1, repaired)) == ["myapp_users"]


def test_P40_a_wake_for_a_repair_names_the_epoch_of_the_sleep() -> None:
    trial = polled(1, OUTBID)
    assert trial.first(ms.WakeIntent).epoch == trial.replica.record.version.epoch


def test_F68_news_of_a_sleep_does_not_put_off_the_wake_for_a_missing_copy() -> None:
    asleep = message_with(
        record=but(phase="hibernating", version=lambda _, old: old._replace(epoch=50))
    )
    trial = at(stories.replaced, "p4", "new member").when(asleep, node(config=but(replace_after=0)))
    assert not trial.take(POLLS).emitted
    (record,) = trial.state.records.values()
    trial.take(comes("p1", ms.RecordUpdate(record)), node(unreplicated=each(until=0)))
    dropped = node(unreplicated=lambda _, old: {"0-1-00": Backoff(), **old})
    assert trial.take(POLLS, dropped).first(ms.WakeIntent).epoch == 50


def test_F190_all_members_are_asked_to_sleep_once_no_stray_voter_is_left() -> None:
    queries = at(stories.replaced_asleep, "p1", "SleepRequest")
    assert queries.when(database(state="idle")).recipients(ms.SleepRequest) == ["p2", "p4"]
    assert queries.when().first(ms.SleepRequest).idle == limits.LEAST_AWAKE
    queries.even_if(node(repairs=lambda _, old: {"0-1-00", *old}))
    queries.unless(database(voters=lambda _, old: (*old, "p9.late")))
    assert queries.when(database(state="waking", process__state="none")).state.repairs


def test_P54_a_candidate_is_named_once_with_its_host_and_a_stamp_of_its_own() -> None:
    names = at(stories.replaced, "p1", "candidate nominated")
    record = names.when().replica.record
    assert record.member("p4") == Member("p4", "hp4", 0, record.version.epoch)
    names.unless(both(candidate("p4"), wanted(5)))


def test_P53_a_member_that_is_taken_back_gets_a_new_copy_whatever_its_stamp() -> None:
    seeks = at(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    trial = seeks.when(
        message_with(room=0), reachable("p3"), member("p3", join=4), voteless("p3", HOUR)
    )
    assert trial.replica.membership.change.request.join == 0


def test_R44_a_node_offers_only_the_room_that_is_left_and_none_beside_its_old_copy() -> None:
    offers = at(stories.replaced, "p4", "ReplacementOffer")
    busy = received(ms.CreateRequest(FIRST, "myapp", "other", 3))
    assert offers.when(busy).first(ms.ReplacementOffer).room == 99
    trial = at(stories.shrunk, "p5", "replaced here").when()
    assert not trial.take(comes("p1", ms.ReplacementNeeded(trial.replica.incarnation))).emitted


def test_R44_the_databases_of_a_lost_machine_spread_over_nodes_with_equal_room() -> None:
    def chosen(number: int) -> str:
        trial = polled(9, *[another("p1", **AWAKE)] * number)
        probe = actions(trial, fx.Probe)[-1]
        twin(trial, "p1", "p4")  # p2 has one replica too
        replica = trial.state.replicas[probe.incarnation]
        about = {"incarnation": probe.incarnation, "run": probe.run, "token": probe.token}
        trial.take(
            happens(
                ip.Probed, **about, ok=True, counter=9, leader=True, voters=replica.process.voters
            )
        )
        for sender in ("p2", "p4"):
            trial.take(comes(sender, ms.ReplacementOffer(probe.incarnation, "h", 5)))
        return replica.record.peers[-1]

    assert {chosen(number) for number in range(1, 7)} == {"p2", "p4"}


def test_F68_nothing_is_woken_for_a_candidate_that_cannot_join() -> None:
    assert not woken(polled(1, candidate("p4"), peer("p4", decommissioning=True)))


def test_R9_a_sleeping_database_is_woken_to_let_a_lost_member_go() -> None:
    assert woken(polled(1, wanted(2), recorded(members=lambda _, old: old[::-1])))


def test_R9_a_sleeping_database_is_woken_for_more_replicas() -> None:
    assert woken(polled(1, reachable("p3"), wanted(4)))


@pytest.mark.parametrize(("lost", "away"), [("", down("p2")), ("missing", AS_IT_IS)])
def test_F68_a_candidate_makes_no_quorum_for_a_wake(lost: str, away: Change) -> None:
    both_short = both(
        candidate("p4"), reachable("p5"), away, another(lost=lost), another(lost=lost)
    )
    assert "myapp_twin2" not in woken(polled(4, both_short))
    assert "myapp_twin2" in woken(polled(4, both_short, reachable("p3")))
