"""The feed of a hibernating database, which a member counts and reads from history. The write with
the index ``n`` is the batch with the number ``n - 2``."""

from __future__ import annotations

from contextlib import suppress

import pytest

from protocol.wire.records import Record
from runtime.common.machine.directories import Directories
from runtime.node.changes.log import Cursor, Logs, Page
from runtime.node.history.errors import Gap, Unavailable
from tests.node.history.disk import at_each_call
from tests.node.history.places import ID, Cluster, cluster, damage
from tests.node.history.replicas import archive, checkpoint, in_this_thread, stopped_replica

__all__ = ["cluster", "in_this_thread"]

FIRST = Cursor(ID, 1, 1, 0)


def hibernate(cluster: Cluster, *cuts: int) -> Record:
    """Give both members a segment between each two of these indexes, and a snapshot at the last.
    Return the record, whose version is higher for a later index."""
    for peer in "ab":
        archive(cluster.places[peer].own, *cuts)
        stopped_replica(cluster.directory / peer, snapshot=cuts[-1], log=[])
    version = cluster.publish().version._replace(sequence=cuts[-1])
    return cluster.publish(version=version, phase="hibernating")


def logs_of(cluster: Cluster) -> Logs:
    return Logs(Directories(cluster.directory / "a"), cluster.places["a"].histories, lambda _: None)


def positions(page: Page) -> list[str]:
    return [batch.position for batch in page.batches]


async def test_small_pages_deliver_each_batch_once(cluster: Cluster) -> None:
    record = hibernate(cluster, 1, 3, 5)
    logs = logs_of(cluster)
    pages = [Page([], FIRST)]
    for _ in range(5):
        pages.append(await logs.after(record, pages[-1].cursor, size=1))
    assert [*map(positions, pages[1:])] == [["1.2"], ["1.3"], ["1.4"], ["1.5"], []]
    assert [page.more for page in pages[1:]] == [True, True, True, False, False]


async def test_count_is_read_again_after_the_database_has_been_awake(cluster: Cluster) -> None:
    record = hibernate(cluster, 1, 3)
    logs = logs_of(cluster)
    cursor = (await logs.present(record)).cursor
    page = await logs.after(hibernate(cluster, 3, 4), cursor)
    assert positions(page) == ["1.4"]


async def test_new_cursor_lies_after_the_writes_of_a_wake_that_this_member_has_missed(
    cluster: Cluster,
) -> None:
    """An earlier cursor would show its reader rows that were deleted before it began to follow."""
    record = hibernate(cluster, 1, 3)
    logs = logs_of(cluster)
    await logs.present(record)
    hibernate(cluster, 3, 4)
    assert (await logs.present(record)).cursor == Cursor(ID, 1, 4, 3)


@pytest.mark.parametrize("kept", [[(1, 3), (4, 6)], [(4, 6)], [(1, 3)]])
async def test_batch_that_history_lacks_is_not_skipped(
    cluster: Cluster, kept: list[tuple[int, int]]
) -> None:
    for peer in "ab":
        for cuts in kept:
            archive(cluster.places[peer].own, *cuts)
        checkpoint(cluster.places[peer].own, 6)
    record = hibernate(cluster, 6)
    with pytest.raises(Gap):
        await logs_of(cluster).after(record, FIRST)


async def test_damaged_segment_is_read_from_another_member(cluster: Cluster) -> None:
    a, b, _ = cluster.places.values()
    damage(a.own.file(*archive(a.own, 1, 4)))
    archive(b.own, 1, 2, 4)
    checkpoint(a.own, 4)
    page = await logs_of(cluster).after(hibernate(cluster, 4), FIRST)
    assert positions(page) == ["1.2", "1.3", "1.4"]


async def test_member_that_has_missed_a_repair_does_not_reset_a_newer_cursor(
    cluster: Cluster,
) -> None:
    record = hibernate(cluster, 1, 3)
    with pytest.raises(Unavailable, match="behind"):
        await logs_of(cluster).after(record, Cursor(ID, 2, 3, 2))


@pytest.mark.slow
async def test_page_is_complete_and_no_cursor_is_reset_whichever_call_fails(
    cluster: Cluster,
) -> None:
    record = hibernate(cluster, 1, 4)
    for disk in at_each_call(cluster.directory / "a"):
        page = None
        with disk.watching(), suppress(OSError, Unavailable):
            page = await logs_of(cluster).after(record, FIRST)
        assert disk.struck if page is None else positions(page) == ["1.2", "1.3", "1.4"]
