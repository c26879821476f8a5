"""An operation that has ended leaves nothing that could count for a later one. p1 coordinates."""

from __future__ import annotations

from attrs import evolve

from protocol.wire import messages as ms
from tests.protocol.driver import ScriptedNode
from tests.protocol.hibernate.states import (
    coordinator_that_stopped,
    coordinator_with_its_own_vote,
    stopped_member,
)
from tests.protocol.membership.states import active_record, leader, look_for_repairs
from tests.protocol.samples import DATABASE
from tests.protocol.states import SLEEP_EPOCH


def generation_ends(node: ScriptedNode) -> None:
    node.receive(ms.RecordUpdate(evolve(node.record, fenced=True)), sender="p2")


def test_H5_end_of_the_generation_ends_a_sleep_that_awaits_the_reports_of_the_stops() -> None:
    """Its timer is cancelled, so the round would block every sleep of the next generation."""
    node = coordinator_that_stopped()

    generation_ends(node)

    assert node.replica.sleep.round is None


def test_H5_end_of_the_generation_ends_the_search_for_a_new_member() -> None:
    node = leader(active_record(wanted=4))
    assert look_for_repairs(node).sent(ms.ReplacementNeeded)

    generation_ends(node)

    assert node.replica.membership.change is None


def test_P40_member_that_starts_again_no_longer_counts_as_stopped_for_its_sleep() -> None:
    node = stopped_member("p2")

    node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p1")

    assert node.replica.sleep.stage == "awake"


def test_reports_of_idleness_do_not_count_for_the_attempt_after_a_veto() -> None:
    """p2 may have been used since it has reported, and would veto the next attempt too."""
    node = coordinator_with_its_own_vote()
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=False), sender="p3")

    effects = node.advance(node.time_until("idle") or 0) + node.probe_returns()
    assert node.replica.state == "idle"
    effects += node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    assert not effects.sent(ms.PromiseRequest)
    assert node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2").sent(ms.PromiseRequest)
