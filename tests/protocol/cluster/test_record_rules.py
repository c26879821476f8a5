"""What a record contains, how two records are merged, and which database owns a name (P15–P22)."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from attrs import evolve

from protocol.cluster import (
    directory,
    placement,
)
from protocol.ids import Dot
from protocol.state.clocks import Context
from protocol.wire import messages as ms
from protocol.wire import records, rows
from protocol.wire.records import Attempt, Member, Preference, Seal, Stamp, Version
from tests.protocol.bench import (
    EPOCH,
    ID,
    NAME,
    Bench,
    members,
    peers,
    record,
    replica_rows,
)

OLDER = record("234", "s3-1-00", attempt=Attempt(1, "p3"), version=Version(1, 9, 0, "s3"))
"""An older database with the same name as the default record."""


def test_P6_R44_candidates_do_not_count_towards_a_majority() -> None:
    with_candidates = record("123+45", replication_factor=5)
    assert records.enough(peers("12"), with_candidates)
    assert not records.enough(peers("1459"), with_candidates)
    assert with_candidates.wanted == len(with_candidates.creation.members)


def test_membership_key_differs_with_the_members_and_the_wanted_replicas() -> None:
    kinds = record(), record("12+3"), record("124"), record(preference=Preference(replicas=4))
    assert len({database.membership for database in kinds}) == len(kinds)


def test_IPv6_member_address_has_brackets() -> None:
    assert Member("p1", "::1", 7001).address == "[::1]:7001"


@pytest.mark.parametrize("stamp", [Stamp(1, 3, 2), Stamp(1, 4, 0), Stamp(2, 2, 0), Stamp(2, 3, 0)])
def test_P22_member_list_is_stamped_with_generation_epoch_and_sequence_number(
    stamp: Stamp,
) -> None:
    assert record(version=Version(*stamp[:2], 7, "s1")).of(members("12")).stamp == stamp


def test_P34_seal_is_cleared_by_a_later_version_or_a_quarantine() -> None:
    sealed = record(seal=Seal(EPOCH, 9), preference=Preference(1))
    later = Version(1, 9, 0, "s1")
    assert sealed.at(later, "hibernating") == evolve(sealed, version=later, seal=None)
    assert records.quarantined(sealed).seal is None


@pytest.mark.parametrize(
    "newer",
    [
        {"preference": Preference(2, "s3")},
        {"preference": Preference(3, "s1")},
        {"stamp": Stamp(1, 3, 2), "members": members("12")},
        {"stamp": Stamp(2, 1, 0), "members": members("1")},
        {"phase": "quarantined"},
    ],
)
@pytest.mark.parametrize(
    "version", [record().version, Version(1, EPOCH, 0, "s3"), Version(1, EPOCH, 1, "s1")]
)
def test_each_part_of_a_record_is_merged_by_its_own_order(
    newer: dict[str, Any], version: Version
) -> None:
    old = record(preference=Preference(2, "s2", 9, 9))
    for pair in permutations((evolve(old, **newer), evolve(old, version=version))):
        assert records.join(*pair) == evolve(old, version=version, **newer)


def test_P15_later_generation_ends_a_quarantine() -> None:
    recovered = record(version=Version(2, 1, 0, "s1"))
    for pair in permutations((recovered, record(phase="quarantined"))):
        assert records.join(*pair) == recovered


def test_P15_name_conflict_quarantines_all_but_the_newest_database() -> None:
    for order in permutations((OLDER, record("234"), record("234", "s0-1-00"))):
        bench = Bench().gets(ms.SyncRecords(0, 0, order, (), ()))
        assert bench.node.incarnation("myapp", "users") == ID
        assert bench.gets(ms.Dropped(ID)).node.incarnation("myapp", "users") is None
        assert len(bench.state.living(NAME)) == 2


def test_P15_quarantine_applies_in_the_step_that_detects_the_conflict() -> None:
    bench = Bench(*replica_rows("123", "s0-1-00")).gets(ms.RecordUpdate(record("234")))
    assert bench.replica.state == "quarantined"
    assert directory.merge(bench.turn, OLDER).phase == "quarantined"


def test_R35_application_lists_only_its_own_databases_and_each_name_once() -> None:
    hidden = (record("2", "s4-1-00", name="a", app="other"),)
    assert Bench(record("234"), OLDER, *hidden).node.databases("myapp") == ("users",)


def test_P20_creation_number_counts_as_dropped_only_when_no_database_with_it_is_live() -> None:
    bench = Bench().gets(ms.RecordUpdate(record("234"))).restarted()
    bench.gets(ms.RecordUpdate(record("234", "s2-1-01", name="clone"))).gets(ms.Dropped(ID))
    assert not directory.dropped(bench.state, "s2-1-02")
    assert directory.dropped(bench.gets(ms.Dropped("s2-1-01")).state, ID)


def test_P20_drop_survives_a_restart_whether_or_not_the_record_was_known() -> None:
    record_update = ms.RecordUpdate(record("234"))
    for bench in (Bench(), Bench().gets(record_update)):
        assert bench.gets(ms.Dropped(ID)).restarted().gets(record_update).emitted == {"Dropped"}


def test_P20_causal_context_stores_exactly_the_creations_seen_in_any_order() -> None:
    for seen in permutations(range(1, 7), 4):
        context, restored = Context(), Context()
        assert all(context.add(Dot("s", n)) for n in seen)
        row = context.row("s")
        restored.load(row)
        assert {n for n in range(1, 8) if Dot("s", n) in restored} == {*seen}


def test_P10_P11_drop_clears_only_its_own_stored_creation_and_keeps_the_name_promise() -> None:
    held = rows.NamePromise(NAME, Attempt(9, "p3"), record().creation, Attempt(3, "p3"))
    bench = Bench(held, OLDER, record("234"))
    assert bench.gets(ms.Dropped(OLDER.incarnation)).state.names[NAME] == held
    assert bench.gets(ms.Dropped(ID)).state.names[NAME] == rows.NamePromise(NAME, held.attempt)


@pytest.mark.parametrize(
    ("rooms", "wanted", "chosen"),
    [("1232", 3, "324"), ("21", 3, "12")],
)
def test_placement_chooses_distinct_nodes_with_the_most_room(
    rooms: str, wanted: int, chosen: str
) -> None:
    rejection = ms.CreateResponse(Attempt(1, "p1"), "myapp", "users", wanted, "denied")
    pairs = zip(members("12345"), rooms, strict=False)
    answers = [
        rejection,
        *(evolve(rejection, offer=member, room=int(room)) for member, room in pairs),
    ]
    assert placement.choose(Bench().state, answers[::-1] * 2, wanted) == members(chosen)


def test_P54_rejoined_member_has_a_new_raft_node_id() -> None:
    assert Member("p1", "hp1", 7001, 4).node_id(ID) != Member("p1", "hp1", 7001).node_id(ID)
