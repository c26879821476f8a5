"""Default reads rely on the node's lease (P80), and the node learns when rqlited is needed (P81).

A real worker runs these. The proxy shows what it sends to rqlited."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from protocol.workers import LeaseWanted
from runtime.common.channel.frames import NewLeader, RqlitedInUse
from tests.gateway.gateway_world import World, kind_of, post, rows
from tests.gateway.proxy import BATCH, CLOSED, Proxy, behind_proxy

pytestmark = pytest.mark.real

TABLE = "CREATE TABLE t (v)"
INSERT = "INSERT INTO t VALUES (1)"
COUNT = "SELECT count(*) FROM t"
USERS = "one-users"
HOUR_S = 3600


async def barriers_of_a_read(client: httpx.AsyncClient, proxy: Proxy, **members: Any) -> int:
    proxy.requests.clear()
    answer = await post(client, "query", sql=COUNT, **members)
    assert answer.status_code == 200, answer.text
    return sum("level=strong" in target for target, _ in proxy.requests)


async def grant_only_one_lease(world: World, client: httpx.AsyncClient, seconds: float) -> None:
    """Grant a lease that no other follows, and wait until the worker has it."""
    world.engine.lease_s = 0
    world.engine.grant(USERS, seconds)
    await client.get("/v1/database/list")  # It is answered after that frame.


async def test_P80_reads_under_one_lease_send_nothing_to_rqlited(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path, TABLE, INSERT) as (world, client, proxy):
        world.engine.lease_s = HOUR_S
        assert await rows(client, COUNT) == [[1]]
        requests = len(world.engine.of(LeaseWanted))
        assert requests, "the first read has asked for the lease"
        for _ in range(10):
            assert await rows(client, COUNT) == [[1]]
        assert proxy.requests == []
        assert len(world.engine.of(LeaseWanted)) == requests


async def test_P80_strong_read_never_uses_a_lease(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):
        await grant_only_one_lease(world, client, HOUR_S)
        for _ in range(2):
            assert await barriers_of_a_read(client, proxy) == 0
            assert await barriers_of_a_read(client, proxy, consistency="strong") == 1


async def test_P80_read_without_a_lease_passes_a_barrier_until_the_node_grants_one(
    tmp_path: Path,
) -> None:
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):
        await grant_only_one_lease(world, client, 0)  # It is over when it arrives.
        for _ in range(3):
            assert await barriers_of_a_read(client, proxy) == 1
        assert world.engine.of(LeaseWanted)[-1].again, "the node then asks all members"
        await grant_only_one_lease(world, client, HOUR_S)
        assert await barriers_of_a_read(client, proxy) == 0


@pytest.mark.parametrize("change", ["gate", "leader"])
async def test_P80_lease_ends_with_a_change_of_the_gate_or_of_the_leader(
    tmp_path: Path, change: str
) -> None:
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):
        await grant_only_one_lease(world, client, HOUR_S)
        assert await barriers_of_a_read(client, proxy) == 0
        if change == "gate":
            await world.engine.end_lease()
        else:
            world.host.send(None, NewLeader(USERS))
            await client.get("/v1/database/list")
        # The first read after a change passes a barrier even with a lease, but the second does not.
        for _ in range(2):
            assert await barriers_of_a_read(client, proxy) == 1


def reports(world: World) -> list[bool]:
    return [frame.in_use for frame in world.engine.of(RqlitedInUse)]


async def until_unused(world: World) -> None:
    await world.engine.until(lambda: reports(world)[-1:] == [False])
    world.engine.frames.clear()


async def test_P81_rqlited_is_reported_as_in_use_during_each_kind_of_request(
    tmp_path: Path,
) -> None:
    """The proxy holds the request, as a stopped rqlited would until its node has the report."""
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):

        async def write() -> None:
            assert (await post(client, "exec", sql=INSERT)).status_code == 200

        async def read() -> None:
            assert await barriers_of_a_read(client, proxy, consistency="strong")

        await until_unused(world)
        for call, target, response in (
            (write, BATCH, None),
            (write, BATCH, CLOSED),
            (read, "/db/query", None),
            (read, "/db/query", CLOSED),
        ):
            request = proxy.inject(response, hold="request", target=target)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(call)
                await request.held.wait()
                await world.engine.until(lambda: reports(world))
                assert reports(world) == [True]
                request.release.set()
            await until_unused(world)


async def test_P81_rqlited_stays_in_use_after_the_caller_of_a_request_has_timed_out(
    tmp_path: Path,
) -> None:
    async with behind_proxy(tmp_path, TABLE, query_timeout_s=1.0) as (world, client, proxy):
        await until_unused(world)
        barrier = proxy.inject(hold="request", target="/db/query")
        answer = await post(client, "query", sql=COUNT, consistency="strong")
        assert kind_of(answer) == "query-timeout"
        # A request that ends must not end the use by the one that is held.
        await post(client, "exec", sql=INSERT)
        await trio.sleep(0.2)  # This is four times as long as the worker delays its report.
        assert reports(world) == [True]
        barrier.release.set()
        await until_unused(world)
