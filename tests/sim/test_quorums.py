"""The quorum checks detect an engine that miscounts, although that engine sees nothing wrong."""

from __future__ import annotations

from typing import Any

import pytest

from protocol.cluster import epochs
from protocol.create import coordinator
from protocol.membership import change
from sim.scenario import loader
from sim.scenario.play import play
from sim.search import fuzz


def noticed(name: str) -> str:
    """Play a stored scenario, or ``"profile seed"``, and return its violation."""
    generator, _, seed = name.partition(" ")
    scenario = fuzz.scenario(int(seed), generator) if seed else loader.load(loader.find(name))
    return play(scenario).broken


def one(_of: int) -> int:
    return 1


def always(*_: object) -> bool:
    return True


@pytest.mark.parametrize(
    ("module", "counts", "wrongly", "story", "invariant"),
    [
        (epochs, "enough", always, "create", "P2"),
        (coordinator, "majority", one, "create", "P11"),
        (change, "enough", always, "new_list_cut_off", "P6"),
    ],
    ids=["epochs", "creations", "members"],
)
def test_majority_of_one_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
    module: Any,
    counts: str,
    wrongly: Any,
    story: str,
    invariant: str,
) -> None:
    assert not noticed(story)
    monkeypatch.setattr(module, counts, wrongly)
    assert noticed(story).startswith(f"{invariant}: "), noticed(story)
