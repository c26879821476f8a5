"""Database names, incarnation ids and Raft node ids (R3, R50, P14)."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.ids import DatabaseName, Dot, InvalidName, derived, dot_of, incarnation_id, node_id
from protocol.limits import NAME_LENGTH

PART = st.from_regex(r"[a-z0-9]([a-z0-9_-]{0,8}[a-z0-9])?", fullmatch=True)
NAMES = st.builds(DatabaseName, PART, PART)


def test_R3_internal_name_joins_application_and_database_as_in_the_guide() -> None:
    assert DatabaseName("myapp", "users").internal == "myapp_users"


def test_R3_underscores_in_names_do_not_cause_a_collision() -> None:
    assert DatabaseName("a_b", "c").internal != DatabaseName("a", "b_c").internal


@pytest.mark.slow
@given(NAMES, NAMES)
def test_R3_distinct_names_have_distinct_internal_names(
    one: DatabaseName, other: DatabaseName
) -> None:
    assert (one.internal == other.internal) == (one == other)


@pytest.mark.slow
@given(NAMES)
def test_R3_internal_name_can_be_read_back(name: DatabaseName) -> None:
    assert DatabaseName.of_internal(name.internal) == name


@given(st.text(max_size=12))
def test_every_accepted_name_is_a_safe_path_component(text: str) -> None:
    try:
        internal = DatabaseName("app", text).internal
    except InvalidName:
        return
    assert set(internal) <= set("abcdefghijklmnopqrstuvwxyz0123456789_-")
    assert len(internal) < 255


@pytest.mark.parametrize(
    "bad", ["", "_", "a_", "_a", "-a", "A", "ä", "a b", "a/b", "..", "a\n", "x" * 64, None, 7]
)
def test_invalid_name_is_rejected(bad: object) -> None:
    with pytest.raises(InvalidName):
        DatabaseName("app", bad)  # type: ignore[arg-type]
    with pytest.raises(InvalidName):
        DatabaseName(bad, "name")  # type: ignore[arg-type]


@pytest.mark.parametrize("bad", ["", "users", "a__b", "_a_b", "a_b/..", "A_b"])
def test_invalid_internal_name_is_rejected(bad: str) -> None:
    with pytest.raises(InvalidName):
        DatabaseName.of_internal(bad)


def test_P14_incarnation_carries_its_dot_and_its_nonce() -> None:
    incarnation = incarnation_id(Dot("ab12", 7), "ff00")
    assert incarnation == "ab12-7-ff00"
    assert dot_of(incarnation) == ("ab12", 7)
    assert incarnation != incarnation_id(Dot("ab12", 7), "ff01")
    with pytest.raises(ValueError, match="unpack"):
        dot_of("nonsense")


def test_P54_member_that_joins_again_is_another_raft_server() -> None:
    assert node_id("p1", "ab-1-cd", 1, 0) != node_id("p1", "ab-1-cd", 1, 1)
    assert node_id("p1", "ab-1-cd", 1, 0) != node_id("p1", "ab-1-cd", 2, 0)


def test_derived_text_depends_on_every_part() -> None:
    seeds = {
        derived(b"s", "a", 1),
        derived(b"s", "a", 2),
        derived(b"s", "b", 1),
        derived(b"t", "a", 1),
    }
    assert len(seeds) == 4


@pytest.mark.parametrize("missing", ["", None, 7])
def test_R61_missing_name_is_reported_as_missing(missing: object) -> None:
    with pytest.raises(InvalidName, match="the database name is missing"):
        DatabaseName("app", missing)  # type: ignore[arg-type]


def test_name_of_exactly_the_maximum_length_is_accepted() -> None:
    assert DatabaseName("a" * NAME_LENGTH, "b" * NAME_LENGTH).internal
    with pytest.raises(InvalidName, match="longer than 63"):
        DatabaseName("app", "b" * (NAME_LENGTH + 1))


def test_derived_text_accepts_a_seed_longer_than_64_bytes() -> None:
    assert derived(b"s" * 100, "a") == derived(b"s" * 64, "a")
