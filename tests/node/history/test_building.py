"""A file that is built from history has all rows of its position, or the build fails."""

from __future__ import annotations

import contextvars
import resource
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from protocol.wire.records import Generation, LogEnd, Origin, Position
from runtime.common.sql import batch
from runtime.node.history import replay
from runtime.node.history import segment as segments
from runtime.node.history.compaction import GROWTH
from runtime.node.history.directory import DAMAGED, History
from runtime.node.history.errors import Damaged, Gap, ReplayFailed
from runtime.node.history.segment import Segment
from tests.node.history.disk import at_each_call
from tests.node.history.places import FORK, ID, START, Cluster, cluster, damage, upto
from tests.node.history.replicas import archive, checkpoint, in_this_thread, rows_at, rows_in, state

__all__ = ["cluster", "in_this_thread"]

KB = 1000


def transaction(*statements: str) -> bytes:
    return batch.encoded([[sql] for sql in statements])


def database(directory: Path, ballast: int = 0) -> Path:
    with closing(sqlite3.connect(file := directory / "db")) as db:
        db.executescript(
            f"CREATE TABLE t (n UNIQUE, b); INSERT INTO t VALUES (1, zeroblob({ballast}))"
        )
    return file


def numbers_in(file: Path) -> list[int]:
    with closing(sqlite3.connect(file)) as db:
        return [n for (n,) in db.execute("SELECT n FROM t ORDER BY n")]


@pytest.mark.parametrize(
    ("ballast", "inserted"),
    [
        pytest.param(0, 4000 * KB, id="in a statement that overflows the page cache"),
        pytest.param(0, 1000 * KB, id="in the commit"),
        pytest.param(400 * KB, 400 * KB, id="in the final checkpoint"),
    ],
)
def test_replay_fails_if_the_disk_is_full(tmp_path: Path, ballast: int, inserted: int) -> None:
    """rqlited had room for the write, so the replay must not skip it like one that SQL rejects."""
    file = database(tmp_path, ballast)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (600 * KB, limits[1]))
    try:
        with pytest.raises(apsw.IOError):
            replay.apply(file, [transaction(f"INSERT INTO t VALUES (2, zeroblob({inserted}))")])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("conflict", ["ABORT", "ROLLBACK"])
def test_replay_skips_the_whole_of_a_write_that_rqlited_has_rolled_back(
    tmp_path: Path, conflict: str
) -> None:
    file = database(tmp_path)
    inserts = [f"INSERT OR {conflict} INTO t (n) VALUES ({n})" for n in (2, 1, 3, 4)]
    replay.replay_log(file, [transaction(*inserts[:3]), transaction(inserts[3])])
    assert numbers_in(file) == [1, 4]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "reported"),
    [(None, ReplayFailed), (ConnectionError(), ReplayFailed), (Damaged("h", "torn"), Damaged)],
    ids=["the process fails", "the source is cut off", "the source is damaged"],
)
def test_replay_in_a_subprocess_does_not_succeed_with_the_first_writes_only(
    tmp_path: Path, fault: Exception | None, reported: type[Exception]
) -> None:
    def writes() -> Iterator[bytes]:
        yield transaction("INSERT INTO t (n) VALUES (2)")
        if fault is not None:
            raise fault
        yield b"\x08\x63"  # rqlited has no command of this type.

    with pytest.raises(reported):
        contextvars.Context().run(replay.replay, database(tmp_path), writes())


@pytest.mark.parametrize("named", [3, 4], ids=["after the hashing", "after the naming"])
async def test_checkpoint_of_a_file_that_has_changed_meanwhile_is_not_built_from(
    cluster: Cluster, named: int
) -> None:
    """All checksums of its blocks are right, so only the hashes of its pages can show the mistake."""
    a = cluster.places["a"]
    archive(a.own, 1, 5)
    pages = {}
    for index in (3, 4):
        (source := cluster.directory / "source").write_bytes(state(index).file)
        with source.open("rb") as file:
            pages[index] = segments.hash_pages(file)
    segment = Segment(ID, 1, 3, 3, "checkpoint", id=pages[3].id)
    with source.open("rb") as file:
        numbers = pages[named].changed(None)
        segments.write_pages(a.own.file(segment), segment, file, pages[named], numbers)
    await a.histories.materialize(ID, Position(1, 3), cluster.directory / "built")
    assert rows_in(cluster.directory / "built") == upto(3)


@pytest.mark.parametrize("length", [10, 5000])
def test_truncated_file_does_not_become_a_checkpoint(tmp_path: Path, length: int) -> None:
    (file := tmp_path / "db").write_bytes(state(3).file[:length])
    with pytest.raises(ValueError, match="not a complete"):
        History(tmp_path / ID).store(file, Position(1, 3), 1)


async def test_damaged_download_is_not_kept_for_a_new_generation(cluster: Cluster) -> None:
    """The member promises to have the origin, and the others may delete their copies then."""
    a, b, c = cluster.places.values()
    damage(a.own.file(*archive(a.own, 1, 6)))
    generation = Generation(origin=Origin(ID, Position(1, 5)))
    with pytest.raises(Gap, match="damaged"):
        await c.histories.fetch(FORK, generation)
    archive(b.own, 1, 3, 6)
    await c.histories.fetch(FORK, generation)
    assert rows_at(c.histories.history(FORK), 5) == upto(5)


async def test_origin_of_a_proposed_restore_does_not_expire(cluster: Cluster) -> None:
    """The member has promised to build it. That holds even if an earlier generation begins first."""
    a = cluster.places["a"]
    archive(a.own, 1, 3, 5, time=START)
    checkpoint(a.own, 5, time=START)
    end = LogEnd(1, 1, 5)
    await a.histories.fetch(ID, Generation(3, Origin(ID, Position(1, 3)), 5, end))
    a.own.begin(Generation(2, Origin(ID, end.position), 5, end))
    await a.histories.retention.sweep()
    assert rows_at(a.own, 3) == upto(3)


async def test_merge_keeps_its_sources_if_the_disk_has_damaged_its_result(cluster: Cluster) -> None:
    a = cluster.places["a"]
    archive(a.own, *range(1, 9))
    a.histories.archiver.growth.listed(ID, GROWTH)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(segments, "sync_file", damage)
        await a.histories.retention.compact()
    assert any(a.own.path.glob(f"*{DAMAGED}"))
    assert rows_at(a.own, 8) == upto(8)


@pytest.mark.slow
async def test_build_is_complete_at_whichever_call_a_merge_replaces_its_segments(
    cluster: Cluster,
) -> None:
    a = cluster.places["a"]
    file = cluster.directory / "built"

    def merge() -> None:
        a.own.join(sources)
        for source in sources:
            a.own.file(source).unlink()

    for disk in at_each_call(cluster.directory / "a", merge):
        a.own.erase()
        sources = archive(a.own, 1, 3, 6)
        with disk.watching():
            await a.histories.materialize(ID, Position(1, 5), file)
        assert rows_in(file) == upto(5), disk.struck
