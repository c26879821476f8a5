"""Runs the explorer and reports its coverage: ``python -m tests.explore``.

A bounded search is not a proof, so each line gives the number of states, the depth, and whether the
bounds were exhausted. For a violation it prints the shortest counterexample.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import Final

from attrs import fields, frozen

from tests.ablations import table as ablations
from tests.explore.counterexample import narration
from tests.explore.search import Found, search
from tests.explore.stories import STORIES, Story
from tests.explore.world import Bounds, State, World

Echo = Callable[[str], None]
STATES: Final = 40_000
"""The default limit on the states of one search."""
DEPTH: Final = 1_000
"""The default limit on the actions of one path. In practice ``STATES`` is reached first."""


class UnknownName(ValueError):
    """No story or invariant has this name. The message is meant for the user."""


@frozen
class Searched:
    """One search, from ``start`` within ``bounds``, and what it found."""

    bounds: Bounds
    world: World
    start: State
    found: Found


def chosen(names: Sequence[str], invariants: Sequence[str]) -> tuple[Story, ...]:
    """The named stories; by default those that cover ``invariants``, or else all. Raises
    UnknownName."""
    known = {story.name: story for story in STORIES}
    for name in names:
        if name not in known:
            raise UnknownName(f"no story {name!r}: there are {', '.join(known)}")
    for invariant in invariants:
        if not ablations.of(invariant):
            there = dict.fromkeys(ablation.invariant for ablation in ablations.ABLATIONS)
            raise UnknownName(
                f"no guard of {invariant!r} can be switched off: there are those of "
                f"{', '.join(there)}"
            )
    if names:
        return tuple(known[name] for name in names)
    return tuple(story for story in STORIES if set(invariants) & set(story.invariants)) or STORIES


def explore(
    story: Story,
    invariants: Sequence[str] = (),
    depth: int = DEPTH,
    states: int = STATES,
    echo: Echo = lambda _text: None,
) -> tuple[bool, list[str]]:
    """Search one story with the guards of ``invariants`` disabled.

    Returns:
        Whether an invariant was violated, and the lines of the report.
    """
    lines = [f"{story.name}: {story.title}"]
    disabled = [ablation for invariant in invariants for ablation in ablations.of(invariant)]
    lines += [f"  without {ablation}" for ablation in disabled]
    with ablations.without(*disabled):
        for searched in searches(story, depth, states, echo):
            lines.append(f"  {_bounds(searched.bounds)}: {_covered(searched.found, depth)}")
            if searched.found.violation is not None:
                lines += narration(searched.world, searched.start, searched.found)
                return True, lines
    return False, lines


def searches(
    story: Story, depth: int = DEPTH, states: int = STATES, echo: Echo = lambda _text: None
) -> Iterator[Searched]:
    """Search one story once for each of its bounds."""
    for bounds in story.bounds:
        builder = story.begin()
        start = builder.world.bounded(builder.state, bounds)
        yield Searched(
            bounds, builder.world, start, search(builder.world, start, depth, states, echo)
        )


def _bounds(bounds: Bounds) -> str:
    words = {
        "timers": "deadlines early",
        "crashes": "crashes",
        "again": "messages twice",
        "failures": "failures",
        "direct": "direct writes",
    }
    parts = [
        f"{getattr(bounds, field.name)} {words[field.name]}"
        for field in fields(Bounds)
        if field.name in words
    ]
    parts = [part for part in parts if not part.startswith("0 ")]
    if bounds.queries:
        parts.append("queries at " + ", ".join(f"p{node + 1}" for node in bounds.queries))
    if bounds.down:
        parts.append(", ".join(f"p{node + 1}" for node in bounds.down) + " down")
    return "all orders and losses" + "".join(f", {part}" for part in parts)


def _covered(found: Found, depth: int) -> str:
    rate = found.transitions / max(found.seconds, 0.001)
    seen = (
        f"{found.states:,} states, {found.transitions:,} transitions, {rate:,.0f}/s, "
        f"{found.steps:,} engine steps"
    )
    if found.violation is not None:
        return f"{seen}; an invariant is violated after {len(found.path)} actions"
    if found.exhausted:
        return f"{seen}; exhausted: there is nothing more ({found.depth} actions at most)"
    if found.depth >= depth:
        return f"{seen}; all paths of {found.depth} actions"
    return f"{seen}; all paths of {found.depth} actions, then the bound of states was reached"


def run(
    names: Sequence[str], invariants: Sequence[str], depth: int, states: int, jobs: int, echo: Echo
) -> bool:
    """Search the chosen stories. Returns whether an invariant was violated. Raises UnknownName."""
    stories = chosen(names, invariants)
    broken = False
    if jobs > 1 and len(stories) > 1:
        with ProcessPoolExecutor(jobs, get_context("fork")) as pool:
            futures = [
                pool.submit(_by_name, story.name, tuple(invariants), depth, states)
                for story in stories
            ]
            for future in futures:
                broken |= _report(future.result(), echo)
    else:
        for story in stories:
            broken |= _report(explore(story, invariants, depth, states, echo), echo)
            if broken:
                break
    if not broken:
        echo("no invariant is violated within these bounds")
    return broken


def _by_name(
    name: str, invariants: tuple[str, ...], depth: int, states: int
) -> tuple[bool, list[str]]:
    return explore(
        next(story for story in STORIES if story.name == name), invariants, depth, states
    )


def _report(outcome: tuple[bool, list[str]], echo: Echo) -> bool:
    broken, lines = outcome
    echo("\n".join(lines))
    return broken
