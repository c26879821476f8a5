"""Records merge deterministically, a causal context covers exactly the creations that were seen,
and a dropped database stays dropped (P5, P14, P20)."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from protocol import effects
from protocol.cluster import directory
from protocol.config import Config
from protocol.ids import Dot
from protocol.state.clocks import Context
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.records import (
    Attempt,
    Creation,
    Member,
    Record,
    Seal,
    Stamp,
    Version,
    initial_record,
    join,
)

CREATION = Creation(
    "aa-1-bb", "myapp", "users", 1, (Member("p1", "127.0.0.1", 7001),), Attempt(1, "p1")
)


@st.composite
def records(draw: st.DrawFn) -> Record:
    """Generate a record. Each epoch has one writer (P5), so the phase and the seal are a function
    of the version, and the members are a function of the stamp."""
    version = Version(
        1, draw(st.integers(1, 4)), draw(st.integers(0, 2)), draw(st.sampled_from(["aa", "bb"]))
    )
    stamp = Stamp(1, draw(st.integers(0, 2)), draw(st.integers(0, 2)))
    phase = "active" if version.sequence % 2 else "hibernating"
    members = (Member("p1", "127.0.0.1", 7000 + 10 * stamp.epoch + stamp.sequence),)
    return Record(
        CREATION,
        version,
        phase,
        members,
        stamp,
        Seal(version.epoch, 1) if phase == "hibernating" else None,
    )


@given(records(), records(), records())
def test_record_merge_is_commutative_associative_and_idempotent(
    a: Record, b: Record, c: Record
) -> None:
    assert join(a, b) == join(b, a)
    assert join(a, join(b, c)) == join(join(a, b), c)
    assert join(a, a) == a
    assert join(a, b).version >= a.version
    assert join(a, b).stamp >= a.stamp


def test_P5_record_only_moves_forward() -> None:
    record = Record(CREATION, Version(1, 2, 0, "aa"), "active", CREATION.members, Stamp(1, 0, 0))
    with pytest.raises(AssertionError):
        record.at(Version(1, 1, 9, "zz"), "hibernating")


DOTS = st.lists(st.builds(Dot, st.sampled_from(["aa", "bb"]), st.integers(1, 12)), max_size=30)


@given(DOTS)
def test_P20_causal_context_contains_exactly_the_added_dots(dots: list[Dot]) -> None:
    context = Context()
    for dot in dots:
        context.add(dot)
    everything = [Dot(store, n) for store in ("aa", "bb") for n in range(1, 14)]
    assert {dot for dot in everything if dot in context} == set(dots)
    again = Context()
    for row in context.rows():
        again.load(row)
    assert list(again.rows()) == list(context.rows())
    assert {dot for dot in everything if dot in again} == set(dots)


def turn() -> Turn:
    return Turn(NodeState(Config("p1")), 0)


def test_dropped_record_is_never_merged_again() -> None:
    here = turn()
    record = Record(CREATION, Version(1, 1, 0, "aa"), "active", CREATION.members, Stamp(1, 0, 0))
    assert directory.merge(here, record) == record
    assert directory.drop(here, CREATION.incarnation) == record
    later = evolve(record, version=Version(1, 99, 0, "zz"))
    assert directory.merge(here, later) is None
    assert here.state.living("myapp_users") == []


def test_two_nonces_on_one_dot_are_two_incarnations() -> None:
    here = turn()
    clone = evolve(CREATION, incarnation="aa-1-cc")
    record = Record(CREATION, Version(1, 1, 0, "aa"), "active", CREATION.members, Stamp(1, 0, 0))
    directory.merge(here, record)
    with pytest.raises(AssertionError):
        join(record, evolve(record, creation=clone))


def test_merging_the_same_record_again_writes_nothing() -> None:
    here = turn()
    record = Record(CREATION, Version(1, 1, 0, "aa"), "active", CREATION.members, Stamp(1, 0, 0))
    directory.merge(here, record)
    writes = len(here.writes)
    directory.merge(here, record)
    assert len(here.writes) == writes
    assert {write.key for write in here.effects().writes} == {
        "seen/aa",
        f"record/{CREATION.incarnation}",
    }
    assert all(isinstance(write, effects.Write) for write in here.writes)


def test_P5_P11_first_two_records_of_a_creation_do_not_depend_on_their_writer() -> None:
    """Another version of Torpor may resume the creation, so these numbers may never change."""
    created = initial_record(CREATION)
    assert (created.version, created.stamp) == (Version(1, 1, 0, "aa"), Stamp(1, 0, 0))
