"""A busy cluster spreads its awake replicas and leaders over new and restarted machines.

The clients send plain HTTP without idempotency keys, and repeat nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import httpx
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.launcher import Node, cluster, event, join, merged

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAMES: Final = tuple(f"d{number}" for number in range(4))
INSERT: Final = "INSERT INTO t VALUES (1)"
THINK_S: Final = 0.3
"""The time between two steps of a transaction, and between two other writes."""
BALANCED_WITHIN_S: Final = 90


async def post(client: httpx.AsyncClient, path: str, **body: Any) -> dict[str, Any]:
    reply = await client.post(f"/v1/database/{path}", json=body)
    assert reply.status_code == 200, reply.text
    assert not reply.json().get("error"), reply.text
    return reply.json()


async def write(client: httpx.AsyncClient, name: str) -> None:
    await post(client, "exec", database=name, sql=INSERT)
    await post(client, "query", database=name, sql="SELECT count(*) FROM t")
    await trio.sleep(THINK_S)


async def transact(client: httpx.AsyncClient, name: str) -> None:
    """Hold the write lock for longer than a gateway waits before it turns to a stand-in."""
    step = await post(client, "session", database=name, queries=["BEGIN IMMEDIATE"], n=1)
    for number, sql in enumerate((INSERT, "SELECT count(*) FROM t", "COMMIT"), start=2):
        await trio.sleep(THINK_S)
        session = {"session": step["session"], "state": step["state"], "n": number}
        step = await post(client, "session", database=name, queries=[sql], **session)


@asynccontextmanager
async def traffic(nodes: list[Node], written: Counter[str]) -> AsyncGenerator[None]:
    """Write to each database through one node, while another runs one transaction after another."""
    over = trio.Event()

    async def repeat(work: Any, node: Node, name: str) -> None:
        async with node.client() as client:
            while not over.is_set():
                await work(client, name)
                written[name] += 1

    async with trio.open_nursery() as nursery:
        for number, name in enumerate(NAMES):
            nursery.start_soon(repeat, write, nodes[number % len(nodes)], name)
            nursery.start_soon(repeat, transact, nodes[(number + 1) % len(nodes)], name)
        yield
        over.set()


async def until_balanced(nodes: list[Node], *, gap: int) -> None:
    """Wait until ``torpor nodes`` shows all replicas and leaders, at most ``gap`` apart."""

    def is_even(counts: list[Any], total: int) -> bool:
        return None not in counts and sum(counts) == total and max(counts) - min(counts) <= gap

    with trio.fail_after(BALANCED_WITHIN_S):
        while True:
            views = await node_rpc(nodes[0], "nodes")
            awake, leaders = ([view[key] for view in views] for key in ("awake", "leaders"))
            if is_even(awake, 3 * len(NAMES)) and is_even(leaders, len(NAMES)):
                return
            await trio.sleep(THINK_S)


@pytest.mark.long
async def test_busy_cluster_balances_after_a_restart_and_growth_and_fails_no_request(
    tmp_path: Path,
) -> None:
    written = Counter[str]()
    async with cluster(tmp_path, database={"rebalance_after": "2s"}) as nodes:
        for name in NAMES:
            await nodes[0].execute(name, "CREATE TABLE t (n INT)")
        *others, restarted = nodes
        restarted.process.terminate()
        await restarted.ended()
        for name in NAMES:
            await others[0].execute(name, "DELETE FROM t")

        async with traffic(others, written):
            since = len(restarted.lines)
            await restarted.start()
            await restarted.until(merged, since=since)
            # Two nodes lead all four databases, so this takes a handover to the restarted one.
            await until_balanced(nodes, gap=1)
        async with traffic(nodes, written):
            await join(nodes, 2)
            await until_balanced(nodes, gap=2)

        # Three moves are the fewest that lead from 4, 4, 4, 0, 0 to such a balance.
        assert sum(node.count(event("copy complete")) for node in nodes) == 3
        for name in NAMES:
            rows = await nodes[-1].rows(name, "SELECT count(*) AS n FROM t")
            assert rows == [{"n": written[name]}]
