"""What an operator is told stays true: of copies that may differ, and of a drop that failed."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import limits, views
from protocol.wire import messages as ms
from tests.protocol.lives import port_of
from tests.protocol.rules import stories
from tests.protocol.rules.moments import Moment, ago, database, each, node, said


@pytest.mark.parametrize(
    ("before", "thorough", "index", "warns"),
    [
        ("", True, -1, True),
        ("", False, -1, False),
        ("suspected", False, -1, True),
        ("suspected", True, 7, False),
    ],
)
def test_F268_copies_may_differ_until_they_are_found_alike(
    before: str, thorough: bool, index: int, warns: bool
) -> None:
    stops = Moment(stories.falls_asleep, "p2", "falling asleep")
    trial = stops.when(database(conflict=before, thorough=thorough), said(index=index))
    assert ("may differ" in str(views.troubles(trial.state))) == warns
    assert not trial.hosted.thorough


def test_F264_a_drop_begins_only_while_its_operator_waits() -> None:
    confirms = Moment(stories.dropped, "p4", "DropAsk", ms.DropCheck)
    confirms.unless(node(dropping={}), node(dropping=each(deadline=ago(1 - limits.DROP_FRESH))))
    begins = Moment(stories.dropped, "p1", "PromiseAsk", ms.DropAsk)
    begins.unless(said(until=ago(0)), said(until=ago(-1 - limits.DROP_FRESH)))
    assert begins.when(said(until=ago(-5))).due("promise") == 5


def test_F263_the_trash_knows_whether_a_copy_took_part_in_the_drop() -> None:
    buries = Moment(stories.dropped, "p2", "Trash")
    assert buries.when().first(fx.Trash).withdrawn
    assert not buries.when(database(withdrawn=0)).first(fx.Trash).withdrawn


def test_F270_an_only_member_that_has_to_move_wakes_for_another_node() -> None:
    world = stories.Taped(stories.TIMEOUT, replicas=1).after(7)
    world.taken.add(("p1", port_of(world, "p1")))
    request = world.ask("p4")
    assert isinstance(world.after(2).answers.get(request), fx.Route)
