"""Databases are selected by a pattern, one page at a time."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest

from protocol.state.node import NodeState
from runtime.node.scans import selection
from runtime.node.scans.selection import Selection
from tests.node.scans.fleet import APP, add
from tests.protocol.solo import Solo

NAMES = sorted(f"{kind}-{number}" for kind in "stu" for number in range(25))


@pytest.fixture
def state(monkeypatch: pytest.MonkeyPatch) -> NodeState:
    monkeypatch.setattr(selection, "PAGE", 4)
    state = Solo().node.state
    for app in ("sho", APP, "shops"):
        add(state, NAMES, app)
    return state


@pytest.mark.parametrize("match", ["*", "t-*", "*-2*", "t-?", "[su]-1*", "t-1", "none*"])
@pytest.mark.parametrize("after", ["", "s-9", "t-15", "t-155", "z"])
async def test_pages_and_counts_equal_a_filter_of_all_names(
    state: NodeState, match: str, after: str
) -> None:
    expected = [(APP, name) for name in NAMES if fnmatchcase(name, match) and name > after]
    selected = Selection(state, APP, match, after)
    for first in range(0, len(expected) + 1, 7):
        assert await selected.count() == len(expected) - first
        page = [(record.creation.app, record.creation.name) for record in await selected.take(7)]
        assert page == expected[first : first + 7]


async def test_page_of_a_prefix_examines_only_its_own_names(
    state: NodeState, monkeypatch: pytest.MonkeyPatch
) -> None:
    examined: list[str] = []
    monkeypatch.setattr(selection, "fnmatchcase", lambda name, _: not examined.append(name))
    selected = Selection(state, APP, "t-*", "t-1")
    await selected.take(2)
    assert await selected.count() == 21
    assert examined == ["t-10", "t-11"]


async def test_quarantined_database_is_selected_only_if_no_other_has_its_name(
    state: NodeState,
) -> None:
    _, alone = add(state, ["v-1", "v-2"], phase="quarantined")
    (owner,) = add(state, ["v-1"])
    add(state, ["v-1"], phase="quarantined")
    assert await Selection(state, APP, "v-*").take(9) == [owner, alone]
