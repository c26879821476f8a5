"""An operator takes a machine of a real cluster out of service, and no client notices (R68).

The clients repeat a write under its key, as Torpor's own clients do: where the leader changes, the
outcome of a write that is just under way may be unknown."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.spawned.cluster import node_rpc
from tests.cluster.actions import until_written, write_on
from tests.launcher import APP, cluster, event, merged
from tests.ports import free_port
from tests.waits import until_asleep, until_leader, until_one
from torpor import AsyncClient

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def test_R68_no_query_fails_while_the_node_of_the_leader_is_decommissioned(
    tmp_path: Path,
) -> None:
    three = {"replication_factor": 3}
    async with cluster(tmp_path, 4, hibernation_timeout="4s", roomy=True, database=three) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        leader = await until_leader(nodes)
        view = await until_one(leader, lambda seen: seen["phase"] == "active" and seen["leader"])
        members = {member["peer"] for member in view["members"]}
        (other,) = (node for node in nodes if node.peer not in members)
        written: list[int] = []

        async with trio.open_nursery() as nursery:
            for node in (*nodes, *nodes):
                nursery.start_soon(write_on, node, written)
            await until_written(written, 20)
            await node_rpc(other, "decommission", peer=leader.peer)
            await other.until(event("copy complete"), within=60)
            await leader.until(event("replaced here"))
            await until_written(written, 20)
            nursery.cancel_scope.cancel()
        rows = await leader.rows("users", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == list(range(len(written)))
        rest = await until_asleep(nodes, sealed=True)
        assert leader.peer not in {member["peer"] for member in rest["members"]}
        (problem,) = (await node_rpc(leader, "status"))["problems"]
        assert f"stop it, then torpor node retire {leader.directory.name}" in problem["text"]
        leader.process.terminate()
        await leader.process.wait()
        await other.until(event("node shutting down", peer=leader.peer))
        await node_rpc(other, "retire", peer=leader.peer)
        problems = (await node_rpc(other, "status"))["problems"]
        assert [
            problem["kind"] for problem in problems if problem["kind"] != "secret-exposed"
        ] == []


async def test_R68_no_query_fails_during_a_rolling_restart(tmp_path: Path) -> None:
    each = [{"gateway": {"listen": f"127.0.0.1:{free_port()}"}} for _ in range(3)]
    async with cluster(tmp_path, each=each) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        gateways, written = [node.gateway for node in nodes], list[int]()
        over = trio.Event()

        async def use(first: int) -> None:
            peers = gateways[first:] + gateways[:first]
            async with AsyncClient(APP, peers, nodes[0].key, timeout=60) as client:
                database = client.database("users")
                while not over.is_set():
                    written.append(n := len(written))
                    await database.execute("INSERT INTO t VALUES (?)", [n], idempotency_key=True)
                    assert (await database.query("SELECT n FROM t WHERE n = ?", [n])).rows
                    await trio.sleep(0.02)

        async with trio.open_nursery() as nursery:
            for first in range(3):
                nursery.start_soon(use, first)
            for node in nodes:
                node.process.terminate()
                await node.process.wait()
                at = len(node.lines)
                await node.start()
                await node.until(merged, since=at)
                await until_one(node, lambda seen: seen["state"] == "active" and seen["open"])
            over.set()
        rows = await nodes[0].rows("users", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == written
