"""When one member of a real cluster fails, the others keep serving, no acknowledged write is lost,
and the member catches up when it returns."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import psutil
import pytest
import trio

from tests.cluster.actions import die
from tests.launcher import Node, cluster, event
from tests.syscalls import frozen
from tests.waits import (
    until_asleep,
    until_down,
    until_leader,
    until_one,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

SERVED_WITHIN = 20.0
ENDED_BY_TIME = {"query-timeout", "wake-timeout", "may-have-committed"}


async def numbers(node: Node) -> list[int]:
    return [row["n"] for row in await node.rows("users", "SELECT n FROM t ORDER BY n")]


async def insert(node: Node, n: int) -> bool:
    """Whether the write was acknowledged; if not, its client got the error that it may have happened."""
    reply = await node.post("exec", "users", "INSERT INTO t VALUES (?)", [n])
    if reply.status_code == 200:
        return True
    assert reply.json().get("may_have_committed") is True, reply.text
    return False


@asynccontextmanager
async def kept_awake(node: Node) -> AsyncIterator[None]:
    """Queries through ``node`` all the time: however slowly the rest happens, the database does not
    fall asleep meanwhile."""

    async def run_queries() -> None:
        while True:
            await node.rows("users", "SELECT 1 AS x")
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_queries)
        yield
        nursery.cancel_scope.cancel()


async def served(nodes: list[Node], first: int, before: list[int]) -> list[int]:
    """A write through each of these nodes, and a read that has all that was acknowledged; what is
    in the table then."""
    acknowledged = set(before)
    with trio.fail_after(SERVED_WITHIN):
        for n, node in enumerate(nodes, first):
            if await insert(node, n):
                acknowledged.add(n)
        for node in nodes:
            assert acknowledged <= set(await numbers(node))
    return await numbers(nodes[0])


@pytest.mark.long
async def test_database_serves_while_a_member_is_dead_and_the_member_catches_up_on_return(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="2s") as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (0)")
        dead = await until_leader(nodes)
        others = [node for node in nodes if node is not dead]
        await die(dead)
        rows = await served(others, 1, [0])
        for node in others:
            await until_down(node, dead)
        view = await until_asleep(others)
        assert view["seal"] is None  # not all are known to have stopped
        with trio.fail_after(SERVED_WITHIN):
            assert await numbers(others[1]) == rows
        rows = await served(others, 10, rows)

        since = [len(node.lines) for node in others]
        at = len(dead.lines)
        async with kept_awake(others[0]):
            await dead.start()
            await dead.until(event("instance started"), since=at)
        for node, before in zip(
            others, since, strict=True
        ):  # else they fall asleep without it, and without a seal
            await node.until(event("node live", peer=dead.peer), since=before)
        rows = await served([dead], 20, rows)
        view = await until_asleep([dead, *others], sealed=True)

        await others[0].rows(
            "users", "SELECT 1 AS x"
        )  # once more; this time it returns to a database that sleeps
        await until_one(dead, lambda seen: seen["epoch"] > view["epoch"])
        await die(dead)
        for node in others:
            await until_down(node, dead)
        await until_asleep(others)
        await dead.start()
        await until_asleep(nodes)
        await served([dead, *others], 30, rows)


@pytest.mark.long
async def test_replica_written_by_another_major_version_of_rqlite_is_not_started_and_the_others_serve(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="800ms") as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (0)")
        await until_asleep(nodes, sealed=True)
        (foreign,) = (nodes[2].data / "shop_users").glob("*/rqlite")
        foreign.joinpath("wsnapshots").mkdir()
        before = {path: path.stat().st_mtime_ns for path in foreign.rglob("*")}
        async with kept_awake(nodes[0]):
            rows = await served([nodes[2], *nodes[:2]], 1, [0])
            view = await until_one(nodes[2], lambda seen: "data_foreign" in seen["error"])
            assert str(foreign) in view["error"]
            assert {path: path.stat().st_mtime_ns for path in foreign.rglob("*")} == before
        await nodes[2].until(event("generation begun"), within=60)  # repaired in its sleep (P69)
        at = len(nodes[2].lines)
        async with kept_awake(nodes[0]):
            await nodes[2].until(event("instance started"), since=at)
        await served(nodes, 10, rows)


@contextmanager
def paused(node: Node) -> Iterator[None]:
    """All processes of a node stall, as on a machine that swaps, or is being moved."""
    processes = [psutil.Process(node.pid), *node.workers(), *node.rqliteds()]
    with frozen(process.pid for process in processes):
        yield


async def begun(node: Node) -> list[int]:
    """The table with its first row. A busy machine may take longer to create the database than a
    client waits here, so each statement may be repeated."""
    with trio.fail_after(SERVED_WITHIN):
        for sql in (
            "CREATE TABLE IF NOT EXISTS t (n INT)",
            "INSERT INTO t SELECT 0 WHERE NOT EXISTS (SELECT 1 FROM t)",
        ):
            while (reply := await node.post("exec", "users", sql)).status_code != 200:
                assert reply.json()["type"].rpartition(":")[2] in ENDED_BY_TIME, reply.text
    return [0]


async def patiently(nodes: list[Node], n: int, before: list[int]) -> list[int]:
    """Like :func:`served`, but with clients that retry. A request that was on its way to a stalled
    leader gets no response, and ends by its own timeout."""
    with trio.fail_after(SERVED_WITHIN):
        for place, node in enumerate(nodes):
            while (
                reply := await node.post("exec", "users", "INSERT INTO t VALUES (?)", [n + place])
            ).status_code != 200:
                assert reply.json()["type"].rpartition(":")[2] in ENDED_BY_TIME, reply.text
            while (
                reply := await node.post("query", "users", "SELECT n FROM t")
            ).status_code != 200:
                assert reply.json()["type"].rpartition(":")[2] in ENDED_BY_TIME, reply.text
            assert {*before, n + place} <= {row["n"] for row in reply.json()["items"]}
    return await numbers(nodes[0])
