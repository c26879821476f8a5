"""Names the *paths* that a run can take, for the coverage report (``sim.search.coverage``).

A path is a transition of a state machine, a decision, an input, a message, or a fault that has
found its target. The run that counts paths and the report that lists them both use these names.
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


def taken(paths: Counter[str], event: Input, transitions: list[Transition]) -> None:
    """Count the paths of one step of an engine in ``paths``: its transitions, its input, and the
    message if the input is one."""
    paths.update(map(transition, transitions))
    paths[f"input {type(event).__name__}"] += 1
    if type(event) is Received:
        paths[f"message {type(event.message).__name__}"] += 1
