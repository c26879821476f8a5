"""The engine is pure: any access to a clock, entropy, a file or a socket in a step fails the
run."""

from __future__ import annotations

from typing import Any

import pytest

from protocol.effects import Effects
from protocol.node import Node
from sim.scenario import loader
from sim.scenario.play import play
from tests.tripwires import Touched, tripwires


@pytest.mark.slow
def test_no_engine_step_uses_a_clock_entropy_file_or_socket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    steps = 0

    def step(self: Node, given: Any) -> Effects:
        nonlocal steps
        steps += 1
        with tripwires():
            return real(self, given)

    scenario = loader.load(loader.find("failover"))
    expected = play(scenario).digest
    real = Node.step
    monkeypatch.setattr(Node, "step", step)
    outcome = play(scenario)
    assert outcome.held, outcome.broken
    assert outcome.digest == expected
    assert steps > 100


def test_tripwire_catches_a_clock_read_within_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    import time

    def step(_self: Node, _given: Any) -> Effects:
        with tripwires():
            time.monotonic()
        raise AssertionError("a tripwire is down")

    monkeypatch.setattr(Node, "step", step)
    outcome = play(loader.load(loader.find("first_access")))
    assert outcome.broken.startswith(Touched.__name__)
