"""With a guard of the engine switched off, the proof that its entry names fails.

Each proof runs once. The ordinary tests show that it passes with the guard on. A case that fails
here means that the proof no longer reaches the guard, or that the guard is redundant.
"""

from __future__ import annotations

import importlib
import traceback
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from itertools import product
from pathlib import Path

import pytest

from protocol.node import Node
from sim.scenario import loader
from sim.scenario.play import play
from sim.world.trace import NoTrace
from tests.ablations.ablation import Ablation, Search, UnitTest
from tests.ablations.switches import replaced
from tests.ablations.table import ABLATIONS
from tests.explore import command

TESTS = Path(__file__).parents[1]


class Crash(Exception):
    """A proof ended with an exception that is not the verdict of a check."""


def detection(ablation: Ablation) -> str:
    """Return how the proof fails with the guard off, or an empty string. Raises Crash."""
    proof = ablation.proof
    if isinstance(proof, UnitTest):
        # Import first, so that the module keeps no reference to a patched function.
        module = importlib.import_module(f"tests.protocol.{proof.module.replace('/', '.')}")
        with ablation.switch():
            return _failure_of_test(getattr(module, proof.function))
    with ablation.switch():
        return _failure_of_search(proof) if isinstance(proof, Search) else _failure_of(proof)


def _failure_of(scenario: str) -> str:
    outcome = play(loader.load(loader.find(scenario)), NoTrace(), fail_fast=True)
    if outcome.crashed:
        raise Crash(outcome.broken)
    return outcome.detected  # A fault that no longer fires is not a detection.


def _failure_of_search(search: Search) -> str:
    (story,) = command.chosen([search.story], ())
    violations = (searched.found.violation for searched in command.searches(story))
    return next((str(violation) for violation in violations if violation), "")


def _failure_of_test(test: Callable[..., None]) -> str:
    for arguments in _cases(test):
        try:
            test(**arguments)
        except Exception as error:
            raised_in = Path(traceback.extract_tb(error.__traceback__)[-1].filename)
            if not isinstance(error, AssertionError) or not _is_test_code(raised_in):
                raise Crash(repr(error)) from error
            return repr(error)
    return ""


def _is_test_code(file: Path) -> bool:
    """A switch stands in for the engine, so an assertion that fails in it is no detection."""
    return file.is_relative_to(TESTS) and not file.is_relative_to(TESTS / "ablations")


def _cases(test: Callable[..., None]) -> Iterator[dict[str, object]]:
    """The arguments of each case of a test, from its ``parametrize`` marks."""
    tables: list[list[dict[str, object]]] = []
    for mark in getattr(test, "pytestmark", ()):
        if mark.name == "parametrize":
            names, rows = mark.args
            if isinstance(names, str):
                names, rows = (names,), [(row,) for row in rows]
            tables.append([dict(zip(names, row, strict=True)) for row in rows])
    for case in product(*tables):
        yield {name: value for row in case for name, value in row.items()}


@pytest.mark.slow
@pytest.mark.parametrize("ablation", ABLATIONS, ids=str)
def test_disabled_guard_is_detected(ablation: Ablation) -> None:
    assert detection(ablation), f"{ablation.proof} passes although {ablation.off}"


@pytest.mark.parametrize(
    "proof",
    ["first_access", UnitTest("cluster/test_promises", "test_P1_promise_survives_a_node_restart")],
    ids=["scenario", "unit test"],
)
@pytest.mark.parametrize("error", [KeyError, AssertionError])
def test_crash_of_the_engine_is_no_detection(proof: str | UnitTest, error: type[Exception]) -> None:
    source = f"def step(*_arguments): raise {error.__name__}"
    engine: dict[str, object] = {}
    exec(compile(source, "engine.py", "exec"), engine)  # raises outside of tests/
    assert not detection(Ablation("P1", "nothing is different", nullcontext, proof))
    with pytest.raises(Crash, match=error.__name__):
        detection(Ablation("P1", "it crashes", replaced(Node, "step", engine["step"]), proof))
