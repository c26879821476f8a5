"""What a first write asks of rqlited, with and without a seal (decision 0082).

Only the barrier shows here that the writer compares its replica, because there is no other member.
``tests/sql/test_fencing.py`` has the comparison itself."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest

from runtime.sql.batch import takeover
from tests.gateway.gateway_world import NO_TLS, gateway, post, rqliteds
from tests.gateway.proxy import BATCH, CLOSED, Proxy, Response, proxied

pytestmark = pytest.mark.real

ROLE, BARRIER = "/db/query none", "/db/query strong"
TAKEOVER, COUNTERS = "/db/request", "/debug/vars"
RESTORED_AGAIN = json.dumps(
    {"db": {"executions": 0, "requests": len(takeover(1))}, "store": {"num_restores": 2}}
)
"""The counters of an rqlited that has installed a leader's snapshot before the takeover."""


@asynccontextmanager
async def woken(directory: Path, *, sealed: bool) -> AsyncIterator[tuple[httpx.AsyncClient, Proxy]]:
    """A client of a database whose rqlited has been given no write, and the proxy before it."""
    with rqliteds(directory, "one") as running:
        await running["one"].ready()
        async with (
            proxied(running["one"]) as proxy,
            gateway({("one", "users"): proxy.url}) as world,
            world.client() as client,
        ):
            generation = world.engine.gate("one", "users", is_open=True, sealed=sealed)
            await world.engine.acknowledged(generation)
            yield client, proxy


async def requests_of_write(client: httpx.AsyncClient, proxy: Proxy) -> list[str]:
    """The path and the consistency level of each request that rqlited gets for one write."""
    proxy.requests.clear()
    (await post(client, "exec", sql="PRAGMA user_version = 1")).raise_for_status()
    urls = [httpx.URL(target) for target, _ in proxy.requests if "/readyz" not in target]
    return [f"{url.path} {url.params.get('level', '')}".strip() for url in urls]


async def test_first_write_after_a_seal_needs_no_barrier(tmp_path: Path) -> None:
    async with woken(tmp_path, sealed=True) as (client, proxy):
        assert await requests_of_write(client, proxy) == [ROLE, TAKEOVER, COUNTERS, BATCH]
        assert await requests_of_write(client, proxy) == [BATCH]


async def test_first_write_without_a_seal_compares_replicas(tmp_path: Path) -> None:
    async with woken(tmp_path, sealed=False) as (client, proxy):
        assert await requests_of_write(client, proxy) == [ROLE, TAKEOVER, BARRIER, BATCH]


@pytest.mark.parametrize("target", [TAKEOVER, BATCH])
async def test_first_write_compares_replicas_if_another_write_has_failed_since_the_seal(
    tmp_path: Path, target: str
) -> None:
    """The failed write has left no trace in the file, as happens on a full disk."""
    async with (
        woken(tmp_path, sealed=True) as (client, proxy),
        httpx.AsyncClient(base_url=proxy.rqlited.url, verify=NO_TLS) as rqlited,
    ):
        failed = await rqlited.post(target, json=["INSERT INTO pages VALUES ('no number', NULL)"])
        assert "mismatch" in failed.json()["results"][0]["error"]
        assert BARRIER in await requests_of_write(client, proxy)


@pytest.mark.parametrize("counters", [(200, RESTORED_AGAIN), CLOSED])
async def test_first_write_compares_replicas_after_a_second_restore_or_without_counters(
    tmp_path: Path, counters: Response
) -> None:
    async with woken(tmp_path, sealed=True) as (client, proxy):
        proxy.inject(counters, target=COUNTERS)
        assert BARRIER in await requests_of_write(client, proxy)
