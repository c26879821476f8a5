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


def effects(scenario: Scenario) -> list[str]:
    """The names of all effects of the scenario's first node, in order. ``Write`` is the commit of
    one step."""
    outcome = play(scenario, trace=Trace(keep=True), until=scenario.end - 1)
    name = scenario.machines.names[0]
    found: list[str] = []
    wrote = False
    for line in outcome.trace.lines:
        if not line.startswith(f"{name} "):
            continue
        kind, text = line[len(name) + 1], line[len(name) + 3 :].partition("(")[0]
        if kind == "!" and text in EFFECTS:
            found.append(text)
        elif kind == "=" and not wrote:
            found.append("Write")
        wrote = kind == "="
    return found


def with_kill(scenario: Scenario, victim: str, number: int) -> Scenario:
    """The same scenario, with ``victim`` killed at the ``number``-th effect (from 1)."""
    fault = Fault("kill", victim, Moment("", number), back=200 * MILLISECOND)
    # The expectations of the undisturbed run need not hold, nor need its moments come, and the
    # victim may not run just then. The invariants must hold.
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
    """For each run: the victim, the number and name of the effect, and the outcome."""
    for number, name in enumerate(effects(scenario), 1):
        for victim in VICTIMS:
            yield victim, number, name, play(with_kill(scenario, victim, number))
