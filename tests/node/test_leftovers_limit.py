"""The dropped databases of an application may take as much space as its live ones may, and no
more."""

from __future__ import annotations

import pytest

from runtime.node.history.leftovers import FILES, Kept, over_limit

MIB = 1 << 20


@pytest.mark.parametrize(
    ("sizes", "limit", "living", "needed", "deleted"),
    [
        ({"a1": 1, "a2": 1, "a3": 1, "a4": 1, "b1": 1, "b2": 1}, 2, "", "", "a1 a2"),
        ({"a1": 1, "a2": 1, "a3": 9}, 1, "", "a1", "a2"),
        ({"a1": 1, "a2": 1, "a3": 1}, 2, "a2 a3", "", "a2"),
        ({"a1": 0, "a2": 0, "a3": 0}, 0.25, "", "", "a1"),
        ({"a1": 9, "a2": 9}, 0, "", "", ""),
    ],
    ids=["oldest first", "last and needed stay", "old replicas first", "empty counts", "no limit"],
)
@pytest.mark.parametrize("by", ["size", "files"])
def test_dropped_databases_beyond_the_limit_of_their_application_are_deleted_early(
    sizes: dict[str, int], limit: float, living: str, needed: str, deleted: str, by: str
) -> None:
    kept = [
        Kept(
            name[0],
            name,
            at,
            MIB * size if by == "size" else 0,
            MIB * size * FILES if by == "files" else 0,
        )
        for at, (name, size) in enumerate(sizes.items())
    ]
    found = over_limit(kept, lambda _: int(limit * MIB), {*living.split()}, {*needed.split()})
    assert sorted(dropped.incarnation for dropped in found) == deleted.split()
