"""On real nodes, no read adds a file to a history, and the files of many writes are merged (H9)."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from runtime.common.machine.directories import Directories
from runtime.node.history.compaction import GROWTH
from runtime.node.history.directory import History
from runtime.node.history.segment import write_entries
from tests.launcher import APP, Node, cluster, single_node
from tests.node.history.bucket.backups import (
    ROWS,
    eventually,
    fill,
    opened,
    settings,
    sleep,
    until_backed_up,
)
from tests.waits import inspected
from torpor import AsyncClient

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


async def history_of(node: Node, name: str) -> History:
    return History(Directories(node.data).histories / (await inspected(node, name))["incarnation"])


async def test_H9_reads_see_the_newest_write_and_add_no_file(tmp_path: Path) -> None:
    """One of the two nodes has no replica, so it reads the log of the other."""
    options = {"hibernation_timeout": "1h", "database": {"replication_factor": 1}}
    async with cluster(tmp_path, 2, **options) as nodes:
        await fill(nodes[0], "users")
        histories = [await history_of(node, "users") for node in nodes]
        for number, node in enumerate(nodes * 3):
            async with AsyncClient(APP, [node.gateway], node.key) as client:
                database = client.database("users")
                cursor = (await database.changes()).cursor
                await database.execute(sql := f"INSERT INTO t VALUES ({number})")
                (batch,) = (await database.changes(cursor)).batches
                newest = (await database.history()).entries[0]
                assert (newest.position, newest.statements) == (batch.position, [sql])
                at = ("now", batch.position, datetime.now(UTC))[number // 2]
                assert [n for (n,) in await database.query(ROWS, at=at)] == [*range(number + 1)]
                await database.fork(f"fork{number}")
        kinds = [segment.kind for history in histories for segment in history.segments()]
        # The sweep that follows a node's start may have archived once.
        assert kinds in (["link"], ["link", "writes"], ["link", "idle"])
        assert len(await nodes[0].rows("fork5", ROWS)) == 6


async def test_H9_history_with_a_file_for_each_write_is_merged_on_the_disk_and_in_the_bucket(
    tmp_path: Path,
) -> None:
    """The test cuts a real history as a follower of the feed did in 0.3.0."""
    (url := tmp_path / "bucket").mkdir()
    values = [*range(2 * GROWTH)]
    async with single_node(tmp_path, history=settings(tmp_path, str(url))) as node:
        await fill(node, "users")
        async with AsyncClient(APP, [node.gateway], node.key) as client:
            cursor = (await client.database("users").changes()).cursor
        await fill(node, "users", *values)
        await sleep([node], "users")
        history = await history_of(node, "users")
        await node.stop()
        prefix, whole = opened(tmp_path, str(url)), history.timeline().ranges(1)
        for index in range(1, whole[-1].through):
            writes = history.between(1, index, index + 1)
            write_entries(history.path, history.id, 1, index, index + 1, writes)
        history.delete(segment for segment in whole if segment.through > segment.after + 1)
        # Without a checkpoint and the journal, a restore needs all merged writes.
        history.delete(history.timeline().checkpoints())
        prefix.compact(prefix.journal())
        prefix.erase([history.id])
        for segment in history.segments():
            prefix.put(history.id, segment, history.file(segment))
        assert len(prefix.listing(history.id)) > len(values)
        await node.start()

        async def merged() -> bool:
            return max(len(history.segments()), len(prefix.listing(history.id))) < GROWTH // 2

        await eventually(merged)
        await until_backed_up(tmp_path, str(url), users=values)
        async with AsyncClient(APP, [node.gateway], node.key) as client:
            database = client.database("users")
            batches = (await database.changes(cursor)).batches
            past = await database.query(ROWS, at=batches[9].position)
        assert [batch.changes[0].row["n"] for batch in batches] == values
        assert [n for (n,) in past] == values[:10]


async def test_H9_wakes_with_a_write_leave_a_bounded_number_of_files(tmp_path: Path) -> None:
    """Each wake adds a segment and a checkpoint."""
    (url := tmp_path / "bucket").mkdir()
    values = [*range(50)]
    async with cluster(tmp_path, history=settings(tmp_path, str(url))) as nodes:
        times = []
        for value in values:
            await fill(nodes[0], "users", value)
            times.append(datetime.now(UTC))
            await sleep(nodes, "users")
        histories = [await history_of(node, "users") for node in nodes]
        prefix = opened(tmp_path, str(url))

        async def compacted() -> bool:
            places = [prefix.listing(histories[0].id), *(own.segments() for own in histories)]
            return max(map(len, places)) < 80

        await eventually(compacted)
        await until_backed_up(tmp_path, str(url), users=values)
        async with AsyncClient(APP, [nodes[0].gateway], nodes[0].key) as client:
            for value in values[::7]:
                rows = await client.database("users").query(ROWS, at=times[value])
                assert [n for (n,) in rows] == values[: value + 1]
