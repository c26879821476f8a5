"""The runtime in virtual time (``specs/design/simulator.md#the-simulation-of-the-runtime``)."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.gateway.database.leases import Leases
from runtime.node.history import directory
from tests.ablations.runtime import BUGS
from tests.simulation.search import Results, search
from tests.simulation.story import play

pytestmark = pytest.mark.slow

STORIES = Path(__file__).with_name("stories")


@pytest.mark.parametrize("path", sorted(STORIES.iterdir()), ids=lambda path: path.stem)
def test_stored_life_holds(path: Path) -> None:
    play(path)


@pytest.mark.parametrize("name", ["every_step", "killed_replica_loses_old_writes"])
def test_stored_life_holds_with_the_rare_checkpoints_of_a_large_database(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory, "_SMALL_FILE", 0)
    monkeypatch.setattr(directory, "_FEW_WRITES", 1000)
    play(STORIES / f"{name}.jsonl")


@pytest.mark.parametrize("bug", BUGS)
def test_stored_life_fails_if_its_bug_is_put_back(bug: str) -> None:
    with BUGS[bug](), pytest.raises(AssertionError):
        play(STORIES / f"{bug}.jsonl")


def test_deposed_leader_serves_a_stale_read_if_its_lease_never_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Leases, "covers", lambda *_: True)
    with pytest.raises(AssertionError, match="a weak read is stale"):
        play(STORIES / "deposed_leader_serves_no_stale_read.jsonl")


@pytest.mark.parametrize("seed", [1, 2])
def test_generated_lives_hold(seed: int) -> None:
    search(seed, 9, results := Results(), failures=Path("failures"), shrink=False)
    assert results.years >= 25


def test_generated_short_lives_hold() -> None:
    search(3, 9, Results(), failures=Path("failures"), shrink=False, short=True)


def test_life_is_the_same_in_processes_with_other_hash_seeds() -> None:
    path = STORIES / "every_step.jsonl"
    command = [sys.executable, "-m", "tests.simulation", "replay", "--quiet", str(path)]
    verdicts = {
        subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": seed}) for seed in "12"
    }
    assert len(verdicts) == 1
