"""Sleeps after which the replicas may differ, and wakes that receive the record of their sleep."""

from __future__ import annotations

import pytest

from protocol.report import advice
from protocol.wire import messages as ms
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import comes, without
from tests.protocol.rules.moments import Moment, database, message_with


@pytest.mark.parametrize(
    ("before", "thorough", "index", "warns"),
    [
        ("", True, -1, True),
        ("", False, -1, False),
        ("suspected", False, -1, True),
        ("suspected", True, 7, False),
    ],
)
def test_divergence_warning_stays_until_the_replicas_compare_equal(
    before: str, thorough: bool, index: int, warns: bool
) -> None:
    stops = Moment(stories.falls_asleep, "p2", "sleep committed")
    trial = stops.when(database(conflict=before, thorough=thorough), message_with(index=index))
    assert ("may differ" in str(advice.local(trial.state, 0))) == warns
    assert not trial.replica.sleep.thorough


def test_leaving_member_sends_only_one_wake_intent_for_its_clients() -> None:
    queries = Moment(stories.woken, "p1", "WakeIntent")
    trial = queries.when(without("p1"), database(state="dropped", process__state="stopping"))
    assert "WakeIntent" in trial.emitted
    assert (
        "WakeIntent" not in trial.take(comes("p2", ms.RecordUpdate(trial.replica.record))).emitted
    )
