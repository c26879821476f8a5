"""Switches each safeguard off in turn, and reports what noticed: ``python -m sim ablate``.

If nothing notices that a safeguard is off, a line at the end and the exit code say so. Such a
safeguard is kept twice, or for nothing.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import cache, partial
from time import process_time
from typing import Final

from attrs import frozen

from sim.ablations.table import ABLATIONS, Ablation, without
from sim.explore import command
from sim.explore.stories import STORIES
from sim.scenario import loader
from sim.scenario.play import play
from sim.search import fuzz, workers
from sim.search.workers import Verdict

SEEDS: Final = 200
"""How many generated seeds are played for a safeguard that no scenario and no story needs, unless
the command says otherwise."""

Echo = Callable[[str], None]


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


class InvalidAblation(ValueError):
    """A scenario that is named for a safeguard does not hold with all of them on, or a switch
    breaks more than it should take away."""


def caught(number: int, ablation: Ablation, seeds: int) -> AblationResult:
    """Switch one safeguard off until something notices, with at most ``seeds`` seeds. Raises
    Unsound and loader.ScenarioError."""
    begun = process_time()
    for how, name, count, why in _tries(ablation, seeds):
        if f"[{SWITCHES}:" in why:
            raise InvalidAblation(f"the switch itself fails, in {how} {name}: {why}")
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
        if ablation.invariant in story.invariants:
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
        condition = f"with “{off}” alone" if off else "with all safeguards on"
        raise InvalidAblation(f"{name} does not hold {condition}: {failure}")


def arguments(parser: argparse.ArgumentParser, positive: Callable[[str], int]) -> None:
    """Add the arguments of the command. ``positive`` reads a whole number above 0."""
    parser.add_argument(
        "--only",
        default="",
        metavar="TEXT",
        help="those that have TEXT in them, e.g. P33, or durable",
    )
    parser.add_argument(
        "--seeds",
        type=_count,
        default=SEEDS,
        metavar="N",
        help=f"at most so many for each; 0: no seeds ({SEEDS})",
    )
    parser.add_argument("--jobs", type=positive, default=1, help="processes, a safeguard each (1)")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of lines")


def _count(text: str) -> int:
    if not text.isdigit():
        raise argparse.ArgumentTypeError(f"expected a whole number, got {text!r}")
    return int(text)


class NoMatch(ValueError):
    """No safeguard is chosen. The text is fit for a terminal."""


def run(given: argparse.Namespace, echo: Echo) -> bool:
    """Run the command. Returns whether all chosen safeguards were noticed. Raises Unknown."""
    chosen = tuple(
        ablation for ablation in ABLATIONS if given.only.lower() in str(ablation).lower()
    )
    if not chosen:
        raise NoMatch(
            f"no safeguard has {given.only!r} in its name; `python -m sim ablate "
            "--seeds 0` names all"
        )
    if given.json:
        done = ablate(chosen, given.seeds, given.jobs)
        echo(json.dumps([_as_json(chosen[one.seed], one) for one in done], ensure_ascii=False))
    else:
        done = ablate(chosen, given.seeds, given.jobs, echo)
    return all(_caught(one) for one in done)


def ablate(
    chosen: tuple[Ablation, ...], seeds: int, jobs: int, echo: Echo = lambda _text: None
) -> list[Verdict]:
    """Switch each of them off in turn, in ``jobs`` processes. Returns the verdicts in the order of
    the table."""
    run_seed = partial(_run_one, chosen=chosen, seeds=seeds)
    done: list[Verdict] = []
    for verdict in workers.run_all(run_seed, range(len(chosen)), jobs):
        done.append(verdict)
        echo(_line(chosen[verdict.seed], verdict))
    done.sort(key=lambda verdict: verdict.seed)
    echo(f"\n{_summary(done)}")
    for verdict in done:
        if not _caught(verdict):
            echo(f"  not caught: {chosen[verdict.seed]}{': ' * bool(verdict.why)}{verdict.why}")
    return done


def _run_one(number: int, chosen: tuple[Ablation, ...], seeds: int) -> Verdict:
    return caught(number, chosen[number], seeds)


def _caught(verdict: Verdict) -> bool:
    """Whether something noticed. It is False when the process of the search died or the search
    itself failed, because that says nothing about the safeguard."""
    return isinstance(verdict, AblationResult) and bool(verdict.why)


def _line(ablation: Ablation, verdict: Verdict) -> str:
    if not isinstance(verdict, AblationResult):
        return f"{ablation}\n    {verdict.why}"
    twice = (
        f", and kept twice: “{ablation.twin.off}” was off too"
        if ablation.twin and verdict.why
        else ""
    )
    noticed = f"{twice}: {verdict.why}" if verdict.why else ""
    return f"{ablation}\n    {verdict.by}{noticed} ({verdict.seconds:.1f} s)"


def _summary(done: list[Verdict]) -> str:
    ways = [one.how for one in done if isinstance(one, AblationResult) and one.why]
    seconds = sum(one.seconds for one in done if isinstance(one, AblationResult))
    return (
        f"{len(done)} safeguards, {len(ways)} caught: {ways.count('scenario')} by a "
        f"scenario, {ways.count('story')} by the explorer, "
        f"{ways.count('seeds')} by seeds; {len(done) - len(ways)} not caught; "
        f"{seconds:.0f} s of CPU time"
    )


def _as_json(ablation: Ablation, verdict: Verdict) -> dict[str, object]:
    document: dict[str, object] = {
        "invariant": ablation.invariant,
        "off": ablation.off,
        "caught": _caught(verdict),
        "noticed": verdict.why,
    }
    if isinstance(verdict, AblationResult):
        document |= {
            "how": verdict.how,
            "name": verdict.name,
            "count": verdict.count,
            "seconds": round(verdict.seconds, 2),
        }
    return document
