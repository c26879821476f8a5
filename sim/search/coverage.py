"""Reports which rare paths (``sim.world.paths``) the runs took, and which they never took.

These are the *sometimes* assertions of FoundationDB and TigerBeetle: seeds prove nothing about a
guard that they never reach.
"""

from __future__ import annotations

import ast
from collections import Counter
from pathlib import Path
from typing import Final

import protocol
from protocol.charts import CHARTS
from protocol.inputs import Input
from protocol.wire.messages import Message
from sim.scenario.scenario import VERBS
from sim.world.paths import decision, fault, transition

SOURCE: Final = Path(protocol.__file__).parent


def possible() -> frozenset[str]:
    """Return the name of every transition, input, message, fault and decision that a run could
    count. Decisions are found in the engine's source code, so those with a computed name are
    missing."""
    return frozenset(
        {transition(declared) for chart in CHARTS for declared in chart.transitions}
        | {f"input {kind.__name__}" for kind in Input.__args__}
        | {f"message {kind.__name__}" for kind in Message.__args__}
        | {fault(verb, target) for verb, targets in VERBS.items() for target in targets}
        | {path for file in sorted(SOURCE.rglob("*.py")) for path in _decisions(file)}
    )


def _decisions(file: Path) -> set[str]:
    """Return the path names of the decisions that a source file makes, by finding the calls
    ``turn.decide(event, replica, because, invariant)`` with a literal event and invariant."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if not (
            isinstance(node, ast.Call)
            and isinstance(node.func, ast.Attribute)
            and node.func.attr == "decide"
        ):
            continue
        event, invariant = (_literal(node.args[i]) if i < len(node.args) else "" for i in (0, 3))
        if event is not None and invariant is not None:
            names.add(decision(event, invariant))
    return names


def _literal(node: ast.expr) -> str | None:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None


def lines(paths: Counter[str]) -> list[str]:
    """Return the lines of the report. It lists the paths that were taken with their counts, the
    rarest first, and then the paths that were never taken."""
    never = sorted(possible() - paths.keys())
    taken = [
        f"  {count:>10,}  {path}"
        for path, count in sorted(paths.items(), key=lambda item: (item[1], item[0]))
    ]
    return [
        f"{len(paths)} paths were taken, the rarest first:",
        *taken,
        f"{len(never)} were never taken:",
        *(f"  {'–':>10}  {path}" for path in never),
    ]
