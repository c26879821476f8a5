"""The declared state machines are the real ones: none has a dead transition."""

from __future__ import annotations

from collections import Counter

import pytest

from protocol.charts import CHARTS
from sim.scenario import loader
from sim.scenario.play import play
from sim.world.paths import transition
from sim.world.trace import NoTrace


@pytest.mark.long
def test_every_declared_transition_is_taken_by_a_stored_scenario() -> None:
    declared = {
        transition(declared_transition)
        for chart in CHARTS
        for declared_transition in chart.transitions
    }
    taken = Counter[str]()
    scenarios = [
        loader.load(path) for name, path in loader.stored().items() if not name.startswith("storm")
    ]
    for scenario in sorted(
        scenarios, key=lambda stored: stored.lasts
    ):  # The short scenarios take nearly all transitions.
        play(scenario, trace=NoTrace(), paths=taken)
        if declared <= taken.keys():
            break
    assert sorted(declared - taken.keys()) == []
