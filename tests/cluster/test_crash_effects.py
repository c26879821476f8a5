"""SIGKILL of a node at each effect of a replacement and of a drop, on real processes (R8, R44).

The effects are those that a first run shows, which nobody disturbs. So a new kind of effect is
covered without being named here. `make long` takes all of a drop and four of a replacement; the
simulator's sweep has the others."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable
from pathlib import Path

import httpx
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import NodeDidNotStart
from tests.cluster.actions import die
from tests.launcher import APP, DEBUG, POLL_INTERVAL, Node, action, cluster, merged
from tests.waits import inspected
from torpor.cli.rpc import Rejected, Unreachable

pytestmark = [pytest.mark.real, pytest.mark.slow]

WITHIN = 120.0
ALL = 1 << 10
most = pytest.mark.parametrize("most", [2, ALL])
"""How many kinds of effects are struck, evenly over the whole story."""


def kinds(nodes: list[Node], since: dict[str, int]) -> list[str]:
    """The kinds of effects that these nodes have executed, in the order of their first time."""
    lines = [
        line
        for node in nodes
        for line in node.lines[since.get(node.peer, 0) :]
        if line.get("event") == "action"
    ]
    return [
        *dict.fromkeys(line["kind"] for line in sorted(lines, key=lambda line: line["timestamp"]))
    ]


def spread(found: list[str], most: int) -> list[str]:
    return found[:: max(1, len(found) // most)][:most]


@contextlib.asynccontextmanager
async def struck(nodes: list[Node], kind: str) -> AsyncGenerator[None]:
    """Whichever node is the first to execute such an effect dies at once. An init system starts
    it again."""
    victims: list[Node] = []

    def kill(node: Node) -> Callable[[], None]:
        def now() -> None:
            if not victims:
                victims.append(node)
                node.kill()

        return now

    for node in nodes:
        node.trap(action(kind), kill(node))
    async with trio.open_nursery() as nursery:

        async def start_again() -> None:
            while not victims:  # noqa: ASYNC110 (a trap may never spring)
                await trio.sleep(POLL_INTERVAL)
            await victims[0].process.wait()
            await started(victims[0])

        nursery.start_soon(start_again)
        yield
        if not victims:
            nursery.cancel_scope.cancel()
    for node in nodes:
        node.traps.clear()


async def insisted(do: Callable[[], Awaitable[bool]]) -> None:
    """Retry until it succeeds, as a careful client does."""
    with trio.fail_after(WITHIN):
        while True:
            with contextlib.suppress(httpx.HTTPError, Rejected, Unreachable, NodeDidNotStart):
                if await do():
                    return
            await trio.sleep(POLL_INTERVAL)


async def started(node: Node) -> None:
    """Start the node, and start it again if it exits at once, as an init system would."""

    async def serves() -> bool:
        await node.start()
        return True

    await insisted(serves)


async def written(node: Node, database: str, *rows: int) -> None:
    """Each row is written once, whatever becomes of the requests."""

    async def write(number: int, sql: str) -> bool:
        async with node.client() as client:
            body = {"database": database, "sql": sql}
            key = {"Idempotency-Key": f"{database}-{number}"}
            return (
                await client.post("/v1/database/exec", json=body, headers=key)
            ).status_code == 200

    await insisted(lambda: write(0, "CREATE TABLE IF NOT EXISTS t (n INT)"))
    for row in rows:
        await insisted(lambda row=row: write(row, f"INSERT INTO t VALUES ({row})"))


async def healed(nodes: list[Node], database: str) -> None:
    """Wait until all these nodes are members of the database, and serve it."""
    peers = {node.peer for node in nodes}

    async def whole() -> bool:
        views = [await inspected(node, database) for node in nodes]
        return all(
            view
            and {member["peer"] for member in view["members"] if member["raft"]} == peers
            and view["state"] == "active"
            for view in views
        )

    await insisted(whole)


async def dropped(nodes: list[Node], database: str) -> None:
    """However often it has to be requested. Nothing of it runs on any node. Data that a dead node
    had not moved yet is given up later."""

    async def gone() -> bool:
        for node in nodes:
            if await inspected(node, database):
                await node_rpc(node, "drop", app=APP, name=database)
                return False
        return not any(node.rqliteds(f"{APP}_{database}") for node in nodes)

    await insisted(gone)


@pytest.mark.long
@most
async def test_R8_drop_is_atomic_when_a_node_is_killed_at_any_of_its_effects(
    tmp_path: Path, most: int
) -> None:
    """After the kill, the database either has all its rows or does not exist."""
    async with cluster(tmp_path, 3, hibernation_timeout="0", logging=DEBUG) as nodes:

        async def drop(database: str, kind: str) -> dict[str, int]:
            await written(nodes[0], database, 1)
            since = {node.peer: len(node.lines) for node in nodes}
            async with struck(nodes, kind):
                with contextlib.suppress(Rejected, Unreachable):
                    await node_rpc(nodes[0], "drop", app=APP, name=database)

            async def decided() -> bool:
                reply = await nodes[1].post("query", database, "SELECT n FROM t")
                if reply.status_code == 200:
                    assert reply.json()["items"] == [{"n": 1}], kind
                return reply.status_code in (200, 404)

            await insisted(decided)
            await dropped(nodes, database)
            return since

        since = await drop("undisturbed", "nothing")
        for number, kind in enumerate(spread(kinds(nodes, since), most)):
            await drop(f"d{number}", kind)


@pytest.mark.long
async def test_R44_P53_a_replacement_survives_kills_at_its_effects(tmp_path: Path) -> None:
    """A machine dies, and then a node that takes part in its replacement is killed. Afterwards the
    three remaining nodes have every row."""
    database_settings = {"replication_factor": 3, "replace_after": "2s"}
    async with cluster(
        tmp_path, 4, hibernation_timeout="0", database=database_settings, logging=DEBUG
    ) as nodes:

        async def replace(database: str, kind: str) -> list[str]:
            await written(nodes[0], database, 1)
            members = {
                member["peer"] for member in (await inspected(nodes[0], database))["members"]
            }
            dead = next(node for node in nodes[1:] if node.peer in members)
            left = [node for node in nodes if node is not dead]
            since = {node.peer: len(node.lines) for node in left}
            await die(dead)
            async with struck(left, kind):
                await healed(left, database)
            found = kinds(left, since)
            await written(left[0], database, 2)
            rows = await left[-1].rows(database, "SELECT n FROM t ORDER BY n")
            assert [row["n"] for row in rows] == [1, 2], kind
            seen = len(dead.lines)
            await started(dead)
            await dead.until(merged, since=seen, within=WITHIN)
            await dropped(nodes, database)
            return found

        found = await replace("undisturbed", "nothing")
        for number, kind in enumerate(spread(found, 4)):
            await replace(f"d{number}", kind)
