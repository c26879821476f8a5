"""The forecast of repairs."""

from __future__ import annotations

from protocol.limits import SECOND
from runtime.node.admin.pace import SAMPLES, Pace


def short(left: int, of: int = 900) -> tuple[set[str], set[str]]:
    return set(map(str, range(left))), set(map(str, range(of)))


def sampled(*left: int) -> Pace:
    pace = Pace()
    for number, count in enumerate(left):
        pace.note(10 * number * SECOND, *short(count))
    return pace


def test_R44_repair_forecast_ignores_the_wait_before_the_first_repair() -> None:
    (line,) = sampled(5, 0, 900, 900, 870).forecast(50 * SECOND, *short(840))
    assert "60 in the last 20 s, 840 to go. At this pace that takes about 5 min" in str(line)


def test_R44_repair_forecast_is_omitted_without_progress() -> None:
    assert not Pace().forecast(0, *short(5))
    assert not sampled(5, 5).forecast(20 * SECOND, *short(5))
    assert not sampled(5, 3).forecast(20 * SECOND, *short(0))
    assert not sampled(9, *[5] * SAMPLES).forecast(400 * SECOND, *short(5))
    assert not sampled(5, 5).forecast(20 * SECOND, *short(3, of=3)), "two were dropped"
