"""Every stored scenario passes."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.scenario import loader, report
from sim.scenario.play import play
from sim.world.trace import NoTrace

STORED = list(loader.stored().values())
LONG = (
    "storm",
    "storm_of_thousands",
    "overload",
    "new_node_fills_quickly",
    "restart_with_a_long_queue",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=pytest.mark.long if path.stem in LONG else ()) for path in STORED],
    ids=lambda path: path.stem,
)
def test_stored_scenario_has_its_declared_outcome(path: Path) -> None:
    scenario = loader.load(path)
    assert scenario.story
    assert scenario.expect or path.parent == loader.CORPUS
    assert loader.find(path.stem) == path
    outcome = play(scenario, None if scenario.digest else NoTrace())
    assert not outcome.failure, "\n".join(report.lines(outcome))
