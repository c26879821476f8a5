"""A rolling restart, and clients behind a load balancer that never retry."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

import httpx
import trio

from runtime.cli.spawned.cluster import formed
from tests.cli.command import torpor
from tests.launcher import Node, event

INSERT: Final = "INSERT INTO t VALUES (1)"
THINK_S: Final = 0.15
"""The time for which a transaction is idle, and between two requests of a client."""


class Clients:
    """Sends the requests, and remembers how they have ended."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self.http = http
        self.inserted = Counter[str]()
        self.failures: list[str] = []
        self.seconds: list[float] = []
        self.is_over = False

    async def send(self, tenant: str, sql: str, baton: str | None = None, *, close: bool) -> Any:
        requests = [{"type": "execute", "stmt": {"sql": sql}}]
        if close:
            requests.append({"type": "close"})
        began = trio.current_time()
        body = {"baton": baton, "requests": requests}
        response = await self.http.post(f"/db/{tenant}/v2/pipeline", json=body)
        self.seconds.append(trio.current_time() - began)
        assert response.is_success, response.text
        assert "error" not in response.json()["results"][0], response.text
        return response.json()

    async def count(self, tenant: str) -> int:
        response = await self.send(tenant, "SELECT count(*) FROM t", close=True)
        return int(response["results"][0]["response"]["result"]["rows"][0][0]["value"])

    async def read(self, tenant: str) -> None:
        acknowledged = self.inserted[tenant]
        assert await self.count(tenant) >= acknowledged

    async def write(self, tenant: str) -> None:
        await self.send(tenant, INSERT, close=True)
        self.inserted[tenant] += 1

    async def post(self, tenant: str) -> None:
        """Write through Torpor's own API, whose gateways add no idempotency key either."""
        began = trio.current_time()
        response = await self.http.post(
            "/v1/database/sql", json={"database": tenant, "sql": INSERT}
        )
        self.seconds.append(trio.current_time() - began)
        assert response.is_success, response.text
        self.inserted[tenant] += 1

    async def transact(self, tenant: str) -> None:
        response = await self.send(tenant, "BEGIN IMMEDIATE", close=False)
        response = await self.send(tenant, INSERT, response["baton"], close=False)
        await trio.sleep(THINK_S)
        await self.send(tenant, "COMMIT", response["baton"], close=True)
        self.inserted[tenant] += 1

    async def _attempt(self, work: Callable[[str], Awaitable[None]], tenant: str) -> None:
        try:
            await work(tenant)
        except (AssertionError, httpx.TransportError) as error:
            self.failures.append(f"{work.__name__} of {tenant}: {error!r}")

    async def keep_transacting(self, tenant: str) -> None:
        """Begin each transaction as soon as the last has ended, so that one is always open."""
        while not self.is_over:
            await self._attempt(self.transact, tenant)

    async def keep_sending(self, tenants: list[str]) -> None:
        """Begin each request on time, whether or not the earlier ones have ended."""
        choose = random.Random(0).choice
        async with trio.open_nursery() as nursery:
            while not self.is_over:
                work = choose((self.read, self.write, self.post, self.transact))
                nursery.start_soon(self._attempt, work, choose(tenants))
                await trio.sleep(THINK_S)


async def wait(node: Node) -> None:
    code, text = await torpor(node, "node", "wait", "--timeout", "3m")
    assert code == 0, text


async def restart_each(nodes: list[Node]) -> None:
    for node in nodes:
        await wait(node)
        since = len(node.lines)
        assert await node.stop() == 0
        last = await node.until(event("node may exit"), since=since)
        assert last["because"].startswith("0 leaders")
        await node.start()
        await formed(nodes)
