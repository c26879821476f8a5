"""Every stored scenario passes, or fails just as its ``known_failure`` says."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

from protocol.limits import SECOND
from sim.scenario import loader, report, writer
from sim.scenario.play import play
from sim.scenario.scenario import Expect, KnownFailure, Scenario, Traffic
from sim.world.trace import NoTrace
from tests.sim.command import ROOT

STORED = sorted((*loader.SCENARIOS.glob("*.yaml"), *loader.CORPUS.glob("*.yaml")))
LONG = ("storm", "storm_of_thousands")
LIMITATIONS = " ".join((ROOT / "specs/reference/limitations.md").read_text("utf-8").split())


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=pytest.mark.long if path.stem in LONG else ()) for path in STORED],
    ids=lambda path: path.stem,
)
def test_stored_scenario_has_its_declared_outcome(path: Path) -> None:
    scenario = loader.load(path)
    assert scenario.story
    assert scenario.expect or path.parent == loader.CORPUS
    assert loader.find(path.stem) == path
    if scenario.known_failure is not None:
        assert f"- **{scenario.known_failure.limitation}" in LIMITATIONS
    outcome = play(scenario, None if scenario.digest else NoTrace())
    assert not outcome.surprise, "\n".join(report.lines(outcome))


def test_known_failure_must_neither_vanish_nor_change() -> None:
    failing = Scenario(
        "no database is created",
        lasts=2 * SECOND,
        workload=(Traffic("a/b", SECOND),),
        expect=(Expect("never", "database created"),),
        known_failure=KnownFailure("“database created” was never decided", "Databases exist"),
    )
    assert loader.loads(writer.dumps(failing)) == failing
    assert play(failing).surprise == ""
    assert "its known failure is gone" in play(evolve(failing, expect=())).surprise
    other = evolve(failing, expect=(Expect("seen", "no such decision"),))
    assert "it fails differently" in play(other).surprise
