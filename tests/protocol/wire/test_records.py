"""Two copies of a replicated value merge alike in either order, and an invalid one cannot exist."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol.wire.records import ApiKey, AppLimit, Record, Seal, Version, join, join_limits
from tests.protocol.samples import EPOCH, record

NEXT_GENERATION = record(version=Version(2, EPOCH, 0, "s1"))


def merged(left: Record, right: Record) -> Record:
    assert join(left, right) == join(right, left)
    return join(left, right)


def test_H5_fence_outlasts_later_records_of_its_generation_but_not_the_generation() -> None:
    """A fence that carried over would stop the successor, with no coordinator to replace it."""
    assert merged(record(fenced=True), record(epoch=EPOCH + 1)).fenced
    assert not merged(record(fenced=True), NEXT_GENERATION).fenced


def test_P24_neither_token_number_ever_falls() -> None:
    """Revoked tokens would become valid again."""
    older = record(token_generation=3, token_reserved=3)
    newer = record(epoch=EPOCH + 1, token_generation=2, token_reserved=5)
    newest = record(epoch=EPOCH + 2, token_generation=4, token_reserved=4)

    assert merged(older, newer) == evolve(newer, token_generation=3)
    assert merged(newer, newest) == evolve(newest, token_reserved=5)


@pytest.mark.parametrize("other", [None, Seal(EPOCH, applied=8)])
def test_P62_nodes_choose_alike_between_two_seals_of_one_version(other: Seal | None) -> None:
    """A rolled-back store can write a version twice, and the directories must still converge."""
    assert merged(record(seal=Seal(EPOCH, applied=9)), record(seal=other)).seal == other


@pytest.mark.parametrize("fenced", [False, True])
def test_merge_with_nothing_new_returns_the_known_record_itself(fenced: bool) -> None:
    """A sync merges thousands of records that have not changed, and must not copy each."""
    known = record(fenced=fenced, token_generation=2, token_reserved=2)

    assert join(known, evolve(known)) is known


def test_later_change_of_a_limit_wins() -> None:
    earlier = AppLimit("myapp", "size", change=1, store="s2", value=9)
    later = AppLimit("myapp", "size", change=2, store="s1", value=5)

    assert join_limits(earlier, later) == join_limits(later, earlier) == later


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"scope": "operator"}, "has no application"),
        ({"scope": "operator", "app": "", "databases": "a*"}, "no pattern"),
        ({"databases": "a/b"}, "pattern"),
        ({"row_limit": -1}, "row limit"),
        ({"scope": "admin", "row_limit": 1}, "row limit"),
    ],
)
def test_key_with_a_restriction_that_would_not_hold_is_invalid(fields: Any, error: str) -> None:
    """Its owner would believe that the key can do less than it can."""
    key = ApiKey("0123abcd", bytes(32), "myapp", "write", 0, "name", "s1")

    with pytest.raises(ValueError, match=error):
        evolve(key, **fields)


def test_key_of_the_scope_write_may_have_a_row_limit() -> None:
    key = ApiKey("0123abcd", bytes(32), "myapp", "write", 0, "name", "s1")

    assert evolve(key, row_limit=1).row_limit == 1
