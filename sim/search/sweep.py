"""A crash sweep: kills a process just before each effect of a scenario, in one run each.

Random faults rarely hit the gap between two particular effects. Every run must keep all
acknowledged writes, duplicate none, and recover.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import evolve

from protocol.limits import MILLISECOND
from sim.scenario.play import Outcome, play
from sim.scenario.scenario import Fault, Moment, Scenario
from sim.world.moments import EFFECTS
from sim.world.trace import Trace

VICTIMS: Final = ("rqlited", "worker", "node")
"""The kinds of processes that a sweep kills."""


def effects(scenario: Scenario) -> list[str]:
    """Run the scenario, and return the names of all effects of its first node, in order. ``Write``
    stands for the commit of all the rows of one step."""
    outcome = play(scenario, trace=Trace(keep=True), until=scenario.end - 1)
    name = scenario.machines.names[0]
    names: list[str] = []
    wrote = False
    for line in outcome.trace.lines:
        if not line.startswith(f"{name} "):
            continue
        kind = line[len(name) + 1]
        text = line[len(name) + 3 :].partition("(")[0]
        if kind == "!" and text in EFFECTS:
            names.append(text)
        elif kind == "=" and not wrote:
            names.append("Write")
        wrote = kind == "="
    return names


def with_kill(scenario: Scenario, victim: str, number: int) -> Scenario:
    """Return the scenario with one more fault, which kills the first node's ``victim`` just before
    that node's ``number``-th effect, counted from 1. The scenario's expectations are dropped."""
    fault = Fault("kill", victim, Moment("", number), back=200 * MILLISECOND)
    # Only the invariants must hold. After the kill, the original expectations may fail and the
    # original moments may never come. The kill is optional too, because the victim may not be
    # running at that effect.
    title = f"{scenario.title}: {victim} killed at effect {number}"
    return evolve(
        scenario,
        title=title,
        faults=(*scenario.faults, fault),
        expect=(),
        digest="",
        lasts=scenario.end,
    ).all_optional()


def sweep(scenario: Scenario) -> Iterator[tuple[str, int, str, Outcome]]:
    """Run the scenario once for each effect and each victim. For each run, yield the victim, the
    number and the name of the effect, and the outcome."""
    for number, name in enumerate(effects(scenario), 1):
        for victim in VICTIMS:
            yield victim, number, name, play(with_kill(scenario, victim, number))
