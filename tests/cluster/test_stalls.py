"""One rqlited stalls, while its node and its gateway live: the leader's, or a follower's."""

from __future__ import annotations

import os
import sqlite3
import subprocess
from collections import Counter
from collections.abc import Generator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

import httpx
import psutil
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.cluster.actions import import_file
from tests.launcher import POLL_INTERVAL, Node, cluster, event, single_node
from tests.syscalls import frozen
from tests.waits import own_rows, until_asleep, until_leader, until_rows

pytestmark = [pytest.mark.real, pytest.mark.long]

WITHIN = 15.0
"""Seconds, half the timeout of a query. It takes about two, and more on a busy machine."""


async def write(client: httpx.AsyncClient, n: int, *, key: str = "") -> bool:
    """Whether it was acknowledged. Only without a key its outcome may be unknown."""
    reply = await client.post(
        "/v1/database/exec",
        json={"database": "users", "sql": "INSERT INTO t VALUES (?)", "args": [n]},
        headers={"Idempotency-Key": key} if key else {},
    )
    if reply.status_code != 200:
        assert not key, reply.text
        assert reply.json()["may_have_committed"] is True, reply.text
    return reply.status_code == 200


async def read(client: httpx.AsyncClient, consistency: str) -> Counter[int]:
    asked = {"database": "users", "sql": "SELECT n FROM t", "consistency": consistency}
    reply = await client.post("/v1/database/query", json=asked)
    assert reply.status_code == 200, reply.text
    return Counter(row["n"] for row in reply.json()["items"])


@contextmanager
def faulty_disk(
    process: psutil.Process, fault: str, calls: str = "fdatasync,fsync"
) -> Generator[None]:
    """Inject a fault into these system calls of the process, with the strace that
    ``make test-tools`` provides."""
    options = ["-e", f"trace={calls}", "-e", f"inject={calls}:{fault}", "-o", os.devnull]
    command = ["strace", "-f", "-p", str(process.pid), *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert tracer.stderr is not None
            assert "attached" in tracer.stderr.readline()
            yield
        finally:
            tracer.kill()


async def request_from_all(nodes: list[Node], first: int) -> dict[int, bool]:
    """Send one request of each kind to each gateway, all at the same time. Returns whether each
    write was acknowledged, by the write's number."""
    written: dict[int, bool] = {}

    async def one(node: Node, n: int) -> None:
        async with node.client() as client, trio.open_nursery() as nursery:

            async def plain() -> None:
                written[n] = await write(client, n)

            async def keyed() -> None:
                written[n + 1] = await write(client, n + 1, key=f"key-{n}")

            nursery.start_soon(plain)
            nursery.start_soon(keyed)
            for consistency in ("none", "weak", "strong"):
                nursery.start_soon(read, client, consistency)

    with trio.fail_after(WITHIN):
        async with trio.open_nursery() as nursery:
            for place, node in enumerate(nodes):
                nursery.start_soon(one, node, first + 10 * place)
    return written


@pytest.mark.parametrize("who", ["leader", "follower"])
async def test_rqlited_that_stalls_is_restarted_while_the_database_keeps_serving(
    tmp_path: Path, who: str
) -> None:
    async with cluster(tmp_path, hibernation_timeout="3s") as nodes:
        await nodes[0].execute("users", "CREATE TABLE t AS SELECT -1 AS n")
        leader = await until_leader(nodes)
        for node in nodes:
            await until_rows(node, [-1])
        still = next(node for node in nodes if (node is leader) == (who == "leader"))
        (process,) = still.rqliteds()
        since = len(still.lines)
        with frozen([process.pid]):
            written = await request_from_all(nodes, 0)
            later = await request_from_all(nodes, 100)
            assert all(later.values()), "no write is in doubt any more"
            written |= later

            with trio.fail_after(WITHIN):
                while not (shown := (await node_rpc(still, "status"))["stalled"]):  # noqa: ASYNC110
                    await trio.sleep(POLL_INTERVAL)
            assert [(stall["database"], stall["pid"]) for stall in shown] == [
                ("shop/users", process.pid)
            ]
            assert "is stalled" in " ".join((await node_rpc(still, "node check"))["missing"])
            died = await still.until(event("rqlited died"), since=since, within=40)
        assert "stalled" in died["because"]
        await still.until(event("instance started"), since=since)
        assert (await node_rpc(still, "status"))["stalled"] == []
        async with still.client() as client:
            there = await read(client, "strong")
        assert max(there.values()) == 1, "nothing has happened twice"
        assert {n for n, done in written.items() if done} <= set(there)
        await until_asleep(nodes, sealed=True)


@pytest.mark.tools
async def test_follower_catches_up_after_a_failed_write_has_deadlocked_its_leaders_pipeline(
    tmp_path: Path,
) -> None:
    """The deadlock needs a rejection while two more requests wait, and is then a race. So the fault
    is repeated until it has happened."""
    async with cluster(tmp_path) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        leader = await until_leader(nodes)
        follower = next(node for node in nodes if node is not leader)
        (process,) = follower.rqliteds()
        since = len(follower.lines)
        numbers = count()
        async with leader.client() as client:

            async def write_for(seconds: float) -> int:
                until = trio.current_time() + seconds
                while True:
                    n = next(numbers)
                    assert await write(client, n, key=f"key-{n}")
                    if trio.current_time() > until:
                        return n

            for _ in range(20):
                await write_for(0.2)
                with faulty_disk(process, "error=EIO:delay_enter=300ms"):
                    last = await write_for(1)
                await write_for(2)
                if last not in await own_rows(follower):
                    break
            await follower.until(event("follower stuck"), since=since, within=40)
            await until_rows(follower, range(await write_for(0) + 1))


@pytest.mark.tools
async def test_import_succeeds_although_the_deletion_of_its_upload_is_slow(tmp_path: Path) -> None:
    """Deleting gigabytes can take longer than a worker's lease from its node, which is 5 s."""
    with closing(sqlite3.connect(tmp_path / "users.db")) as file:
        file.executescript("CREATE TABLE t AS SELECT 1 AS n")
    async with single_node(tmp_path / "node") as node:
        (worker,) = node.workers()
        with faulty_disk(worker, "delay_enter=6s:when=1", calls="unlinkat"):
            await import_file(node, tmp_path / "users.db", within=60)
        assert await node.rows("users", "SELECT n FROM t") == [{"n": 1}]
