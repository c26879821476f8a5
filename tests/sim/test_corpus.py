"""The regression corpus, and the first seed of every generator. ``make seeds`` runs more seeds."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.scenario import loader, report
from sim.scenario.play import play
from sim.search import fuzz

KEPT = sorted(loader.CORPUS.glob("*.yaml"))


def test_there_is_a_corpus() -> None:
    assert KEPT


@pytest.mark.parametrize("path", KEPT, ids=lambda path: path.stem)
def test_what_failed_once_holds(path: Path) -> None:
    scenario = loader.load(path)
    outcome = play(scenario)
    assert outcome.held, "\n".join(report.lines(outcome))
    assert scenario.story
    assert loader.find(path.stem) == path


@pytest.mark.parametrize("profile", fuzz.PROFILES)
def test_no_seed_violates_an_invariant(profile: str) -> None:
    verdict = fuzz.run_seed(1, lambda seed: fuzz.scenario(seed, profile))
    replay = f"replay: python -m sim fuzz --profile {profile} --first 1 --seeds 1"
    assert not verdict.why, f"{verdict.why}\n{replay}"
