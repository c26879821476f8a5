"""An HTTP client for the nodes that a benchmark measures. An unexpected response ends the
benchmark, so that a failure is never timed as a success."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import httpx
import trio
from attrs import define
from rich.console import Console

from runtime.cli.spawned.cluster import node_rpc
from tests.bench.baseline import CREATE
from tests.bench.figures import BenchFailed
from tests.fork_server import run_command
from tests.launcher import APP, Node, cluster

TRIES: Final = 5
_POLL_INTERVAL: Final = 0.05


def name_of(number: int) -> str:
    """Return the name of the database with this number."""
    return f"d{number}"


def authorization(node: Node, app: str = APP) -> str:
    """The header line with an application's key, for a :class:`tests.bench.load.Target`."""
    return f"Authorization: Bearer {node.keys[app]}\r\n"


@define(eq=False)
class Measured:
    """Nodes, and a client for their gateways."""

    nodes: list[Node]
    client: httpx.AsyncClient

    async def timed(self, node: int, what: str, database: str, sql: str) -> float:
        """Send one request to a node's gateway, and return the milliseconds until its response. A
        read waits until the database is awake. Raises :class:`BenchFailed`."""
        began = time.perf_counter()
        reply = await self.send(node, what, database, sql)
        took = (time.perf_counter() - began) * 1e3
        if reply.status_code != 200:
            raise BenchFailed(f"{what} on {database}: HTTP {reply.status_code} {reply.text[:300]}")
        return took

    async def send(self, node: int, what: str, database: str, sql: str) -> httpx.Response:
        url = f"{self.nodes[node].gateway}/v1/database/{what}"
        members = {"wake": True} if what == "query" else {}
        return await self.client.post(url, json={"database": database, "sql": sql} | members)

    async def created(self, number: int, console: Console) -> int:
        """Create a numbered database, retrying through other gateways. Returns the number of
        retries. Raises :class:`BenchFailed`."""
        name = name_of(number)
        for again in range(TRIES):
            reply = await self.send((number + again) % len(self.nodes), "exec", name, CREATE)
            if reply.status_code == 200:
                return again
            output = f"{name}: HTTP {reply.status_code} {reply.text[:300]}"
            console.print(output, soft_wrap=True, markup=False)
            await trio.sleep(1 + again)
        raise BenchFailed(f"{name} is not created after {TRIES} requests; see node*/node.log")

    async def rpc_all(self, do: str, **arguments: str) -> list[Any]:
        """Send an operator's request to every node, and return the responses."""
        return [await node_rpc(node, do, **arguments) for node in self.nodes]

    async def asleep(self, within: float) -> None:
        """Wait until no rqlited of the nodes runs."""
        # Children of another process announce their end to it alone.
        await until(
            lambda: not any(node.rqliteds() for node in self.nodes),
            within,
            "a database is not asleep",
        )

    async def put_to_sleep(self, database: str, within: float, *, sealed: bool = False) -> None:
        """Put the database to sleep, as an operator would. Returns once every node knows that the
        database sleeps."""
        await self.phase(database, "active", within)
        for _ in range(TRIES):
            await node_rpc(self.nodes[0], "sleep", app=APP, name=database)
            with suppress(BenchFailed):
                return await self.phase(database, "hibernating", within / TRIES, sealed=sealed)
        raise BenchFailed(f"{database} does not sleep after {within:g} s")

    async def phase(
        self, database: str, phase: str, within: float, *, sealed: bool = False
    ) -> None:
        """Wait until every node knows that a database is in this phase. ``sealed``: and that its
        replicas can be read."""

        async def there() -> bool:
            answers = await self.rpc_all("inspect", app=APP, name=database)
            known = [view for answer in answers for view in answer]
            return all(view["phase"] == phase and (view["seal"] or not sealed) for view in known)

        await eventually(there, within, f"{database} is not {phase} on every node", _POLL_INTERVAL)


async def eventually(
    holds: Callable[[], Awaitable[bool]], within: float, otherwise: str, interval: float
) -> None:
    """Poll every ``interval`` seconds. Raises :class:`BenchFailed` after ``within`` seconds."""
    with trio.move_on_after(within):
        while not await holds():  # noqa: ASYNC110 (a node calls nobody back)
            await trio.sleep(interval)
        return
    raise BenchFailed(f"{otherwise} after {within:g} s")


async def until(holds: Callable[[], bool], within: float, otherwise: str) -> None:
    """The same for a synchronous condition."""

    async def seen() -> bool:
        return holds()

    await eventually(seen, within, otherwise, _POLL_INTERVAL)


async def run_torpor(arguments: tuple[object, ...], cluster_option: str, **variables: str) -> None:
    """Run ``torpor``. Raises :class:`BenchFailed`."""
    words = [str(argument) for argument in arguments]
    run = partial(run_command, [cluster_option, *words], os.environ | variables)
    code, output, errors = await trio.to_thread.run_sync(run, abandon_on_cancel=True)
    if code != 0:
        text = " ".join((output + errors).split())[-400:]
        raise BenchFailed(f"torpor {' '.join(words)} ended with {code}: {text}")


@asynccontextmanager
async def measured(
    directory: Path, size: int, *, replicas: int, **options: Any
) -> AsyncGenerator[Measured]:
    """A client for the launcher's :func:`cluster`, which takes ``options``. Raises
    :class:`runtime.cli.spawned.node.NodeDidNotStart`."""
    database = {"replication_factor": replicas} | options.pop("database", {})
    options |= {"database": database}
    async with (
        cluster(directory, size, replayed=False, **options) as nodes,
        nodes[0].client(timeout=60.0) as client,
    ):
        for node in nodes:
            await client.get(f"{node.gateway}/healthz")
        yield Measured([*nodes], client)
