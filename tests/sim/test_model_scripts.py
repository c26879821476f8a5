"""Conformance, the model's half: each script plays on the model of rqlited as it is written.
``tests/rqlited/test_conformance.py`` plays the very same scripts on real processes."""

import pytest

from tests.scripts.script import GROUP_SCRIPTS, SCRIPTS, Script
from tests.sim.model_script import GroupStage, Stage


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_the_model_does_what_the_script_says(script: Script, seed: int) -> None:
    assert Stage(seed).play(script) == script.outcomes


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("script", GROUP_SCRIPTS, ids=lambda script: script.name)
def test_F361_the_model_of_a_group_does_what_the_script_says(script: Script, seed: int) -> None:
    assert GroupStage(seed).play(script) == script.outcomes
