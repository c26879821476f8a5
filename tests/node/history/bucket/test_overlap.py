"""Overlapping calls: their order, their bounds and their errors."""

from __future__ import annotations

import threading
import time

import pytest

from runtime.node.history.bucket.overlap import overlapping


@pytest.mark.parametrize(("size", "together"), [(0, 4), (8 << 20, 2), (1 << 30, 1)])
def test_calls_overlap_within_their_bounds_and_keep_their_order(size: int, together: int) -> None:
    """Only the first calls have a size, because the window grows with what was transferred."""
    first_calls = threading.Barrier(together, timeout=20)
    begun: list[int] = []

    def work(number: int) -> tuple[int, int]:
        begun.append(number)
        if number < together:
            first_calls.wait()
            time.sleep(0.02)
            seen = len(begun)
            first_calls.wait()
            return number, seen
        return number, together

    results = overlapping(work, range(50), lambda number: size * (number < together), at_once=4)
    assert [*results] == [(number, together) for number in range(50)]


def test_H8_error_is_raised_only_when_no_call_runs_any_more() -> None:
    """Otherwise a call could store an object of a database that is erased meanwhile."""
    second_has_begun = threading.Event()
    ended: list[int] = []

    def work(number: int) -> None:
        if number == 0:
            second_has_begun.wait()
            raise OSError("the first call fails")
        second_has_begun.set()
        time.sleep(0.05)
        ended.append(number)

    with pytest.raises(OSError, match="the first call"):
        list(overlapping(work, range(2)))
    assert ended == [1]
