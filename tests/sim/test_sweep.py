"""Kills rqlited, a worker or the node at each effect of a creation, a sleep and a wake. Afterwards,
every acknowledged write must be there exactly once, and the database must serve again."""

from __future__ import annotations

from collections import Counter

import pytest

from protocol.limits import MILLISECOND, SECOND
from sim.scenario import report
from sim.scenario.play import play
from sim.scenario.scenario import Machines, Scenario, Traffic
from sim.search import sweep

LIFE = Scenario(
    title="create, sleep, wake, sleep",
    seed=21,
    lasts=9 * SECOND,
    machines=Machines(hibernation_timeout=1 * SECOND, workers=2),
    workload=(
        Traffic("myapp/users", 1 * SECOND, until=2 * SECOND, every=30 * MILLISECOND, writes=0.7),
        Traffic(
            "myapp/users", 5 * SECOND, until=5500 * MILLISECOND, every=30 * MILLISECOND, writes=0.7
        ),
    ),
)
EFFECTS = sweep.effects(LIFE)


def test_reference_run_covers_every_kind_of_lifecycle_effect() -> None:
    seen = Counter(EFFECTS)
    assert seen["Start"] == 3  # the bootstrap, the first run, and the wake
    assert seen["Terminate"] == 2
    assert seen.keys() >= {
        "Write",
        "Probe",
        "Snapshot",
        "Gate",
        "Forget",
        "Answer",
    }


@pytest.mark.slow
@pytest.mark.parametrize("victim", sweep.VICTIMS)
@pytest.mark.parametrize(
    "number", range(1, len(EFFECTS) + 1), ids=lambda n: f"{n}-{EFFECTS[n - 1]}"
)
def test_kill_at_any_effect_loses_or_duplicates_no_acknowledged_write(
    number: int, victim: str
) -> None:
    outcome = play(sweep.with_kill(LIFE, victim, number))
    assert outcome.held, "\n".join(report.lines(outcome))
    assert any(line.event.endswith("is killed") for line in outcome.story)
