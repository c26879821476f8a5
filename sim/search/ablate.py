"""Disables each guard in turn and reports what detects it: ``python -m sim ablate``.

A guard that nothing misses is redundant or untested, so the command then fails. It tries the
scenarios named in the ablation, the explorer's stories for its invariant, and generated seeds, in
that order. A failure counts only if the same run passes with the guard enabled.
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
"""The default number of seeds to try when no scenario or story detects an ablation."""

Echo = Callable[[str], None]


SWITCHES: Final = "switches.py"
"""An exception raised in this file is a bug in the switch, not in the engine."""


@frozen(kw_only=True)
class AblationResult(Verdict):
    """What detected an ablation. ``seed`` is its index, and ``why`` the failure, or empty. ``how``
    is scenario, story or seeds, ``name`` says which, and ``count`` is the states or seeds
    needed."""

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
    """An ablation's scenario fails even with all guards enabled, or its switch raises an error."""


def caught(number: int, ablation: Ablation, seeds: int) -> AblationResult:
    """Run with one guard disabled until something fails, using at most ``seeds`` seeds. Raises
    InvalidAblation and ScenarioError."""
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
            why = ""  # it also fails with the guard enabled, so it proves nothing
        yield "seeds", str(seed), seed, why


@cache
def _must_hold(name: str, off: str = "") -> None:
    """Raise Unsound unless the scenario holds. ``off`` names the twin that is switched off
    meanwhile, if any."""
    failure = play(loader.load(loader.find(name))).failure
    if failure:
        condition = f"with “{off}” alone" if off else "with all guards enabled"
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
    parser.add_argument("--jobs", type=positive, default=1, help="processes, one ablation each (1)")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of lines")


def _count(text: str) -> int:
    if not text.isdigit():
        raise argparse.ArgumentTypeError(f"expected a whole number, got {text!r}")
    return int(text)


class NoMatch(ValueError):
    """``--only`` matches no ablation. The message is meant for the user."""


def run(given: argparse.Namespace, echo: Echo) -> bool:
    """Run the command. Returns whether all chosen ablations were detected. Raises NoMatch."""
    chosen = tuple(
        ablation for ablation in ABLATIONS if given.only.lower() in str(ablation).lower()
    )
    if not chosen:
        raise NoMatch(
            f"no ablation has {given.only!r} in its name; `python -m sim ablate "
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
    """Try each ablation, in ``jobs`` processes. Returns the verdicts in the order of ``chosen``."""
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
    """Whether the ablation was detected. A crash of the search itself does not count."""
    return isinstance(verdict, AblationResult) and bool(verdict.why)


def _line(ablation: Ablation, verdict: Verdict) -> str:
    if not isinstance(verdict, AblationResult):
        return f"{ablation}\n    {verdict.why}"
    twice = (
        f", with redundant guards: “{ablation.twin.off}” was off too"
        if ablation.twin and verdict.why
        else ""
    )
    noticed = f"{twice}: {verdict.why}" if verdict.why else ""
    return f"{ablation}\n    {verdict.by}{noticed} ({verdict.seconds:.1f} s)"


def _summary(done: list[Verdict]) -> str:
    ways = [one.how for one in done if isinstance(one, AblationResult) and one.why]
    seconds = sum(one.seconds for one in done if isinstance(one, AblationResult))
    return (
        f"{len(done)} ablations, {len(ways)} caught: {ways.count('scenario')} by a "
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
