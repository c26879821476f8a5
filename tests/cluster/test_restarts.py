"""All machines restart at once, or a cluster of two loses one. Databases that have a quorum serve,
and the status explains what to do about the others."""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
import trio

from tests.cluster.actions import die, two_replicas
from tests.launcher import Node, cluster, event, is_live, merged
from tests.waits import until_asleep, until_down, until_named, until_one

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_acknowledged_writes_survive_a_power_loss_of_all_three_nodes(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="800ms") as nodes:
        await nodes[0].execute("sleepy", "CREATE TABLE t (n INT)")
        await nodes[0].execute("sleepy", "INSERT INTO t VALUES (1)")
        await until_asleep(nodes, "sleepy")
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        acknowledged: list[int] = []
        enough = trio.Event()

        async def write() -> None:
            with suppress(httpx.TransportError):  # the machine dies in the middle of a write
                async with nodes[1].client() as client:
                    for n in range(10_000):
                        body = {"database": "users", "sql": "INSERT INTO t VALUES (?)", "args": [n]}
                        if (await client.post("/v1/database/exec", json=body)).status_code == 200:
                            acknowledged.append(n)
                        if len(acknowledged) == 20:
                            enough.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await enough.wait()
            await die(*nodes)
            nursery.cancel_scope.cancel()
        since = [len(node.lines) for node in nodes]
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.start)
        for node, seen in zip(nodes, since, strict=True):
            await node.until(is_live(*(other for other in nodes if other is not node)), since=seen)
            await node.until(merged, since=seen)
            rows = [row["n"] for row in await node.rows("users", "SELECT n FROM t ORDER BY n")]
            assert rows[:20] == acknowledged[:20]
            assert set(acknowledged) <= set(rows)
            assert len(rows) == len(set(rows))
        assert await nodes[2].rows("sleepy", "SELECT n FROM t") == [{"n": 1}]
        await until_asleep(nodes)
        await until_asleep(nodes, "sleepy")


@pytest.mark.long
async def test_ten_nodes_restart_at_once_and_each_replica_runs_once(tmp_path: Path) -> None:
    """Only the nodes are killed, so each of them finds its rqlited still running."""
    names = [f"d{number}" for number in range(6)]
    slower = [{"discovery": {"health_check_interval": "5s"}}] * 10  # they share one machine
    async with cluster(tmp_path, 10, each=slower, database={"replication_factor": 3}) as nodes:
        for name, node in zip(names, nodes, strict=False):
            await node.execute(name, "CREATE TABLE t (name TEXT)")
            await node.execute(name, f"INSERT INTO t VALUES ('{name}')")
        since = [len(node.lines) for node in nodes]
        for node in nodes:
            node.kill()
        for node in nodes:
            await node.process.wait()
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.start)
        for node, seen in zip(nodes, since, strict=True):
            await node.until(merged, since=seen, within=120)
        for name, node in zip(names, reversed(nodes), strict=False):
            with trio.fail_after(120):
                while (reply := await node.post("query", name, "SELECT name FROM t")).is_error:  # noqa: ASYNC110 (a client that tries again)
                    await trio.sleep(1)
            assert reply.json()["items"] == [{"name": name}]
        assert max(running(tmp_path).values()) == 1
        for node, seen in zip(nodes, since, strict=True):
            assert node.count(event("replacement needed"), since=seen) == 0


def running(directory: Path) -> Counter[str]:
    """How many rqlited run on each replica below this directory, whoever has started them."""
    found = (process.info["cmdline"] for process in psutil.process_iter(["cmdline"]))
    return Counter(
        line[-1]
        for line in found
        if line and line[0].endswith("rqlited") and line[-1].startswith(f"{directory}/")
    )


async def readiness(node: Node, kind: str) -> dict[str, Any]:
    """Wait until ``/readyz`` responds with this status or problem type, and return the response."""
    async with node.client() as client:
        with trio.fail_after(20):
            while True:  # the worker learns of it a moment after the log
                said = (await client.get("/readyz")).json()
                if kind in (said.get("status"), str(said.get("type")).rpartition(":")[2]):
                    return said


@pytest.mark.long
async def test_P61_syncing_node_is_healthy_but_not_ready(tmp_path: Path) -> None:
    async with cluster(tmp_path, 2) as nodes:
        first, second = nodes
        await readiness(second, "ready")
        await die(first, second)
        since = len(second.lines)
        await second.start()
        said = await readiness(second, "unavailable")
        assert said["status"] == 503
        assert "syncing with a majority" in said["detail"]
        async with second.client() as client:
            assert (await client.get("/healthz")).status_code == 200
        assert second.count(merged, since=since) == 0
        await first.start()
        await second.until(merged, since=since)
        await readiness(second, "ready")


async def torpor(node: Node, command: str) -> str:
    """Run a ``torpor`` command on this node, and return its output."""
    done = await trio.run_process(
        [sys.executable, "-m", "torpor", "--data-dir", str(node.data), command],
        capture_stdout=True,
    )
    return done.stdout.decode()


@pytest.mark.long
async def test_R61_survivor_of_two_nodes_rejects_requests_and_explains_the_missing_quorum(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 2, gateway={"wake_timeout": "2s", "query_timeout": "4s"}) as nodes:
        left, lost = nodes
        await left.execute("users", "CREATE TABLE t (n INT)")
        await left.execute("users", "INSERT INTO t VALUES (7)")
        await two_replicas(nodes)
        await die(lost)
        await until_named(left, "node0", "node1")
        await until_down(left, lost)
        said = await torpor(left, "status")
        assert "Only 1 of 2 nodes are up, 2 are needed. No database can be created" in said
        assert f"! {lost.directory.name} is down since " in said
        assert "1 database has 1 of 2 replicas and no quorum." in said
        for what, sql in (("query", "SELECT n FROM t"), ("exec", "INSERT INTO t VALUES (8)")):
            refused = await left.post(what, "users", sql)
            assert refused.status_code in (503, 504), refused.text
            assert refused.json()["detail"]
        refused = await left.post("exec", "another", "CREATE TABLE t (n INT)")
        assert refused.status_code == 503
        assert "reaches too few nodes" in refused.json()["detail"]
        assert len(left.rqliteds()) == 1

        since = len(left.lines)
        await lost.start()
        await left.until(event("node live", peer=lost.peer), since=since)
        for node in nodes:
            await until_one(node, lambda seen: seen["phase"] == "active" and seen["open"])
            assert {"n": 7} in await node.rows("users", "SELECT n FROM t")
        assert "!" not in await torpor(left, "status")
