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
    ],
)
def test_compiler_rejects_what_it_does_not_model(state: Any, transition: Any) -> None:
    class Unsupported(StateMachine):
        first = State(initial=True)
        last = State(final=True, **state)
        go = first.to(last, **transition)

    with pytest.raises(ChartError):
        Chart(Unsupported)
