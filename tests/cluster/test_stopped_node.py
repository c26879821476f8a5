"""A node's process is stopped with SIGSTOP, while its gateway worker and its rqlited live."""

from __future__ import annotations

import signal

import httpx
import psutil
import pytest
import trio

from runtime.node.workers.process import UNRESPONSIVE_S
from tests.launcher import WAIT_TIMEOUT, Node, event
from tests.node.history.bucket.backups import eventually
from tests.waits import until_paused, until_rows

pytestmark = pytest.mark.real


def assert_rejected(reply: httpx.Response) -> None:
    assert reply.status_code == 503, reply.text
    assert reply.json()["type"].endswith("stopping")
    assert not reply.json().get("may_have_committed")


@pytest.mark.long
async def test_P30_worker_of_a_stopped_node_rejects_requests_and_serves_again_without_a_restart(
    three: list[Node],
) -> None:
    await three[0].execute("users", "CREATE TABLE t AS SELECT 0 AS n")
    leader = await until_paused(three)
    other = next(node for node in three if node is not leader)
    async with leader.client() as client:

        async def is_stopped() -> bool:
            return psutil.Process(leader.process.pid).status() == psutil.STATUS_STOPPED

        async def is_ready() -> bool:
            return (await client.get("/readyz")).status_code == 200

        async def read_from_paused_rqlited() -> None:
            body = {"database": "users", "sql": "SELECT n FROM t", "consistency": "strong"}
            assert_rejected(await client.post("/v1/database/query", json=body))

        step = {"database": "users", "queries": ["BEGIN", "SELECT n FROM t"]}
        begun = (await client.post("/v1/database/session", json=step)).json()
        step = {"database": "users", "queries": ["SELECT n FROM t"], "n": 1}
        step |= {"session": begun["session"], "state": begun["state"]}
        (rqlited,) = leader.rqliteds()

        leader.process.send_signal(signal.SIGSTOP)
        stopped_at = trio.current_time()
        try:
            await eventually(is_stopped, WAIT_TIMEOUT)
            rqlited.suspend()  # It is usually paused already, and only its node would resume it.
            # These two requests wait for the node until the lease expires.
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_from_paused_rqlited)
                assert_rejected(await leader.post("query", "unknown", "SELECT 1"))
            assert not await is_ready()
            assert_rejected(await client.post("/v1/database/session", json=step))
            assert_rejected(await leader.post("exec", "users", "INSERT INTO t VALUES (-1)"))
            await other.execute("users", "INSERT INTO t VALUES (1)")
            # The length of the stop is the fault: a worker that is silent for so long is killed.
            await trio.sleep_until(stopped_at + UNRESPONSIVE_S + 1)
        finally:
            rqlited.resume()
            leader.process.send_signal(signal.SIGCONT)
        await eventually(is_ready, WAIT_TIMEOUT)
    await leader.execute("users", "INSERT INTO t VALUES (2)")
    await until_rows(leader, range(3))
    assert not leader.count(event("gateway worker ended"))
