"""Transfers, searches and retention, on the directories of three nodes in one process.

The segments are made here, with chosen times. ``test_members.py`` has those of real rqlited.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from protocol.wire.records import (
    Bookmark,
    Generation,
    LogEnd,
    Member,
    Origin,
    Position,
)
from runtime.common.machine import clock
from runtime.common.machine.directories import Directories
from runtime.common.pages import boltdb
from runtime.common.sql import batch
from runtime.common.sql.messages import WriterState
from runtime.node.history import segment as segments
from runtime.node.history.archiver import Progress
from runtime.node.history.compaction import CHECKPOINT_ENTRIES
from runtime.node.history.directory import History
from runtime.node.history.errors import Expired, Gap, NotYet, Unavailable
from runtime.node.history.segment import Segment
from runtime.node.history.unarchived import Unarchived
from runtime.node.rqlited import bootstrap
from runtime.node.rqlited.preparation import StartSpec
from tests.common.pages.replica import replica_with_sandbox, request, rows_of, stored
from tests.node.history.places import (
    FORK,
    HOUR,
    ID,
    PEERS,
    START,
    Cluster,
    Place,
    cluster,
    damage,
    logged,
    upto,
    write,
)

__all__ = ["cluster"]


@pytest.mark.slow
async def test_any_node_materializes_a_position_from_the_segments_of_several_members(
    cluster: Cluster,
) -> None:
    a, b, c = cluster.places.values()
    a.archive(1, 5)
    b.archive(4, 9)
    assert await c.rows(8) == upto(8)
    assert c.histories.retention.ids() == []
    cluster.down.add("b")
    with pytest.raises(Unavailable, match="b is down"):
        await c.rows(8)


@pytest.mark.slow
async def test_a_damaged_segment_is_replaced_from_another_member(cluster: Cluster) -> None:
    a, b, c = cluster.places.values()
    damage(a.own.file(a.archive(1, 9)[0]))
    second = b.archive(1, 4, 9)[1]
    assert await c.rows(9) == upto(9)
    assert await a.rows(9) == upto(9)
    await a.histories.fill(ID)
    damage(b.own.file(second))
    assert await b.rows(9) == upto(9)
    damage(a.own.file(second))
    with pytest.raises(Gap, match="is damaged"):
        await a.rows(9)
    assert await a.rows(4) == upto(4)


@pytest.mark.slow
async def test_H6_a_fork_needs_nothing_of_its_source_once_it_is_fetched(cluster: Cluster) -> None:
    a, b, c = cluster.places.values()
    first, _ = a.archive(1, 5, 9)
    generation = Generation(origin=Origin(ID, Position(1, 4)))
    for place in (a, c):
        await place.histories.fetch(FORK, generation, ("a", "b"))
        place.histories.archiver.begin("shop_fork", FORK, generation)
    assert a.own.file(first).samefile(a.histories.history(FORK).file(first))
    await a.histories.delete(ID)
    await b.histories.fetch(FORK, generation, ("c",))  # a member that comes late
    b.histories.archiver.begin("shop_fork", FORK, generation)
    cluster.down.update(PEERS)
    for place in (a, b, c):
        assert await place.rows(1, history=FORK) == upto(4)
    assert (await a.histories.entries(FORK)).entries == ()


@pytest.mark.slow
async def test_measured_size_is_known_after_a_restart_and_only_for_its_origin(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = cluster.places["a"]
    place.archive(1, 9)
    generation = Generation(origin=Origin(ID, Position(1, 4)))
    await place.histories.fetch(FORK, generation, ("a",))
    size = await trio.to_thread.run_sync(place.histories.measure, FORK, generation)
    assert size % 4096 == 0

    monkeypatch.setattr(place.histories, "_measured", {})
    monkeypatch.setattr(place.histories, "_built_size", lambda *_: 1)
    assert place.histories.measure(FORK, generation) == size
    assert place.histories.measure(FORK, Generation(origin=Origin(ID, Position(1, 3)))) == 1


async def test_a_staged_file_of_many_pieces_reaches_another_node(cluster: Cluster) -> None:
    a, _, c = cluster.places.values()
    with closing(sqlite3.connect(file := cluster.directory / "import")) as db:
        db.executescript("CREATE TABLE t AS SELECT 7 AS n, randomblob(3500000) AS b")
    generation = Generation(origin=await a.histories.stage(file))
    await c.histories.fetch(FORK, generation, ("a",))
    c.histories.archiver.begin("shop_fork", FORK, generation)
    cluster.down.add("a")
    assert await c.rows(1, history=FORK) == [7]
    assert c.histories.history(FORK).size(generation.origin) == file.stat().st_size


async def restored(cluster: Cluster) -> None:
    """Generation 1 ends at 12, with a tail that only ``b`` has. Generation 2 begins as 1.4."""
    a, b, _ = cluster.places.values()
    a.archive(1, 9)
    b.archive(1, 6)
    b.archive(6, 12, term=2)
    generation = Generation(2, Origin(ID, Position(1, 4)), 12, LogEnd(1, 2, 12))
    await a.histories.fetch(ID, generation, ("b",))
    assert a.own.timeline().head() == Position(1, 9)
    for place in (a, b):
        link = Segment(ID, 2, 12, 12, "link", START + 25 * HOUR // 2)
        place.own.file(evolve(link, origin=generation.origin, end=generation.end)).touch()
        place.histories.archiver.begin("shop_users", ID, generation)
    cluster.publish(generation=generation)
    a.archive(12, 15, generation=2)


@pytest.mark.slow
async def test_H4_last_writes_of_a_generation_stay_readable_after_a_restore(
    cluster: Cluster,
) -> None:
    await restored(cluster)
    a = cluster.places["a"]
    cluster.down.add("b")
    assert await a.rows(14, 2) == upto(4, [13, 14])
    assert await a.rows(11) == upto(11)
    assert await a.histories.resolve(ID, before=Position(2, 12)) == Position(1, 12)


@pytest.mark.parametrize("cuts", [(1, 9), (1, 4, 9), (1, 3, 4, 5, 9)])
async def test_a_time_that_the_clock_has_passed_twice_is_an_error(
    cluster: Cluster, cuts: tuple[int, ...]
) -> None:
    a = cluster.places["a"]
    a.archive()
    writes = {index: write(index) for index in range(2, 10)}
    writes[4] = writes[4]._replace(time=START + 1000 * HOUR)
    for after, through in pairwise(cuts):
        part = [writes[index] for index in range(after + 1, through + 1)]
        segments.write_entries(a.own.path, ID, 1, after, through, part)
    assert await a.histories.resolve(ID, time=START + 2 * HOUR) == Position(1, 2)
    with pytest.raises(Gap, match=r"the clock was set back before 1\.5"):
        await a.histories.resolve(ID, time=START + 7 * HOUR)


async def test_entries_are_listed_page_by_page_and_found_by_their_text(cluster: Cluster) -> None:
    await restored(cluster)
    histories, found, cursor = cluster.places["c"].histories, list[str](), None
    while not found or cursor:
        page = await histories.entries(ID, before=cursor, limit=4)
        found += [f"{entry.position} {entry.statements[0]}" for entry in page.entries]
        cursor = page.cursor
    assert found == [
        *(f"2.{n} INSERT number {n};" for n in (15, 14, 13)),
        "2.12 -- restored to 1.4",
        *(f"1.{n} INSERT number {n};" for n in range(12, 1, -1)),
    ]
    (one,) = (await histories.entries(ID, grep="insert NUMBER 7;")).entries
    assert (one.position, one.time, one.requests) == ((1, 7), START + 7 * HOUR, ("r7",))


@pytest.mark.slow
async def test_stages_and_takeovers_are_replayed_but_not_listed(cluster: Cluster) -> None:
    a, large = cluster.places["a"], "CREATE TABLE t AS SELECT randomblob(1200000) AS b"
    with replica_with_sandbox(cluster.directory / "source") as (_, sandbox):
        reply = sandbox.prepare(request(large))
        *stages, _ = sandbox.batches(reply, WriterState(1, 0))
    assert len(stages) == 2
    origin = {"request": "r", "key": "k", "sql": [large]}
    log = [
        batch.takeover(7),
        *stages,
        batch.Batch([origin], reply.changes).statements(WriterState(1, 2)),
        batch.stage(WriterState(1, 3), 0, None),
        batch.end_of(1),
    ]
    a.archive()
    writes = [logged(index, statements) for index, statements in enumerate(log, 2)]
    segments.write_entries(a.own.path, ID, 1, 1, 7, writes)
    listed = (await a.histories.entries(ID)).entries
    assert [(entry.position, entry.statements) for entry in listed] == [((1, 5), (large,))]
    for index, tables in ((4, 0), (5, 1), (7, 1)):
        await a.histories.materialize(ID, Position(1, index), file := cluster.directory / "past")
        with replica_with_sandbox(file) as (_, sandbox):
            assert rows_of(sandbox.read("SELECT count(*) FROM sqlite_schema")) == [(tables,)]


def test_snapshot_with_a_damaged_page_does_not_become_a_checkpoint(tmp_path: Path) -> None:
    files, history = Directories(tmp_path).replica("shop_users", ID), History(tmp_path / ID)
    snapshot = files.rqlite / "rsnapshots" / "1-5-0"
    snapshot.mkdir(parents=True)
    (snapshot / "meta.json").touch()
    file = stored(snapshot.with_suffix(".db"), "CREATE TABLE t AS SELECT 'intact' AS v")
    intact = file.read_bytes()
    file.write_bytes(intact.replace(b"intact", b"broken"))
    assert history.checkpoint(files, 1) is None
    assert not history.segments()
    assert files.suspect.exists()
    file.write_bytes(intact)
    assert [history.checkpoint(files, 1)] == history.segments()


@pytest.mark.parametrize(
    ("after", "through", "ballast", "cutoff", "stored_again"),
    [
        pytest.param(1, 5, 100_000, 0, False, id="few writes"),
        pytest.param(1, 5, 0, 0, True, id="writes that are large for the origin"),
        pytest.param(1, CHECKPOINT_ENTRIES + 1, 100_000, 0, True, id="many entries"),
        pytest.param(1, 5, 100_000, START + 5 * HOUR, True, id="expired writes"),
        pytest.param(3, 5, 100_000, 0, True, id="a gap"),
    ],
)
def test_imported_database_gets_a_checkpoint_unless_its_origin_and_few_writes_give_the_position(
    tmp_path: Path, after: int, through: int, ballast: int, cutoff: int, stored_again: bool
) -> None:
    files, history = Directories(tmp_path).replica("shop_users", ID), History(tmp_path / ID)
    snapshot = files.rqlite / "rsnapshots" / f"1-{through}-0"
    snapshot.mkdir(parents=True)
    (snapshot / "meta.json").touch()
    file = stored(snapshot.with_suffix(".db"), f"CREATE TABLE t AS SELECT randomblob({ballast})")
    staged = History(tmp_path / "staged-a")
    staged.store(file, Position(1, 1), START)
    history.adopt(staged, staged.segments())
    history.begin(Generation(origin=Origin(staged.id, Position(1, 1))))
    segments.write_entries(history.path, ID, 1, after, through, [write(4), write(5)])
    assert (history.checkpoint(files, 1, cutoff) is not None) == stored_again
    assert history.timeline().holds(Origin(ID, Position(1, through)))


@pytest.mark.parametrize(
    ("earlier", "now", "written", "through", "cutoff", "stored_again"),
    [
        pytest.param(1100, 1100, 100, 5, 0, False, id="few writes"),
        pytest.param(1100, 1100, 200, 5, 0, True, id="many bytes"),
        pytest.param(1100, 1100, 1, CHECKPOINT_ENTRIES + 1, 0, True, id="many entries"),
        pytest.param(1500, 1100, 1, 5, 0, True, id="a file that has shrunk"),
        pytest.param(1100, 1100, 1, 5, START, True, id="an expired base"),
        pytest.param(500, 500, 1, 5, 0, True, id="a small file"),
    ],
)
def test_checkpoint_waits_for_writes_in_proportion_to_the_size_of_the_database(
    tmp_path: Path,
    earlier: int,
    now: int,
    written: int,
    through: int,
    cutoff: int,
    stored_again: bool,
) -> None:
    """The sizes of the earlier file, the present one and the writes in between are in KB."""
    files, history = Directories(tmp_path).replica("shop_users", ID), History(tmp_path / ID)
    snapshot = files.rqlite / "rsnapshots" / f"1-{through}-0"
    snapshot.mkdir(parents=True)
    (snapshot / "meta.json").touch()
    for path, size in ((tmp_path / "earlier", earlier), (snapshot.with_suffix(".db"), now)):
        stored(path, f"CREATE TABLE t AS SELECT randomblob({size}000)")
    history.store(tmp_path / "earlier", Position(1, 1), START)
    entry = write(5)._replace(command=os.urandom(written * 1000))
    segments.write_entries(history.path, ID, 1, 1, through, [entry])
    assert (history.checkpoint(files, 1, cutoff) is not None) == stored_again


async def test_timestamp_resolves_to_the_last_write_before_it(cluster: Cluster) -> None:
    await restored(cluster)
    resolve = cluster.places["c"].histories.resolve
    for hours, expected in [(1.5, "1.1"), (7, "1.7"), (12.2, "1.12"), (12.7, "2.12"), (50, "2.15")]:
        assert str(await resolve(ID, time=START + round(hours * HOUR))) == expected
    with pytest.raises(Gap, match="did not exist"):
        await resolve(ID, time=START)
    with pytest.raises(NotYet):
        await resolve(ID, time=START + 101 * HOUR)
    with pytest.raises(NotYet, match="ended at index 12"):
        await resolve(ID, at=Position(1, 13))


async def test_H3_a_time_in_a_gap_is_not_answered_with_an_earlier_state(cluster: Cluster) -> None:
    a = cluster.places["a"]
    a.archive(1, 5)
    a.archive(8, 12)
    with pytest.raises(Gap, match="lacks the writes around"):
        await a.histories.resolve(ID, time=START + 7 * HOUR)
    assert (await a.histories.entries(ID)).gaps == ("1.6 to 1.8",)


async def test_time_resolves_to_a_checkpoint_within_the_oldest_idle_range(cluster: Cluster) -> None:
    place = cluster.places["a"]
    place.archive(1)
    place.own.file(Segment(ID, 1, 53, 53, "checkpoint", START + 52 * HOUR, id="a" * 32)).touch()
    segments.write_entries(place.own.path, ID, 1, 52, 54, [])
    assert await place.histories.resolve(ID, time=START + 60 * HOUR) == Position(1, 53)
    with pytest.raises(Gap, match="no longer kept"):
        await place.histories.resolve(ID, time=START + 51 * HOUR)


async def test_a_list_names_the_expired_writes_at_the_end_of_a_generation(cluster: Cluster) -> None:
    await restored(cluster)
    histories = cluster.places["a"].histories
    assert not (await histories.entries(ID)).gaps
    for own in (place.own for place in cluster.places.values()):
        for segment in own.segments():
            if segment.generation == 1 and segment.through > 6:
                own.file(segment).unlink()
    assert (await histories.entries(ID)).gaps == ("1.7 to 1.12",)


@pytest.mark.slow
async def test_H2_a_member_fills_its_gaps_from_another_one(cluster: Cluster) -> None:
    a, b, _ = cluster.places.values()
    a.archive(1, 30, 40, 50)
    b.archive(1, 25)
    b.archive(45, 50)
    await b.histories.fill(ID)
    cluster.down.add("a")
    assert await b.rows(42) == upto(42)


@pytest.mark.slow
async def test_member_of_a_restored_cluster_keeps_the_checkpoint_of_its_origin(
    cluster: Cluster,
) -> None:
    a, b, _ = cluster.places.values()
    a.archive(1, 30, 40)
    await a.histories.archiver.compact(a.own, Position(1, 40), START + 99 * HOUR)
    generation = Generation(2, Origin(ID, Position(1, 40)), 40, LogEnd(1, 1, 40), evicted=True)
    cluster.publish(generation=generation)
    for place in (a, b):
        place.histories.archiver.begin("shop_users", ID, generation)
        await place.histories.archiver.link(ID)
    await b.histories.fill(ID)
    cluster.down.add("a")
    assert b.own.timeline().plan(Origin(ID, generation.start)).steps == ()
    assert (await b.rows(25), await b.rows(40, generation=2)) == (upto(25), upto(40))


@pytest.mark.slow
async def test_retention_keeps_the_window_and_bookmarks_and_finally_one_full_checkpoint(
    cluster: Cluster,
) -> None:
    a = cluster.places["a"]
    a.archive(1, 5, 10, 15, 30)
    for index in (10, 15):
        await a.histories.archiver.compact(a.own, Position(1, index), START + 99 * HOUR)
    cluster.publish(bookmarks=(Bookmark("kept", 1, 1, 3),))
    await a.histories.retention.sweep()  # the window begins after write 20
    assert [await a.rows(index) for index in (3, 20, 30)] == [upto(3), upto(20), upto(30)]
    with pytest.raises(Gap):
        await a.rows(12)
    cluster.publish()
    await a.histories.retention.sweep()
    with pytest.raises(Expired, match=r"history begins at 1\.15"):
        await a.histories.resolve(ID, time=START + 3 * HOUR)

    await a.histories.delete(ID)
    a.archive(1, 5, 10)
    await a.histories.retention.sweep()
    (base,) = [segment for segment in a.own.segments() if not segment.empty]
    assert (base.kind, base.parent, await a.rows(10)) == ("checkpoint", "", upto(10))
    assert await a.histories.resolve(ID, time=START + 50 * HOUR) == Position(1, 10)


async def test_history_that_exceeds_the_limit_of_its_application_is_shortened(
    cluster: Cluster,
) -> None:
    a, file = cluster.places["a"], cluster.directory / "db"
    for index in range(30, 40):
        with closing(sqlite3.connect(file)) as db:
            db.executescript(
                f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT {index} n, randomblob(300000)"
            )
        a.own.store(file, Position(1, index), START + index * HOUR)
    retention = a.histories.retention
    await retention.sweep()
    await retention.make_room()
    assert (len(a.own.segments()), retention.problems()) == (10, [])
    for cluster.limit, oldest in ((2_000_000, 35), (1, 39)):
        await retention.make_room()
        assert a.own.timeline().oldest() == Position(1, oldest)
    assert await a.rows(39) == [39]
    assert ["shop holds as much" in problem.summary for problem in retention.problems()] == [True]


async def test_sweep_that_takes_long_does_not_delay_making_room(
    cluster: Cluster, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    retention, made_room = cluster.places["a"].histories.retention, trio.Event()

    async def make_room() -> None:
        made_room.set()

    monkeypatch.setattr(retention, "sweep", trio.sleep_forever)
    monkeypatch.setattr(retention, "make_room", make_room)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(retention.run)
        with trio.fail_after(60):
            await made_room.wait()
        nursery.cancel_scope.cancel()


async def test_sweep_deletes_only_old_histories_that_no_database_can_claim(
    cluster: Cluster,
) -> None:
    a, _, c = cluster.places.values()
    a.archive(1, 5)
    await c.histories.fetch(FORK, Generation(origin=Origin(ID, Position(1, 4))), ("a",))
    unknown, dropped = (c.histories.history(history_id) for history_id in ("s9-1-cc", "staged-dd"))
    for history in (unknown, dropped, c.own):
        shutil.copytree(a.own.path, history.path)
    unknown.begin(Generation())
    dropped.path.joinpath("dropped.json").touch()
    await c.histories.retention.sweep()
    assert len(c.histories.retention.ids()) == 4
    for history in c.histories.retention.ids():
        os.utime(c.histories.history(history).path, (0, 0))
    # A clock that was behind has dated the directories, so their times alone prove nothing.
    await c.histories.retention.sweep()
    assert FORK in c.histories.retention.ids()
    token = clock.CURRENT.set(clock.Clock(lambda: START + 1000 * HOUR))
    try:
        await c.histories.retention.sweep()
    finally:
        clock.CURRENT.reset(token)
    assert c.histories.retention.ids() == [unknown.id, dropped.id]


async def with_new_replica(cluster: Cluster) -> Place:
    """Return a member that has the files with which a new database starts."""
    place = cluster.places["a"]
    name = place.engine.state.replicas[ID].internal
    spec = StartSpec(
        name=name, incarnation=ID, node_id="a", http_port=1, raft_port=2, mode="bootstrap", run=1
    )
    await bootstrap.write(Directories(cluster.directory / "a"), spec, None)
    return place


@pytest.mark.parametrize("has_joined", [False, True])
async def test_reading_the_log_of_a_new_database_archives_nothing(
    cluster: Cluster, has_joined: bool
) -> None:
    place = await with_new_replica(cluster)
    if has_joined:
        # The leader has sent the first snapshot, so the log begins after it.
        files = place.histories.archiver.files(place.engine.state.replicas[ID].internal, ID, 1)
        assert files is not None
        files.raft_log.write_bytes(boltdb.new_file(2, bootstrap.LOWEST_INDEX + 1))
    committed = await place.histories.archiver.committed(ID, Position(1, 1))
    assert committed == ([], Position(1, bootstrap.LOWEST_INDEX))
    assert place.own.segments() == []


async def test_listing_of_a_linked_history_does_not_wait_for_the_archiver(
    cluster: Cluster, nursery: trio.Nursery
) -> None:
    place = await with_new_replica(cluster)
    archiver = place.histories.archiver
    unarchived = Unarchived(place.engine.state, archiver, nursery)
    listed = await unarchived.segments(ID)
    assert [segment.kind for segment in place.own.segments()] == ["link"]
    async with archiver.log_lock(ID):
        with trio.fail_after(10):
            assert await unarchived.segments(ID) == listed != []


async def test_present_is_found_without_waiting_for_a_member_that_has_just_died(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """The node ``c`` is still live but does not respond, and the others commit a moment later."""
    cluster.publish(members=tuple(Member(peer, "localhost", 1) for peer in PEERS))
    began = trio.current_time()

    async def progress(peer: str, history: str, *, archive: bool) -> Progress:
        if peer == "c":
            await trio.sleep(5)
            raise Unavailable("c did not answer")
        committed = 8 if trio.current_time() < began + 0.2 else 9
        return Progress(1, committed, last_write=9, running=True)

    histories = cluster.places["a"].histories
    monkeypatch.setattr(histories, "_progress", progress)
    assert await histories.resolve(ID) == Position(1, 9)
    assert trio.current_time() < began + 1
