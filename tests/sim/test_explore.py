"""The explorer finds planted bugs and no others, and merges only indistinguishable states."""

from __future__ import annotations

import pytest

from protocol.inputs import Boot, Received
from protocol.node import Config, Node
from protocol.wire.messages import Heartbeat
from tests.explore import command
from tests.explore.__main__ import main
from tests.explore.search import search
from tests.explore.steps import canonical
from tests.explore.stories import STORIES, Story, acceptor_wiped, idle
from tests.explore.world import Bounds

pytestmark = pytest.mark.slow

BY_INVARIANT = [(invariant, story) for story in STORIES for invariant in story.invariants]


@pytest.mark.parametrize("states", [300, pytest.param(3_000, marks=pytest.mark.long)])
@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.name)
def test_no_invariant_is_violated_within_small_bounds(story: Story, states: int) -> None:
    broken, lines = command.explore(story, states=states)
    assert not broken, "\n".join(lines)


@pytest.mark.long
@pytest.mark.parametrize(
    ("invariant", "story"), BY_INVARIANT, ids=[invariant for invariant, _ in BY_INVARIANT]
)
def test_disabled_guards_give_a_shortest_counterexample(invariant: str, story: Story) -> None:
    broken, lines = command.explore(story, (invariant,))
    assert broken, "\n".join(lines)
    # The invariant that says why, and the failure that comes of it.
    found = {"P11": "no-empty-twin", "P61": "no-empty-twin"}.get(invariant, invariant)
    assert lines[-1].startswith(f"     broken: {found}: "), lines[-1]
    assert any(line.startswith("  1. ") for line in lines)


def test_search_exhausts_all_states_of_a_three_member_sleep() -> None:
    """The search covers every order and every loss of the messages."""
    builder = idle()
    found = search(
        builder.world,
        builder.world.bounded(builder.state, Bounds()),
        1000,
        100_000,
        lambda _text: None,
    )
    assert found.exhausted
    assert found.violation is None
    assert found.states > 200
    nodes = [
        builder.world.cache.engine(0, number)
        for number, snapshot in enumerate(builder.world.cache.all)
        if snapshot.blob
    ]
    assert {view.state for engine in nodes for view in engine.view()} >= {"idle", "hibernating"}


@pytest.mark.long
def test_member_that_forgot_its_acceptance_allows_no_second_successor() -> None:
    builder = acceptor_wiped()
    start = builder.world.bounded(builder.state, Bounds())
    found = search(builder.world, start, 1000, 10_000, lambda _text: None)
    assert (found.exhausted, found.violation) == (True, None)


def test_search_is_deterministic() -> None:
    first, second = (command.explore(STORIES[0], ("P31",))[1] for _ in range(2))
    assert [line for line in first if "/s" not in line] == [
        line for line in second if "/s" not in line
    ]


def _booted(now: int, order: tuple[str, ...]) -> Node:
    node = Node(Config("p1", known=("p1", "p2", "p3"), cluster="c"))
    node.step(Boot(now, b"." * 32))
    for peer in order:
        node.step(
            Received(
                now + 7, peer, Heartbeat("c", f"s{peer}", 0, ("p1", peer), (peer,), 9, b"", False)
            )
        )
    return node


def test_indistinguishable_states_are_merged() -> None:
    one, later = _booted(0, ("p2", "p3")), _booted(1000, ("p2", "p3"))
    assert canonical(one.state, 7) == canonical(later.state, 1007)


def test_distinguishable_states_are_not_merged() -> None:
    one, alone = _booted(0, ("p2", "p3")), _booted(0, ("p2",))
    assert canonical(one.state, 7) != canonical(alone.state, 7)
    assert canonical(one.state, 7) != canonical(one.state, 8)


@pytest.mark.long
def test_explore_command_reports_its_result_by_exit_code(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["stale_node", "--depth", "4"]) == 0
    assert "no invariant is violated" in capsys.readouterr().out
    assert main(["stale_node", "--without", "P20"]) == 1
    assert "is back" in capsys.readouterr().out
    assert main(["no_story"]) == 2
    assert main(["--without", "no invariant"]) == 2
    assert "can be switched off" in capsys.readouterr().err
