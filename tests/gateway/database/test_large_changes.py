"""A large change is not timed out while it makes progress, and default reads go on beside it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.common.channel.frames import Gate
from runtime.common.machine.directories import ReplicaFiles
from runtime.gateway.database import replica as replica_module
from runtime.gateway.database.replica import Replica
from tests.gateway.gateway_world import kind_of, post, rows
from tests.gateway.proxy import Proxy, behind_proxy

TABLE = "CREATE TABLE t (v)"
COUNT = "SELECT count(*) FROM t"
LARGE = "INSERT INTO t VALUES (randomblob(2300000))"
"""A write with four stages."""
TIMEOUT_S = 2.0


async def delay_batches(proxy: Proxy) -> None:
    """Hold each batch for so long that four of them outlast the timeout."""
    fault = proxy.inject(hold="request")
    try:
        while True:
            await fault.held.wait()
            await trio.sleep(0.3 * TIMEOUT_S)
            fault.release.set()
            fault = proxy.inject(hold="request")
    finally:
        fault.release.set()


@pytest.mark.real
async def test_R37_replication_counts_towards_the_timeout_only_outside_sessions_and_streams(
    tmp_path: Path,
) -> None:
    async with (
        behind_proxy(tmp_path, TABLE, query_timeout_s=TIMEOUT_S) as (_, client, proxy),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(delay_batches, proxy)
        # The last statement needs time of its own after the commit.
        step = await post(client, "session", queries=["BEGIN", LARGE, "COMMIT", COUNT])
        assert "error" not in step.raise_for_status().json(), step.text
        stream = await client.post("/db/users/v1/execute", json={"stmt": {"sql": LARGE}})
        assert stream.status_code == 200, stream.text
        late = await post(client, "exec", sql=LARGE)
        assert (kind_of(late), late.json().get("may_have_committed")) == ("query-timeout", None)
        assert "/v1/database/session" in late.json()["detail"]
        assert await rows(client, COUNT) == [[2]]
        nursery.cancel_scope.cancel()


@pytest.mark.real
async def test_default_read_takes_a_late_lease_while_its_barrier_waits(tmp_path: Path) -> None:
    """The proxy holds the barrier, as rqlited does while it applies a large change."""

    async def grant_late() -> None:
        await barrier.held.wait()
        world.engine.lease_s = 60

    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):
        world.engine.lease_s = 0
        barrier = proxy.inject(hold="request", target="/db/query?level=strong")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(grant_late)
            assert await rows(client, COUNT) == [[0]]
        barriers = [target for target, _ in proxy.requests if "level=strong" in target]
        assert len(barriers) == 1
        barrier.release.set()


def test_request_waits_in_the_log_for_as_long_as_the_write_ahead_log_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each report of progress causes the next write, five times."""
    monkeypatch.setattr(replica_module, "_WATCH_S", 0.001)
    files = ReplicaFiles("users", "s1-1-aa", tmp_path)
    files.wal.parent.mkdir()
    gate = Gate("s1-1-aa", "shop", "users", 1, open=True, url="rqlited", file=str(files.database))
    nothing: Any = None
    reports: list[None] = []

    def on_progress() -> None:
        reports.append(None)
        if len(reports) < 5:
            files.wal.write_bytes(bytes(1 + len(reports)))

    async def request() -> None:
        files.wal.write_bytes(bytes(1))
        await asyncio.Event().wait()

    async def story() -> None:
        replica = Replica(gate, nothing, nothing, nothing, nothing)
        with pytest.raises(TimeoutError):
            await replica.while_applying(request(), 0, on_progress)

    asyncio.run(story())
    assert len(reports) == 5
