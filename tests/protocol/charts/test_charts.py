"""The compiled tables behave like python-statemachine's own interpreter."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from statemachine import State, StateMachine
from statemachine.exceptions import TransitionNotAllowed

from protocol.charts import CHARTS
from protocol.charts.compiler import Chart, ChartError
from protocol.charts.lifecycle import LIFECYCLE
from protocol.replica.transitions import Subject


def recorder(chart: Chart, true: tuple[str, ...]) -> Any:
    """Return a subject for which the guards in ``true`` hold, and which records its actions."""
    subject = SimpleNamespace(state=None, actions=[])
    for transition in chart.transitions:
        for name in transition.guards:
            setattr(subject, name, name in true)
        for name in transition.actions:
            setattr(subject, name, recording(subject.actions, name))
    return subject


def recording(actions: list[str], name: str) -> Callable[[], None]:
    return lambda: actions.append(name)


def interpreted(chart: Chart, state: str, event: str, subject: Any) -> str | None:
    machine = chart.declaration(model=subject, start_value=state)
    try:
        machine.send(event)
    except TransitionNotAllowed:
        return None
    (target,) = (substate.id for substate in machine.configuration if not substate.states)
    return target


@pytest.mark.parametrize("chart", CHARTS, ids=lambda chart: chart.declaration.__name__)
def test_library_and_table_agree_on_every_state_event_and_guard(chart: Chart) -> None:
    # The engine's tables were compiled at import, which is before `make mutants` enables a mutant.
    chart = Chart(chart.declaration)
    for state, event in itertools.product(
        chart.states, {transition.event for transition in chart.transitions}
    ):
        guards = {
            name
            for transition in chart.transitions
            if transition.event == event
            for name in transition.guards
        }
        for count in range(len(guards) + 1):
            for true in itertools.combinations(guards, count):
                table, library = recorder(chart, true), recorder(chart, true)
                taken = chart.fire(state, event, table)
                assert (taken and taken.target) == interpreted(chart, state, event, library)
                assert table.actions == library.actions, (state, event, true)


def test_guards_are_properties_of_the_subject_and_actions_are_its_methods() -> None:
    for transition in LIFECYCLE.transitions:
        assert all(isinstance(getattr(Subject, name), property) for name in transition.guards)
        assert all(callable(getattr(Subject, name)) for name in transition.actions)


@pytest.mark.parametrize(
    ("state", "transition"),
    [
        ({"enter": "hook"}, {}),
        ({}, {"before": "hook"}),
        ({}, {"cond": lambda: True}),
        ({}, {"cond": "a or b"}),
        ({}, {"unless": "a"}),
        ({}, {"on": "send"}),
    ],
)
def test_compiler_rejects_what_it_does_not_model(state: Any, transition: Any) -> None:
    class Unsupported(StateMachine):
        first = State(initial=True)
        last = State(final=True, **state)
        go = first.to(last, **transition)

    with pytest.raises(ChartError):
        Chart(Unsupported)


@pytest.mark.parametrize("kind", ["internal", "without an event", "to a compound state"])
def test_compiler_rejects_a_transition_that_is_no_move_to_one_state(kind: str) -> None:
    class Unsupported(StateMachine):
        first = State(initial=True)

        class outer(State.Compound):  # noqa: N801
            inner = State(initial=True)

        go = first.to(outer if kind == "to a compound state" else outer.inner)
        back = outer.inner.to(first)
        if kind == "internal":
            stay = first.to.itself(internal=True, on="hook")
        elif kind == "without an event":
            first.to(outer.inner, cond="guard")

    with pytest.raises(ChartError, match="one atomic target"):
        Chart(Unsupported)
