"""The format of segments, and plans over their names."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from protocol.wire.records import LogEnd, Origin, Position
from runtime.node.history import segment as segments
from runtime.node.history.directory import CHAIN, History
from runtime.node.history.errors import Damaged, Expired, Gap, NotYet
from runtime.node.history.segment import Segment, Write
from runtime.node.history.timeline import Timeline
from tests.node.history.names import at, checkpoint, link, writes
from tests.node.history.places import any_room

TAIL = Segment("h", 1, 10, 14, "tail", 1, term=3)


@pytest.mark.parametrize(
    "segment",
    [writes(1, 9), TAIL, checkpoint(5, 2, 1), link(1, 1), link(2, 14, at(7), LogEnd(1, 3, 14))],
)
def test_segment_is_parsed_back_from_its_file_name(segment: Segment) -> None:
    assert Segment.parse(segment.name) == segment


@pytest.mark.parametrize(
    "name",
    [
        "dropped.json",
        "../h.1.1.2.3.writes",
        "h/x.1.1.2.3.writes",
        "h.1.01.2.3.writes",
        "h.1.2.1.3.writes",
        "h.1.1.1.3./x.1.1.0.link",
        "",
    ],
)
def test_malformed_segment_names_are_ignored(name: str) -> None:
    assert segments.parse_all([name]) == []


def test_every_changed_byte_and_every_truncation_of_a_segment_is_detected(tmp_path: Path) -> None:
    written = [Write(3, 70, b"first"), Write(8, 60, b"second" * 9)]
    segment = segments.write_entries(tmp_path, "h", 1, 2, 9, written)
    file = tmp_path / segment.name
    assert (segment.time, [*segments.read_entries(file)]) == (70, written)
    intact = file.read_bytes()
    assert segments.pack_entries("h", 1, 2, 9, written) == (segment, intact)
    with pytest.raises(Damaged, match="another segment"):
        segments.verify(file, writes(2, 10))
    for n in range(len(intact)):
        for damaged in (intact[:n], intact[:n] + bytes([intact[n] ^ 4]) + intact[n + 1 :]):
            file.write_bytes(damaged)
            with pytest.raises(Damaged):
                segments.verify(file, segment)


def test_any_range_of_a_segment_with_many_blocks_is_read(tmp_path: Path) -> None:
    written = [Write(index, 1, bytes(600_000)) for index in range(2, 24, 2)]
    segment = segments.write_entries(tmp_path, "h", 1, 0, 24, written)
    for indexes in (range(first, first + size) for first in range(25) for size in (1, 6)):
        read = segments.read_entries(tmp_path / segment.name, segment, indexes)
        assert [w.index for w in read] == [w.index for w in written if w.index in indexes]


def test_new_base_replaces_the_chain_of_its_position() -> None:
    chain = [checkpoint(5, 1), checkpoint(9, 2, parent=1)]
    assert Timeline("h", [*chain, checkpoint(9, 2)]).needless(100, []) == chain


@pytest.mark.slow
def test_each_checkpoint_of_a_chain_reproduces_its_file(tmp_path: Path) -> None:
    history, source, chance = History(tmp_path / "h"), tmp_path / "db", random.Random(1)
    files: dict[int, bytes] = {}
    with closing(sqlite3.connect(source, isolation_level=None)) as db:
        db.executescript("PRAGMA synchronous = OFF; CREATE TABLE t (id INTEGER PRIMARY KEY, b)")
        db.executemany("INSERT INTO t VALUES (?, randomblob(3000))", [(n,) for n in range(400)])
        for index in range(1, CHAIN + 8):
            db.execute("REPLACE INTO t VALUES (?, randomblob(3000))", [chance.randrange(500)])
            if index == CHAIN + 5:
                db.executescript("DELETE FROM t WHERE id > 300; VACUUM")
            history.store(source, Position(1, index), index)
            files[index] = source.read_bytes()
    timeline = history.timeline()
    assert max(len(timeline.chain(segment)) for segment in timeline.checkpoints()) == CHAIN + 1
    assert history.usage() < 3 * len(files[1])
    for index, expected in files.items():
        history.materialize(at(index), out := tmp_path / "out", any_room(tmp_path))
        assert out.read_bytes() == expected[:18] + b"\2\2" + expected[20:]


def test_a_plan_takes_the_newest_complete_checkpoint_and_any_overlapping_writes() -> None:
    base, orphan = checkpoint(5, 1), checkpoint(12, 3, parent=2)
    timeline = Timeline("h", [link(1, 1), writes(1, 8), writes(6, 15), base, orphan])
    plan = timeline.plan(at(13))
    assert plan.chain == (base,)
    assert [step[1:] for step in plan.steps] == [(5, 6), (6, 13)]
    assert timeline.plan(at(4)).segments == [writes(1, 8), link(1, 1)]


@pytest.mark.parametrize(
    ("index", "error", "text"),
    [
        (3, Expired, "history begins at 1.5"),
        (17, Gap, "lacks the writes from 1.11 to 1.15"),
        (21, NotYet, "the newest is 1.20"),
    ],
)
def test_H3_plan_for_a_missing_position_raises_an_error_that_names_it(
    index: int, error: type[Gap], text: str
) -> None:
    timeline = Timeline("h", [checkpoint(5, 1), writes(5, 10), writes(15, 20)])
    with pytest.raises(Gap, match=text) as raised:
        timeline.plan(at(index))
    assert type(raised.value) is error
    assert timeline.head() == Position(1, 10)


def test_H1_log_tail_is_not_part_of_history_until_a_link_refers_to_it() -> None:
    files = [link(1, 1), writes(1, 10), TAIL]
    timeline = Timeline("h", files)
    assert timeline.holds(at(14, term=3))
    assert not any(map(timeline.holds, (at(14), at(12), at(14, term=2))))
    assert TAIL not in timeline.published()
    timeline = Timeline("h", [*files, link(2, 14, at(4), LogEnd(1, 3, 14)), writes(14, 20, 1, 2)])
    assert timeline.holds(at(12))
    assert TAIL in timeline.published()
    assert [step[1:] for step in timeline.plan(at(16, 2)).steps] == [(1, 4), (14, 16)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_H8_retention_keeps_every_position_of_the_window_and_every_bookmark(seed: int) -> None:
    chance = random.Random(seed)
    files, times = [link(1, 1)], {Position(1, 1): 1}
    generation, index, parent = 1, 1, ""
    for now in range(2, 60):
        after, index = index, index + chance.randint(1, 3)
        kind = chance.choice(["writes"] * 5 + ["idle", "tail"])
        time = 0 if kind == "idle" else now
        files.append(Segment("h", generation, after, index, kind, time, term=int(kind == "tail")))
        times |= {Position(generation, n): now for n in range(after + 1, index + 1)}
        if kind == "tail":
            origin, end = Origin("h", chance.choice([*times])), LogEnd(generation, 1, index)
            files.append(link(generation := generation + 1, index, origin, end, now))
            times[Position(generation, index)] = now
        elif kind == "writes" and chance.random() < 0.4:
            ids = {"id": f"{now:032x}", "parent": chance.choice([parent, parent, ""])}
            files.append(Segment("h", generation, index, index, "checkpoint", now, **ids))
            parent = ids["id"]
    bookmarks = chance.sample([*times], seed % 3)
    everything, left = files, Timeline("h", files)
    for cutoff in range(0, 70, 7):
        files = [*{*files} - {*left.needless(cutoff, bookmarks)}]
        left = Timeline("h", files)
        recent = [segment for segment in everything if segment.time > cutoff]
        window = [Position(r.generation, n) for r in recent for n in range(r.after, r.through + 1)]
        for position in (*bookmarks, *window, max(times)):
            assert left.holds(Origin("h", position)), (cutoff, position)
    needed = {
        segment for p in (*bookmarks, max(times)) for segment in left.plan(Origin("h", p)).segments
    }
    assert {segment for segment in files if not segment.empty} <= needed
