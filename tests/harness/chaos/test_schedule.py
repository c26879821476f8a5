"""What goes wrong in a run follows from its seed, and never takes more than a cluster can lose."""

from __future__ import annotations

import re
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio.testing

from tests.harness.chaos.schedule import LOSSES, WEIGHTS, Fault, Injector, schedule
from tests.harness.journal import Journal


def lost(faults: list[Fault]) -> list[Fault]:
    return [fault for fault in faults if fault.kind == "loss"]


def test_the_same_seed_gives_the_same_faults() -> None:
    assert schedule(7, 600, 5) == schedule(7, 600, 5)
    assert schedule(7, 600, 5) != schedule(8, 600, 5)


def test_schedule_has_every_kind_of_fault_and_each_ends_within_the_run() -> None:
    for seed in range(50):
        faults = schedule(seed, 1200, 5)
        assert all(0 < fault.at <= fault.at + fault.seconds < 1200 for fault in faults)
        assert {fault.kind for fault in faults} == {*WEIGHTS, "blackout", "loss", "join"}


def test_schedule_of_make_long_has_every_kind_of_fault() -> None:
    script = (Path(__file__).parents[3] / "Makefile").read_text()
    ((minutes, seed),) = re.findall(r"chaos MINUTES=(\d+) SEED=(\d+)", script)
    faults = schedule(int(seed), 60 * int(minutes), 5)
    assert {fault.kind for fault in faults} == {*WEIGHTS, "blackout", "loss", "join"}


def test_schedule_of_one_minute_includes_a_lost_machine_and_a_join() -> None:
    for seed in range(50):
        assert {fault.kind for fault in schedule(seed, 60, 5)} >= {"loss", "join"}


def test_schedule_of_two_minutes_has_a_lossy_link_and_cuts_one_two_and_all_machines() -> None:
    for seed in range(50):
        faults = {(fault.kind, len(fault.machines)) for fault in schedule(seed, 120, 5)}
        assert faults >= {("lossy", 1), ("power", 1), ("power", 2), ("blackout", 5)}


def test_at_most_two_machines_are_disturbed_at_one_time() -> None:
    """Lost machines do not count, since others take their place. Neither does a blackout."""
    for seed in range(50):
        passing = [fault for fault in schedule(seed, 600, 5) if fault.kind in WEIGHTS]
        for fault in passing:
            same = [other for other in passing if other.at <= fault.at < other.at + other.seconds]
            assert len(same) <= 2


@pytest.mark.slow
def test_schedule_leaves_minutes_between_losses_of_machines() -> None:
    for seed in range(50):
        faults = schedule(seed, 3600, 5)
        assert all(b.at - a.at > LOSSES - 30 for a, b in pairwise(lost(faults)))
        for number in {fault.machines[0] for fault in lost(faults)}:
            its = [fault for fault in faults if number in fault.machines + fault.others]
            assert its[-1].kind == "loss"


@pytest.mark.slow
async def test_cluster_stops_growing_when_no_machine_can_be_removed(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    machines: dict[int, Any] = {}

    async def join(number: int) -> None:
        machines[number] = SimpleNamespace(number=number, lost=False, journal=journal)

    async def never() -> bool:
        return False

    changes = [fault for fault in schedule(1243, 3600, 5) if fault.kind in ("loss", "join")]

    with closing(Journal(tmp_path / "journal")) as journal:
        for number in range(1, 6):
            await join(number)
        await Injector(machines, journal, join, never).play(changes)
    assert len(lost(changes)) > 10
    assert len(machines) == 6
