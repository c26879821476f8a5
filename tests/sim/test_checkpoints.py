"""An engine restored from a checkpoint behaves exactly like the original, in whole scenarios."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import recording
from protocol.effects import Effects
from protocol.invariants import violations
from protocol.node import Node
from protocol.state.node import NodeState
from sim.generators.basic import scenario as alone
from sim.generators.basic import together
from sim.scenario import loader
from sim.scenario.play import Outcome, play
from sim.scenario.scenario import Scenario


class Twins:
    """Runs a second engine beside each one, restored from a checkpoint every few steps."""

    def __init__(self, patch: pytest.MonkeyPatch, every: int, forgets: str = "") -> None:
        self.every = every
        self.forgets = forgets
        """A field that a broken checkpoint would lose. Only later steps may reveal that."""
        self.restored = 0
        self._real = Node.step
        self._twins: dict[int, tuple[Node, Node, int]] = {}
        twins = self

        def step(node: Node, given: Any) -> Effects:
            return twins.step(node, given)

        patch.setattr(Node, "step", step)

    def step(self, node: Node, given: Any) -> Effects:
        _, twin, age = self._twins.get(id(node), (node, None, 0))
        if twin is None or age == self.every:
            data = recording.checkpoint(node)
            twin, age = recording.restored(data), 0
            if self.forgets:
                setattr(
                    twin.state, self.forgets, getattr(NodeState(twin.state.config), self.forgets)
                )
            else:
                assert recording.checkpoint(twin) == data
                assert twin.state == node.state
            self.restored += 1
        wanted = self._real(node, given)
        assert self._real(twin, given) == wanted
        assert twin.deadline == node.deadline
        assert list(violations(twin.state)) == list(violations(node.state))
        self._twins[id(node)] = (node, twin, age + 1)
        return wanted


FORGOTTEN = (
    "created",
    "workers",
    "records",
    "by_name",
    "replicas",
    "creations",
    "leases",
    "timers",
    *("known", "peers", "leaves", "runs", "probes", "pending"),
)
"""The fields that this scenario depends on. Comparing whole states covers the others."""


@pytest.mark.slow
@pytest.mark.parametrize("field", FORGOTTEN)
def test_checkpoint_that_omits_a_field_is_detected(
    field: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    twins = Twins(monkeypatch, 7, field)
    outcome = play(loader.load(loader.find("concurrent_create")))
    assert twins.restored > 0
    assert outcome.broken


def checked(scenario: Scenario, twins: Twins) -> Outcome:
    outcome = play(scenario)
    assert twins.restored > 0
    assert "AssertionError" not in outcome.broken, outcome.broken
    return outcome


@pytest.mark.slow
@pytest.mark.parametrize("every", [pytest.param(1, marks=pytest.mark.long), 50])
@pytest.mark.parametrize("name", ["sleep_and_wake", "failover", "start_fails", "concurrent_create"])
def test_restored_engine_behaves_like_the_original(
    name: str, every: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario = loader.load(loader.find(name))
    expected = play(scenario).digest
    assert checked(scenario, Twins(monkeypatch, every)).digest == expected


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 13))
def test_restored_engine_behaves_like_the_original_in_generated_scenarios(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    checked((together if seed % 2 else alone)(seed), Twins(monkeypatch, 13))
