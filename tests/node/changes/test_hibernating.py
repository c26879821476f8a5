"""The feed of a hibernating database, which a member counts and reads from history. The write with
the index ``n`` is the batch with the number ``n - 2``."""

from __future__ import annotations

from contextlib import suppress

import pytest
from attrs import astuple, evolve

from protocol.wire.records import Record, Seal
from runtime.common.machine.directories import Directories
from runtime.common.machine.file_stat import FileStat
from runtime.node.changes.log import Cursor, Logs, Page
from runtime.node.history.errors import Gap, Unavailable
from runtime.node.rqlited import sealed_files
from tests.node.history.disk import at_each_call
from tests.node.history.places import ID, Cluster, cluster, damage
from tests.node.history.replicas import archive, checkpoint, in_this_thread, state, stopped_replica

__all__ = ["cluster", "in_this_thread"]

FIRST = Cursor(ID, 1, 1, 0)


def hibernate(cluster: Cluster, *cuts: int, members: str = "ab") -> Record:
    """Give the members a segment between each two of these indexes, and a snapshot at the last.
    Return the record, whose version is higher for a later index."""
    for peer in members:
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


def sealed_at_3(cluster: Cluster) -> Record:
    """Give the member ``a`` a sealed file, from which it counts the batches."""
    record = hibernate(cluster, 1, 3)
    files = Directories(cluster.directory / "a").replica("shop_users", ID)
    files.database.write_bytes(state(3).file)
    sealed_files.store(files, sealed_files.Kept(Seal(1, 3), astuple(FileStat.of(files.database))))
    return evolve(record, seal=Seal(1, 3))


async def test_page_has_the_writes_of_a_wake_that_this_member_has_missed(cluster: Cluster) -> None:
    """Both its cached count and its sealed file are those of the earlier hibernation."""
    logs = logs_of(cluster)
    cursor = (await logs.present(sealed_at_3(cluster))).cursor
    record = evolve(hibernate(cluster, 3, 4, members="b"), seal=Seal(2, 4))
    assert positions(await logs.after(record, cursor)) == ["1.4"]


async def test_new_cursor_lies_after_the_writes_of_a_wake_that_this_member_does_not_know_of(
    cluster: Cluster,
) -> None:
    """An earlier cursor would show its reader rows that were deleted before it began to follow."""
    logs = logs_of(cluster)
    record = sealed_at_3(cluster)
    await logs.present(record)
    hibernate(cluster, 3, 4, members="b")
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
