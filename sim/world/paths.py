"""Names the rare paths of a run, for both counting them and listing them (``sim.search.coverage``).

A path is a chart transition, a decision, an input, a message, or a fault that found its target.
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
