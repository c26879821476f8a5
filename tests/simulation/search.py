"""The Hypothesis state machine that chooses the steps of a life, and shrinks one that fails."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import hypothesis
from attrs import Factory, define
from hypothesis import HealthCheck, Phase
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.simulation.bucket import Fault
from tests.simulation.deploy import Absence, Sequel
from tests.simulation.life import Options, Victim, Write
from tests.simulation.story import Step, Story

STEPS = 8
"""The most rules that are chosen for a whole life, between its beginning and its audit."""
SHORT_STEPS = 4
"""The same for a short life. That has no long operation and no audit, and ends as soon as the
cluster has recovered. It takes a third of the time, and so tries more interleavings of faults."""

_ONE_OF_THREE = st.integers(0, 2)
_MOSTLY = st.sampled_from([True, True, False])
_RECENT = st.integers(0, 4)
_ON_TENANT = {"tenant": _ONE_OF_THREE, "node": _ONE_OF_THREE}
_WRITES = _ON_TENANT | {
    "writes": st.lists(st.sampled_from(get_args(Write)), min_size=1, max_size=3),
    "keyed": st.booleans(),
}
_OPERATIONS: dict[str, dict[str, st.SearchStrategy[Any]]] = {
    "write": _WRITES,
    "hibernate": _ON_TENANT,
    "follow": _ON_TENANT,
    "vacuum": _ON_TENANT,
    "read_past": _ON_TENANT | {"state": _RECENT},
    "check_backup": {"state": _RECENT},
    "wait": {"days": st.sampled_from([0.05, 1, 3, 6, 8, 25, 400, 1500])},
    "create": {"node": _ONE_OF_THREE},
    "fork": _ON_TENANT | {"state": _RECENT},
    "restore": _ON_TENANT | {"state": _RECENT},
    "revert": _ON_TENANT | {"write": _RECENT},
    "drop": _ON_TENANT | {"erase": st.booleans()},
    "undrop": {"node": _ONE_OF_THREE},
    "migrate": {"node": _ONE_OF_THREE},
    "deploy": {
        "node": _ONE_OF_THREE,
        "absence": st.sampled_from(get_args(Absence)),
        "then": st.sampled_from(get_args(Sequel)),
    },
}
_PAST = ("read_past", "fork", "restore", "revert", "check_backup", "follow")
_LONG_OPERATIONS: dict[str, dict[str, st.SearchStrategy[Any]]] = {
    "followed_writes": _ON_TENANT,
    "age": {"restarts": st.booleans()},
    "replace": {"node": _ONE_OF_THREE},
    "roll_back_disks": _ON_TENANT,
}
_FAULTS: dict[str, dict[str, st.SearchStrategy[Any]]] = {
    "fail_apply": {"node": _ONE_OF_THREE, "passes": st.integers(0, 1)},
    "lose_response": {"passes": st.integers(0, 2)},
    "crash": {
        "victim": st.sampled_from(get_args(Victim)),
        "node": _ONE_OF_THREE,
        "after_ms": st.integers(0, 40),
        "stays_down": st.booleans(),
    },
    "lag": {"node": _ONE_OF_THREE},
    "wrong_clock": {"node": _ONE_OF_THREE, "days": st.sampled_from([30, -30, 0.01])},
    "bucket": {"fault": st.sampled_from(get_args(Fault)[1:])},
    "heal": {},
}


def _one_of(steps: dict[str, dict[str, Any]]) -> st.SearchStrategy[tuple[str, dict[str, Any]]]:
    return st.one_of(
        st.tuples(st.just(name), st.fixed_dictionaries(arguments))
        for name, arguments in steps.items()
    )


_LAST = _one_of(_LONG_OPERATIONS) | _one_of({"age": _LONG_OPERATIONS["age"]})
"""A long operation takes as much CPU time as ten other steps, so a whole life ends with exactly one."""


@define
class Results:
    """What a search has covered."""

    digests: set[str] = Factory(set[str])
    """Identifies the lives that have held. Hypothesis repeats some, and those count once."""
    years: float = 0.0
    counts: Counter[str] = Factory(Counter[str])
    failure: Story | None = None
    """The last life that has failed. After shrinking, that is the smallest one."""
    on_life: Callable[[], object] = int
    """Is called after each life, until one fails."""

    @property
    def lives(self) -> int:
        return len(self.digests)

    def add(self, other: Results) -> None:
        self.digests |= other.digests
        self.years += other.years
        self.counts += other.counts

    def without_failure(self) -> Results:
        return Results(self.digests, self.years, self.counts)

    def __str__(self) -> str:
        counts = ", ".join(f"{name}: {count}" for name, count in sorted(self.counts.items()))
        return f"{self.lives} lives, {self.years:.0f} years; {counts}"


class TenantLife(RuleBasedStateMachine):
    """Each rule plays a few steps of :class:`tests.simulation.life.Life`."""

    def __init__(self, results: Results, *, short: bool) -> None:
        super().__init__()
        self._short = short
        self._results = results
        self._story: Story | None = None
        self._last: Step | None = None

    @initialize(
        options=st.builds(
            Options,
            st.integers(0, 2**32),
            _MOSTLY,
            _MOSTLY,
            *2 * [st.booleans()],
            st.sampled_from([0.0, 0.0, 0.5]),
        ),
        last=_LAST,
    )
    def begin(self, options: Options, last: Step) -> None:
        self._last = last
        self._story = Story(options)
        self._story.play("begin")

    @rule(step=_one_of(_OPERATIONS))
    def operate(self, step: tuple[str, dict[str, Any]]) -> None:
        self._story.play(step[0], **step[1])

    @rule(fault=_one_of(_FAULTS), step=_one_of(_OPERATIONS))
    def operate_with_fault(self, fault: Any, step: Any) -> None:
        self.operate(fault)
        self.operate(step)

    @rule(
        faults=st.lists(_one_of(_FAULTS), min_size=1, max_size=3),
        arguments=st.fixed_dictionaries(_WRITES),
        step=_one_of({name: _OPERATIONS[name] for name in _PAST}),
    )
    def write_with_faults(self, faults: Any, arguments: Any, step: Any) -> None:
        """The last step looks at what the write has left in the history."""
        for fault in faults:
            self.operate(fault)
        self.operate(("write", arguments))
        self.operate(step)

    def teardown(self) -> None:
        if (story := self._story) is None:
            return
        try:
            if not story.failed and self._short:
                story.play("recover")
            elif not story.failed:
                self.operate(self._last)
                story.play("audit")
        finally:
            story.close()
            self._results.years += story.years
            self._results.counts += story.counts
            if story.failed:
                self._results.failure = story
            elif self._results.failure is None:
                self._results.digests.add(story.digest)
                self._results.on_life()


def search(
    seed: int,
    lives: int,
    results: Results,
    *,
    failures: Path,
    shrink: bool = True,
    short: bool = False,
) -> None:
    """Play this many lives, and add them to ``results``. If one fails, it is shrunk and stored in
    the directory ``failures``, and its error is raised with a note that says how to replay it."""
    settings = hypothesis.settings(
        max_examples=lives,
        stateful_step_count=SHORT_STEPS if short else STEPS,
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
        database=None,
        derandomize=False,
        deadline=None,
        print_blob=False,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    try:
        machine = hypothesis.seed(seed)(lambda: TenantLife(results, short=short))
        run_state_machine_as_test(machine, settings=settings)
    except Exception as error:
        if results.failure is not None:
            results.failure.save(path := failures / f"life-{seed}.jsonl")
            error.add_note(f"replay: python -m tests.simulation replay {path}")
        raise
