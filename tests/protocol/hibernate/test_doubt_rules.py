"""Sleeps after which the replicas may differ, and wakes that receive the record of their sleep."""

from __future__ import annotations

from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import comes, without
from tests.protocol.moments import Moment, database


def test_leaving_member_sends_only_one_wake_intent_for_its_clients() -> None:
    queries = Moment(stories.woken, "p1", "WakeIntent")
    trial = queries.when(without("p1"), database(state="dropped", process__state="stopping"))
    assert "WakeIntent" in trial.emitted
    assert (
        "WakeIntent" not in trial.take(comes("p2", ms.RecordUpdate(trial.replica.record))).emitted
    )
