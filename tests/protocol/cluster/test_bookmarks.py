"""Bookmarks are registers in the record, which converge without a coordinator."""

from __future__ import annotations

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire.records import Position
from tests.protocol.setups import agreed, created, record
from tests.protocol.several import Several


def mark(world: Several, peer: str, name: str, index: int | None) -> str | None:
    position = None if index is None else Position(1, index)
    order = {"incarnation": record(world).incarnation, "name": name, "position": position}
    return world.command(peer, ip.SetBookmark, **order).problem


def test_bookmark_changes_from_both_sides_of_a_partition_are_merged() -> None:
    world = created()
    mark(world, "p1", "old", 3)
    mark(world, "p1", "moved", 9)
    world.run(SECOND)
    world.partition("p3")
    mark(world, "p1", "left", 4)
    mark(world, "p1", "old", None)
    mark(world, "p3", "right", 5)
    mark(world, "p3", "moved", 6)
    world.cut.clear()
    world.run(10 * SECOND)
    for peer in ("p1", "p2", "p3"):
        world.crash(peer)
    for peer in ("p1", "p2", "p3"):
        world.boot(peer)
    world.run(10 * SECOND)
    agreed(world)
    assert record(world).bookmarked == {"left": (1, 4), "moved": (1, 6), "right": (1, 5)}


def test_bookmarks_are_bounded_and_deleted_ones_never_displace_a_live_one() -> None:
    world = created()
    mark(world, "p1", "kept", 2)
    for n in range(3 * limits.BOOKMARKS):
        assert mark(world, "p1", f"brief-{n}", 3) is mark(world, "p1", f"brief-{n}", None) is None
    for n in range(1, limits.BOOKMARKS):
        assert mark(world, "p1", f"b{n}", 4) is None
    assert mark(world, "p1", "too-many", 5) == "bad-request"
    assert mark(world, "p1", "b1", 5) is None
    world.run(SECOND)
    assert len(record(world).bookmarks) == 2 * limits.BOOKMARKS
    assert record(world).bookmarked["kept"] == (1, 2)
