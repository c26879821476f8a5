"""A slow call makes its leader suspect, unless calls that slow have just succeeded."""

from __future__ import annotations

import asyncio

import pytest

from protocol.workers import LeaderSuspected
from runtime.gateway.database.gates import Permit
from runtime.gateway.routing.suspicion import (
    SUSPECT_AFTER_S,
    SUSPECT_BY_S,
    SUSPECT_EVERY_S,
    Suspicion,
)
from tests.gateway.routing.slow_node import SlowNode


@pytest.mark.parametrize(
    ("earlier_s", "served", "ago_s", "lag_s", "reported_after_s"),
    [
        (0.01, True, 0, 0, SUSPECT_AFTER_S),
        (0.3, True, 0, 0, 0.6),
        (0.3, False, 0, 0, SUSPECT_AFTER_S),
        (0.3, True, 60, 0, SUSPECT_AFTER_S),
        (20, True, 0, 0, SUSPECT_BY_S),
        (3, True, 0, 0.03, 1.45),
    ],
    ids=["quick", "busy machine", "failure", "long ago", "long statement", "lag"],
)
def test_time_until_a_report_follows_the_recent_successes(
    earlier_s: float, served: bool, ago_s: float, lag_s: float, reported_after_s: float
) -> None:
    node, reports = SlowNode(lag_s), dict[str, float]()

    def note(report: LeaderSuspected) -> None:
        reports[report.incarnation] = node.now

    async def story() -> None:
        suspicion, earlier = Suspicion(note, node.lag), Permit("earlier", "")
        suspicion.watch(earlier)
        await asyncio.sleep(earlier_s)
        suspicion.end(earlier, served=served)
        await asyncio.sleep(ago_s)
        began = node.now
        suspicion.watch(Permit("stuck", ""))
        await asyncio.sleep(2)
        assert reports["stuck"] - began == pytest.approx(reported_after_s, abs=0.07)

    node.run(story())


@pytest.mark.parametrize(("takes_s", "reports_s"), [(0.4, []), (2, [SUSPECT_EVERY_S])])
def test_first_call_after_a_wake_is_reported_only_if_it_stays_stuck(
    takes_s: float, reports_s: list[float]
) -> None:
    node = SlowNode(0)
    reported_at: list[float] = []

    async def story() -> None:
        suspicion = Suspicion(lambda _report: reported_at.append(node.now), node.lag)
        suspicion.opened("woken", run=1)
        suspicion.watch(permit := Permit("woken", ""))
        await asyncio.sleep(0.3)
        suspicion.opened("woken", run=1)  # This gate has been refreshed, which defers nothing.
        await asyncio.sleep(takes_s - 0.3)
        suspicion.end(permit, served=True)
        await asyncio.sleep(2)

    node.run(story())
    assert reported_at == pytest.approx(reports_s, abs=0.07)


def test_calls_that_get_stuck_just_after_a_report_cause_one_more_report() -> None:
    node = SlowNode(0)
    reported_at: list[float] = []

    async def story() -> None:
        suspicion = Suspicion(lambda _report: reported_at.append(node.now), node.lag)
        suspicion.report("stuck")
        for _ in range(3):
            await asyncio.sleep(0.01)
            suspicion.watch(Permit("stuck", ""))
        await asyncio.sleep(2)

    node.run(story())
    assert reported_at == pytest.approx([0, SUSPECT_EVERY_S], abs=0.07)
