"""Every ablation is detected by its scenarios or by the explorer, and the command reports how."""

from __future__ import annotations

import json
from contextlib import nullcontext

import pytest

from sim.__main__ import main
from sim.ablations.table import ABLATIONS, Ablation, Twin
from sim.generators import durability
from sim.scenario import loader
from sim.scenario.play import play
from sim.search import ablate
from sim.search.workers import Verdict

pytestmark = pytest.mark.slow

HARMLESS = Ablation("P1", "nothing is different", nullcontext)


LONG = (
    "everything that clients request starts at once",
    "a candidate that is named again gets no new timeout",
    "a node requests more joins than it can run",
    "a candidate that cannot catch up keeps its place",
)
"""Rules for progress, not for safety, whose scenarios take about a minute each."""


@pytest.mark.parametrize(
    "ablation",
    [pytest.param(one, marks=[pytest.mark.long] * (one.off in LONG)) for one in ABLATIONS],
    ids=str,
)
def test_each_ablation_is_detected_without_seeds(ablation: Ablation) -> None:
    caught = ablate.caught(0, ablation, seeds=0)
    assert caught.why, f"no scenario and no story notices that {ablation}"


def test_scenarios_notice_most_of_them() -> None:
    assert sum(bool(ablation.scenarios) for ablation in ABLATIONS) >= 40
    known = {
        path.stem for folder in (loader.SCENARIOS, loader.CORPUS) for path in folder.glob("*.yaml")
    }
    assert {name for ablation in ABLATIONS for name in ablation.scenarios} <= known


def test_the_command_reports_what_detected_an_ablation(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ablate", "--only", "f45", "--seeds", "0"]) == 0
    output = capsys.readouterr().out
    assert "F45 outcomes of older runs count\n    scenario late_repeats: P41: " in output
    assert "1 ablations, 1 caught: 1 by a scenario" in output


def test_redundant_guards_are_disabled_together(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["ablate", "--only", "older members", "--seeds", "0"]) == 0
    assert (
        "with redundant guards: “a lower epoch is promised as well” was off too"
        in capsys.readouterr().out
    )


def test_an_undetected_ablation_is_reported_and_fails(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ablate, "ABLATIONS", (HARMLESS, ABLATIONS[0]))
    assert main(["ablate", "--seeds", "1", "--jobs", "2"]) == 1
    output = capsys.readouterr().out
    assert "P1 nothing is different\n    NOT CAUGHT" in output
    assert output.endswith("  not caught: P1 nothing is different\n")
    assert main(["ablate", "--seeds", "0", "--json"]) == 1
    objects = json.loads(capsys.readouterr().out)
    assert [one["caught"] for one in objects] == [False, True]
    assert objects[1]["how"] == "scenario"
    assert objects[1]["seconds"] >= 0


def test_the_explorer_and_seeds_notice_what_no_scenario_is_named_for() -> None:
    off = next(ablation for ablation in ABLATIONS if ablation.off == "the context is forgotten")
    explored = ablate.caught(0, Ablation(off.invariant, off.off, off.switch), seeds=0)
    assert (explored.how, explored.name) == ("story", "stale_node")
    assert explored.count > 10
    early = next(
        ablation
        for ablation in ABLATIONS
        if ablation.off == "the members start before the creation is durable"
    )
    seeded = ablate.caught(0, Ablation("P12", early.off, early.switch), seeds=40)
    assert (seeded.how, seeded.name) == ("seeds", str(seeded.count))


def test_a_scenario_that_fails_anyhow_and_a_switch_that_fails_prove_nothing() -> None:
    missing = Ablation("P1", "it does not exist", nullcontext, ("no_such_story",))
    with pytest.raises(loader.ScenarioError):
        ablate.caught(0, missing, seeds=0)
    twin = Twin("the other", ABLATIONS[0].switch)
    with pytest.raises(ablate.InvalidAblation, match="does not hold with “the other” alone"):
        ablate.caught(
            0, Ablation("P1", "one of two", nullcontext, ABLATIONS[0].scenarios, twin), seeds=0
        )
    (lost,) = ablate.ablate((missing,), seeds=0, jobs=1)
    assert type(lost) is Verdict
    assert "no such scenario" in lost.why


def test_a_filter_that_matches_nothing_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ablate", "--only", "no such invariant"]) == 2
    assert "no ablation has 'no such invariant' in its name" in capsys.readouterr().err


@pytest.mark.parametrize("off", ["a snapshot that failed is", "a replica that differs is sealed"])
def test_F100_F103_generated_scenarios_find_how_writes_were_lost(off: str) -> None:
    (ablation,) = (one for one in ABLATIONS if one.off.startswith(off))
    with ablation.switch():
        seed = next(seed for seed in range(500) if not play(durability.scenario(seed)).held)
    assert play(durability.scenario(seed)).held
