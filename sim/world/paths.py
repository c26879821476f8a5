"""The names of the rare paths that a run can take.

Two places use these names: one counts the paths of a run, the other lists all paths that exist
(``sim.search.coverage``). Both take the name from here, so they always agree.

A path is a transition of the lifecycle, a decision with its law, an input, a message, or a fault
that found its target.
"""

from __future__ import annotations

from collections import Counter

from protocol.charts.compiler import Transition
from protocol.inputs import Input, Received


def transition(taken: Transition) -> str:
    return f"transition {taken}"


def decision(event: str, invariant: str) -> str:
    return f"decision “{event}”" + (f" [{invariant}]" if invariant else "")


def fault(verb: str, target: str) -> str:
    return f"fault {verb} {target}"


def taken(paths: Counter[str], given: Input, transitions: list[Transition]) -> None:
    """Count an input that an engine takes, and its message if it carries one."""
    paths.update(map(transition, transitions))
    paths[f"input {type(given).__name__}"] += 1
    if type(given) is Received:
        paths[f"message {type(given.message).__name__}"] += 1
