"""What weeks without a request do to a database, on real nodes whose clocks go forward."""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import children
from runtime.node.history import remnants
from runtime.node.history.bucket.restore_test import SCRATCH
from runtime.node.history.bucket.service import DIRECTORY
from tests.cli.command import torpor
from tests.clocks import DAY, WallClocks, wall_clocks
from tests.cluster.actions import holdable, starts_held
from tests.launcher import Node, cluster, event, single_node
from tests.node.history.bucket.backups import (
    ROWS,
    eventually,
    fill,
    settings,
    sleep,
    until_backed_up,
)
from tests.waits import until, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.long]


async def restart_on_day(day: int, nodes: list[Node], clocks: WallClocks) -> None:
    for node in nodes:
        await node.stop()
        node.forget_log()
    for node in nodes:
        clocks.set(node, day * DAY)
        await clocks.start(node)


async def changes(node: Node, **parameters: str) -> dict[str, Any]:
    async with node.client() as client:
        reply = await client.get("/v1/database/changes", params={"database": "users"} | parameters)
    assert reply.status_code == 200, reply.text
    return reply.json()


def files_with(text: bytes, nodes: list[Node]) -> set[str]:
    """Return the names of the replicas' files that contain this text."""
    names = set[str]()
    for node in nodes:
        for file in node.data.glob(f"{node.app}_users/**/*"):
            with suppress(FileNotFoundError, IsADirectoryError):
                if text in file.read_bytes():
                    names.add(file.name)
    return names


async def test_a_deleted_row_leaves_the_replicas_of_a_hibernating_database(
    tmp_path: Path, directory: str
) -> None:
    history = settings(tmp_path, directory)
    async with cluster(tmp_path, history=history) as nodes:
        first = nodes[0]
        await fill(first, "users", 1)
        await first.execute("users", "INSERT INTO t VALUES (upper('a-customer')) RETURNING n")
        await first.execute("users", "DELETE FROM t WHERE n <> 1")
        await fill(first, "plain", 1)
        await sleep(nodes, "plain")
        await sleep(nodes, "users")
        cursor = (await changes(first))["cursor"]
        assert files_with(b"A-CUSTOMER", nodes) >= {"raft.db", "db.sqlite"}

        async def is_gone() -> bool:
            return not files_with(b"A-CUSTOMER", nodes)

        with wall_clocks() as clocks:
            await restart_on_day(21, nodes, clocks)
            await eventually(is_gone)
            await until_asleep(nodes, "users", sealed=True)
            # The other database has returned no rows, and so was not woken.
            assert sum(node.count(event("idempotency keys expired")) for node in nodes) == 1
            for name in ("users", "plain"):
                await fill(first, name, 2)
                assert await first.rows(name, ROWS) == [{"n": 1}, {"n": 2}]
            assert len((await changes(first, after=cursor))["batches"]) == 1
            await until_backed_up(tmp_path, directory, users=[1, 2], plain=[1, 2])


async def test_the_file_of_a_starting_replica_is_not_reported_as_damaged(tmp_path: Path) -> None:
    rqlite = holdable(tmp_path)
    async with single_node(tmp_path / "node", rqlite=rqlite, history={"keep": "1s"}) as node:
        await fill(node, "users", 1)
        await sleep([node], "users")
        (file,) = node.data.glob(f"{node.app}_users/*/rqlite/db.sqlite")
        async with trio.open_nursery() as nursery:
            with starts_held(node):
                nursery.start_soon(node.post, "query", "users", ROWS)
                await trio.to_thread.run_sync(until, lambda: children(node.pid, rqlite["binary"]))
                # rqlited begins with an empty file, into which it then restores its snapshot.
                file.unlink()
                with closing(sqlite3.connect(file)) as empty:
                    empty.execute("PRAGMA journal_mode = WAL")
                # A sweep logs nothing for which the test could wait.
                await trio.sleep(remnants._POLL_S + 1)
        assert await node.rows("users", ROWS) == [{"n": 1}]
        assert node.count(event("old rows not removed")) == 0


async def test_a_skipped_restore_test_shows_in_the_status_until_it_is_made(
    tmp_path: Path, directory: str
) -> None:
    history = settings(tmp_path, directory, test_every="1s")
    async with single_node(tmp_path, history=history) as node:

        async def is_reported() -> bool:
            problems = (await node_rpc(node, "status"))["problems"]
            return any(problem["kind"] == "restore-test-skipped" for problem in problems)

        # A file is in the place of the test's directory, so nothing can be written there.
        obstacle = node.data / DIRECTORY / SCRATCH
        obstacle.parent.mkdir(exist_ok=True)
        obstacle.touch()
        await fill(node, "users", 1)
        await sleep([node], "users")
        await eventually(is_reported)
        assert "skipped" in (await torpor(node, "status"))[1]
        obstacle.unlink()
        await node.until(event("restore tested"))
        assert not await is_reported()
