"""Several workers of one node share one writer, and find each other's sessions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import httpx
import psutil
import pytest
import trio

from protocol.workers import WorkerLeft
from tests.gateway.gateway_world import (
    World,
    client_of_each_worker,
    keyed,
    kind_of,
    one_database,
    post,
    rows,
)
from tests.gateway.transaction import Transaction

pytestmark = pytest.mark.real

WORKERS = 2
INCREMENT = "UPDATE t SET n = n + 1 RETURNING n"
Clients = dict[psutil.Process, httpx.AsyncClient]


@asynccontextmanager
async def several(directory: Path) -> AsyncIterator[tuple[World, Clients]]:
    """A counter, and for each worker a client whose one connection that worker has accepted."""
    async with one_database(directory, workers=WORKERS) as world, AsyncExitStack() as stack:
        clients = await client_of_each_worker(world, stack)
        first, *_ = clients.values()
        await post(first, "exec", sql="CREATE TABLE t (n); INSERT INTO t VALUES (0)")
        yield world, clients


async def takeovers(world: World) -> int:
    async with world.client("", base_url=world.engine.urls["one", "users"]) as rqlited:
        answer = await rqlited.post("/db/query", json=["SELECT epoch FROM state"])
    return answer.json()["results"][0]["values"][0][0]


async def test_R38_all_workers_write_through_one_writer(tmp_path: Path) -> None:
    seen: list[int] = []

    async def increment(client: httpx.AsyncClient) -> None:
        for n in range(20):
            answer = await keyed(client, f"{id(client)}-{n}", "exec", sql=INCREMENT)
            seen.append(answer.json()["items"][0]["n"])
            assert (await rows(client, "SELECT n FROM t"))[0][0] >= answer.json()["items"][0]["n"]

    async with several(tmp_path) as (world, clients):
        async with trio.open_nursery() as nursery:
            for client in clients.values():
                nursery.start_soon(increment, client)
        assert sorted(seen) == [*range(1, 20 * WORKERS + 1)]
        answers = [
            await keyed(client, "same", "exec", sql=INCREMENT) for client in clients.values()
        ]
        assert [answer.json().get("repeated") for answer in answers] == [None, True]
        for client in clients.values():
            failed = await post(client, "exec", sql="DELETE FROM nowhere")
            assert (kind_of(failed), failed.json()["code"]) == ("sql-error", "SQLITE_ERROR")
        assert await takeovers(world) == 1


async def test_R21_the_steps_of_a_transaction_may_reach_any_worker(tmp_path: Path) -> None:
    async with several(tmp_path) as (_, clients):
        one, other = clients.values()
        for n, (first, second) in enumerate(((one, other), (other, one))):
            tx = Transaction(first)
            assert await tx.do(INCREMENT) == [[2 * n + 1]]
            tx.client = second
            assert await tx.do(INCREMENT) == [[2 * n + 2]]
            assert await rows(first, "SELECT n FROM t") == [[2 * n]]
            await tx.commit()
            tx.client = first
            await tx.commit(again=True)


async def test_another_worker_takes_over_when_the_writer_is_killed(tmp_path: Path) -> None:
    async with several(tmp_path) as (world, clients):
        (writer, _), (_, survivor) = clients.items()
        assert (await keyed(survivor, "key", "exec", sql=INCREMENT)).status_code == 200
        tx = Transaction(survivor)
        await tx.do("UPDATE t SET n = 100")
        writer.kill()
        await world.engine.until(lambda: world.engine.of(WorkerLeft))
        assert (await keyed(survivor, "key", "exec", sql=INCREMENT)).json()["repeated"] is True
        assert (await post(survivor, "exec", sql=INCREMENT)).json()["items"] == [{"n": 2}]
        gone = await tx.send("COMMIT")
        assert (kind_of(gone), gone.json().get("may_have_committed")) == ("transaction-gone", None)
        assert await takeovers(world) == 2
