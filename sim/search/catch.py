"""Finds out what notices that a safeguard is off.

Only a failure that cannot happen with the safeguard on counts. So a scenario, and a seed too, has
to hold with all safeguards on. Everything that the crippled engine does, an exception included, is
judged as in any other run.

First come the scenarios that are named for the safeguard, then the explorer's stories of its law,
then generated seeds.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from functools import cache
from time import process_time
from typing import Final

from attrs import frozen

from sim.ablations.table import Ablation, without
from sim.explore import command
from sim.explore.stories import STORIES
from sim.scenario import loader
from sim.scenario.play import play
from sim.search import fuzz
from sim.search.workers import Verdict

SWITCHES: Final = "switches.py"
"""An exception that was raised in this file is a mistake of the switch, not of the engine."""


@frozen(kw_only=True)
class AblationResult(Verdict):
    """What noticed that one safeguard was off. ``seed`` is its number in the table. ``why`` is the
    law or the check that noticed, or empty. ``how`` is scenario, story or seeds, ``name`` is which
    one, and ``count`` is the number of states or seeds that it took."""

    how: str = ""
    name: str = ""
    count: int = 0
    seconds: float = 0.0

    @property
    def by(self) -> str:
        match self.how:
            case "scenario":
                return f"scenario {self.name}"
            case "story":
                return f"story {self.name}, {self.count:,} states"
            case "seeds":
                return f"{self.count} seeds (seed {self.name})"
            case _:
                return "NOT CAUGHT"


class Unsound(ValueError):
    """A scenario that is named for a safeguard does not hold with all of them on, or a switch
    breaks more than it should take away."""


def caught(number: int, ablation: Ablation, seeds: int) -> AblationResult:
    """Switch one safeguard off until something notices, with at most ``seeds`` seeds. Raises
    Unsound and loader.ScenarioError."""
    begun = process_time()
    for how, name, count, why in _tries(ablation, seeds):
        if f"[{SWITCHES}:" in why:
            raise Unsound(f"the switch itself fails, in {how} {name}: {why}")
        if why:
            return AblationResult(
                number, why, how=how, name=name, count=count, seconds=process_time() - begun
            )
    return AblationResult(number, seconds=process_time() - begun)


def _tries(ablation: Ablation, seeds: int) -> Iterator[tuple[str, str, int, str]]:
    for name in ablation.scenarios:
        _must_hold(name)
        if ablation.twin is not None:
            with ablation.twin.switch():
                _must_hold(name, ablation.twin.off)
        with without(ablation), ablation.twin.switch() if ablation.twin else nullcontext():
            why = play(loader.load(loader.find(name))).failure
        yield "scenario", name, 1, why
    if ablation.twin is not None:
        return  # nothing else has to notice that one of the two is off
    for story in STORIES:
        if ablation.invariant in story.laws:
            states, why = 0, ""
            with without(ablation):
                for searched in command.searches(story):
                    states += searched.found.states
                    why = str(searched.found.violation or "")
                    if why:
                        break
            yield "story", story.name, states, why
    for seed in range(1, seeds + 1):
        with without(ablation):
            why = play(fuzz.scenario(seed)).failure
        if why and play(fuzz.scenario(seed)).failure:
            why = ""  # it also fails with the safeguard on, so it says nothing
        yield "seeds", str(seed), seed, why


@cache
def _must_hold(name: str, off: str = "") -> None:
    """Raise Unsound unless the scenario holds. ``off`` names the twin that is switched off
    meanwhile, if any."""
    failure = play(loader.load(loader.find(name))).failure
    if failure:
        gone = f"with “{off}” alone" if off else "with all safeguards on"
        raise Unsound(f"{name} does not hold {gone}: {failure}")
