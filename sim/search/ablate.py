"""Switches each safeguard off in turn, and reports what noticed: ``python -m sim ablate``.

If nothing notices that a safeguard is off, a line at the end and the exit code say so. Such a
safeguard is kept twice, or for nothing.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from functools import partial
from typing import Final

from sim.ablations.table import ABLATIONS, Ablation
from sim.search import catch, workers
from sim.search.catch import AblationResult
from sim.search.workers import Verdict

SEEDS: Final = 200
"""How many generated seeds are played for a safeguard that no scenario and no story needs, unless
the command says otherwise."""

Say = Callable[[str], None]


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


class Unknown(ValueError):
    """No safeguard is chosen. The text is fit for a terminal."""


def run(given: argparse.Namespace, say: Say) -> bool:
    """Run the command. Returns whether all chosen safeguards were noticed. Raises Unknown."""
    chosen = tuple(
        ablation for ablation in ABLATIONS if given.only.lower() in str(ablation).lower()
    )
    if not chosen:
        raise Unknown(
            f"no safeguard has {given.only!r} in its name; `python -m sim ablate "
            "--seeds 0` names all"
        )
    if given.json:
        done = ablate(chosen, given.seeds, given.jobs)
        say(json.dumps([_as_json(chosen[one.seed], one) for one in done], ensure_ascii=False))
    else:
        done = ablate(chosen, given.seeds, given.jobs, say)
    return all(_caught(one) for one in done)


def ablate(
    chosen: tuple[Ablation, ...], seeds: int, jobs: int, say: Say = lambda _text: None
) -> list[Verdict]:
    """Switch each of them off in turn, in ``jobs`` processes. Returns the verdicts in the order of
    the table."""
    judge = partial(_judge, chosen=chosen, seeds=seeds)
    done: list[Verdict] = []
    for verdict in workers.judged(judge, range(len(chosen)), jobs):
        done.append(verdict)
        say(_line(chosen[verdict.seed], verdict))
    done.sort(key=lambda verdict: verdict.seed)
    say(f"\n{_summary(done)}")
    for verdict in done:
        if not _caught(verdict):
            say(f"  not caught: {chosen[verdict.seed]}{': ' * bool(verdict.why)}{verdict.why}")
    return done


def _judge(number: int, chosen: tuple[Ablation, ...], seeds: int) -> Verdict:
    return catch.caught(number, chosen[number], seeds)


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
        "law": ablation.invariant,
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
