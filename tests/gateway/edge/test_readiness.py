"""A real gateway worker whose node's health report expires (P82)."""

from __future__ import annotations

import math
import time
from functools import partial

import httpx
import pytest
import trio

from runtime.common.channel.frames import Lease
from tests.common.sql.hrana import Socket
from tests.gateway.gateway_world import gateway
from tests.waits import until

pytestmark = pytest.mark.slow


async def test_gateway_that_is_not_ready_closes_its_WebSockets_and_serves_those_that_return() -> (
    None
):
    async with gateway() as world, httpx.AsyncClient(base_url=world.address) as client:
        assert world.host is not None
        expires = math.inf
        world.host.lease = lambda: Lease(ready_until=expires, not_ready="its disk hangs")
        (first,) = world.workers()
        await world.host.restart()  # Only a new worker gets its leases from this function.
        await trio.to_thread.run_sync(until, lambda: not first.is_running())
        connect = partial(Socket, world.address, "none", world.keys["one"])
        with await trio.to_thread.run_sync(connect) as opened:
            assert await trio.to_thread.run_sync(opened.run, "SELECT 1") == [["1"]]
            expires = time.monotonic() + 1
            assert (await trio.to_thread.run_sync(opened.receive))["code"] == 1001
        reply = await client.get("/readyz")
        assert reply.status_code == 503
        assert "its disk hangs" in reply.text
        with await trio.to_thread.run_sync(connect) as opened:
            assert await trio.to_thread.run_sync(opened.run, "SELECT 1") == [["1"]]
