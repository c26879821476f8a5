"""Checks that the model of rqlited gives the outcomes that each conformance script lists.

``tests/node/rqlited/test_conformance.py`` plays the same scripts on real processes.
"""

import pytest

from tests.scripts.script import GROUP_SCRIPTS, SCRIPTS, Script
from tests.sim.model_script import GroupStage, Stage


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_rqlited_model_gives_the_outcomes_of_each_script(script: Script, seed: int) -> None:
    assert Stage(seed).play(script) == script.outcomes


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("script", GROUP_SCRIPTS, ids=lambda script: script.name)
def test_raft_group_model_gives_the_outcomes_of_each_script(script: Script, seed: int) -> None:
    assert GroupStage(seed).play(script) == script.outcomes
