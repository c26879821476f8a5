"""When a cursor is reset, on the histories of two members in one process. A batch's number is its
Raft index here. The tests choose what the replica has counted, since that is what races with reading
history."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol.wire.records import Generation, LogEnd, Origin, Position, Record
from runtime.common.machine.directories import Directories
from runtime.node.changes.log import Cursor, Logs, Page
from runtime.node.history.bucket.encryption import Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.bucket.source import BucketSource
from runtime.node.history.errors import Gap, Unavailable
from runtime.node.history.segment import Segment
from tests.node.history.places import ID, START, Cluster, cluster

__all__ = ["cluster"]

REPAIRED = Generation(2, Origin(ID, Position(1, 9)), 9, LogEnd(1, 1, 9))
"""A generation that continues with the contents of the first, which has ended at index 9."""


def repair(cluster: Cluster) -> Record:
    for place in (cluster.places["a"], cluster.places["b"]):
        place.own.create()
        link = Segment(ID, 2, 9, 9, "link", START)
        place.own.file(evolve(link, origin=REPAIRED.origin, end=REPAIRED.end)).touch()
    return cluster.publish(generation=REPAIRED)


async def read(cluster: Cluster, record: Record, number: int, *, counted: int) -> Page:
    """Have the member ``a`` read from the batch ``number`` of the first generation on."""

    class Counted(Logs):
        async def _count(self, record: Record) -> tuple[int, bool]:
            return counted, False

    a = cluster.places["a"]
    logs = Counted(Directories(cluster.directory / "a"), a.histories, lambda _: None)
    return await logs.after(record, Cursor(ID, 1, number - 1, number))


async def test_cursor_crosses_a_repair_while_the_first_write_after_it_arrives(
    cluster: Cluster,
) -> None:
    cluster.places["a"].archive(1, 9)
    record = repair(cluster)
    cluster.places["b"].archive(9, 10, generation=2)
    page = await read(cluster, record, 8, counted=10)
    assert [batch.position for batch in page.batches] == ["1.8", "1.9"]
    assert page.cursor == Cursor(ID, 2, 9, 10)


async def test_cursor_passes_a_fenced_batch_at_the_end_of_a_generation(cluster: Cluster) -> None:
    cluster.places["a"].archive(1, 9)
    page = await read(cluster, repair(cluster), 8, counted=9)
    assert [batch.position for batch in page.batches] == ["1.8"]
    assert page.cursor == Cursor(ID, 2, 9, 9)


async def test_repair_during_a_read_does_not_reset_the_cursor(cluster: Cluster) -> None:
    cluster.places["a"].archive(1, 9)
    before = cluster.publish()
    repair(cluster)
    with pytest.raises(Unavailable):
        await read(cluster, before, 8, counted=9)


async def test_new_member_that_is_cut_off_does_not_reset_a_cursor(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    a, b, _ = cluster.places.values()
    b.archive(1, 9)
    record = repair(cluster)
    monkeypatch.setattr(a.histories, "_live", lambda: {"a"})
    with pytest.raises(Unavailable, match="no majority"):
        await read(cluster, record, 8, counted=10)


async def test_cursor_is_reset_if_no_member_has_its_writes(cluster: Cluster) -> None:
    cluster.places["a"].archive(1, 5)
    with pytest.raises(Gap, match="no longer has all writes"):
        await read(cluster, repair(cluster), 8, counted=10)


async def test_cursor_is_reset_by_a_restore_to_an_earlier_batch(cluster: Cluster) -> None:
    """The reader has rows that the database no longer has, although no new batch has arrived."""
    cluster.places["a"].archive(1, 9)
    restored = evolve(REPAIRED, origin=Origin(ID, Position(1, 4)))
    cluster.places["a"].own.begin(restored)
    with pytest.raises(Gap):
        await read(cluster, cluster.publish(generation=restored), 8, counted=5)


async def test_writes_that_only_the_bucket_still_has_do_not_reset_a_cursor(
    cluster: Cluster,
) -> None:
    a = cluster.places["a"]
    older, _newer = a.archive(1, 8, 9)
    (bucket := cluster.directory / "bucket").mkdir()
    prefix = Prefix(Objects(str(bucket), "c" * 32, Secret(b"a" * 32)))
    prefix.put(ID, older, a.own.file(older))
    a.histories.sources.append(BucketSource(prefix))
    a.own.delete([older])
    page = await read(cluster, repair(cluster), 8, counted=10)
    assert [batch.position for batch in page.batches] == ["1.8", "1.9"]
