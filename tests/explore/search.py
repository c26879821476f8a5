"""Breadth-first search of all states within the bounds, so that a counterexample is a shortest one.

Visited states are compared in full, not by a digest, so no collision can hide a state.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from attrs import frozen

from sim.violation import Violation
from tests.explore.world import Action, State, World


@frozen
class Found:
    """The result of a search. ``exhausted``: nothing within the bounds is left. Otherwise ``depth``
    is the last level that was searched completely. ``path``: the actions that lead to
    ``violation``."""

    states: int
    transitions: int
    steps: int
    depth: int
    exhausted: bool
    seconds: float
    violation: Violation | None = None
    path: tuple[Action, ...] = ()


def search(
    world: World, start: State, depth: int, states: int, echo: Callable[[str], None]
) -> Found:
    """Search from ``start`` until a violation, ``depth`` actions, or ``states`` states."""
    begun = shown = time.monotonic()
    parents: dict[State, tuple[State, Action] | None] = {start: None}
    level, transitions, reached = [start], 0, 0

    def found(
        exhausted: bool, violation: Violation | None = None, path: tuple[Action, ...] = ()
    ) -> Found:
        took = time.monotonic() - begun
        return Found(
            len(parents), transitions, world.cache.steps, reached, exhausted, took, violation, path
        )

    while level and reached < depth:
        following: list[State] = []
        for state in level:
            for action in world.actions(state):
                try:
                    after = world.after(state, action)
                except Violation as violation:
                    reached += 1
                    return found(False, violation, (*_way(parents, state), action))
                transitions += 1
                if after not in parents:
                    parents[after] = (state, action)
                    following.append(after)
            if len(parents) > states:
                return found(False)
            if time.monotonic() - shown > 2:
                shown = time.monotonic()
                rate = transitions / (shown - begun)
                echo(f"… depth {reached + 1}, {len(parents):,} states, {rate:,.0f} transitions/s")
        level = following
        reached += bool(following)
    return found(not level)


def _way(parents: dict[State, tuple[State, Action] | None], state: State) -> tuple[Action, ...]:
    path: list[Action] = []
    step = parents[state]
    while step is not None:
        state, action = step
        path.append(action)
        step = parents[state]
    return tuple(reversed(path))
