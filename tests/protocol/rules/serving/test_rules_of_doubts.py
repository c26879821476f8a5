"""A sleep that leaves a doubt about the copies, and wakes that meet the record of their sleep."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol.report import advice
from protocol.wire import messages as ms
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import comes, without
from tests.protocol.rules.moments import Moment, database, message_with
from tests.protocol.setups import port_of


@pytest.mark.parametrize(
    ("before", "thorough", "index", "warns"),
    [
        ("", True, -1, True),
        ("", False, -1, False),
        ("suspected", False, -1, True),
        ("suspected", True, 7, False),
    ],
)
def test_F268_copies_may_differ_until_they_are_found_alike(
    before: str, thorough: bool, index: int, warns: bool
) -> None:
    stops = Moment(stories.falls_asleep, "p2", "sleep committed")
    trial = stops.when(database(conflict=before, thorough=thorough), message_with(index=index))
    assert ("may differ" in str(advice.local(trial.state, 0))) == warns
    assert not trial.replica.sleep.thorough


def test_F270_an_only_member_that_has_to_move_wakes_for_another_node() -> None:
    world = stories.Recorded(stories.TIMEOUT, replicas=1).after(7)
    world.taken.add(("p1", port_of(world, "p1")))
    request = world.query("p4")
    assert isinstance(world.after(2).answers.get(request), fx.Route)


def test_F273_a_node_that_gives_its_copy_up_sends_one_intent_for_its_clients() -> None:
    queries = Moment(stories.woken, "p1", "WakeIntent")
    trial = queries.when(without("p1"), database(state="dropped", process__state="stopping"))
    assert "WakeIntent" in trial.emitted
    assert (
        "WakeIntent" not in trial.take(comes("p2", ms.RecordUpdate(trial.replica.record))).emitted
    )
