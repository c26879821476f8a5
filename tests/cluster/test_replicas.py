"""The number of replicas of a database can be changed while it is in use (R9)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.cli.command import torpor
from tests.cluster.actions import die, two_replicas, until_written, write_on
from tests.launcher import APP, cluster, event
from tests.waits import until_one

pytestmark = pytest.mark.real


@pytest.mark.long
async def test_R9_one_replica_becomes_three_under_writes_and_the_first_machine_may_die(
    tmp_path: Path,
) -> None:
    single = {"replication_factor": 1}
    async with cluster(tmp_path, 3, hibernation_timeout="0", roomy=True, database=single) as nodes:
        first = nodes[0]
        await first.execute("users", "CREATE TABLE t (n INT)")
        view = await until_one(first, lambda seen: seen["phase"] == "active")
        assert [member["peer"] for member in view["members"]] == [first.peer]
        written: list[int] = []

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(write_on, node, written)
            code, text = await torpor(nodes[2], "set", f"{APP}/users", "--replicas", "2")
            assert (code, "1, 3 or 5 replicas: an even number" in text) == (1, True), text
            code, text = await torpor(nodes[2], "set", f"{APP}/users", "--replicas", "5")
            assert (code, "3 nodes are known" in text) == (1, True), text
            code, text = await torpor(nodes[2], "set", f"{APP}/users", "--replicas", "3")
            assert (code, "gets 3 replicas" in text) == (0, True), text
            for node in nodes[1:]:
                await node.until(event("copy complete"), within=60)
            await until_written(written, 20)
            nursery.cancel_scope.cancel()
        await until_one(nodes[1], lambda seen: all(member["raft"] for member in seen["members"]))
        await die(first)
        rows = await nodes[1].rows("users", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == list(range(len(written)))


@pytest.mark.long
async def test_replica_count_shrinks_to_one_and_decommission_moves_that_replica(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 2, hibernation_timeout="0", roomy=True) as nodes:
        first, second = nodes
        await first.execute("users", "CREATE TABLE t (n INT)")
        await two_replicas(nodes)
        await torpor(first, "set", f"{APP}/users", "--replicas", "1")
        left = await until_one(first, lambda seen: len(seen["members"]) == 1)
        (only,) = (node for node in nodes if node.peer == left["members"][0]["peer"])
        (other,) = (node for node in nodes if node is not only)
        await other.until(event("replaced here"))
        await second.execute("users", "INSERT INTO t VALUES (1)")
        await torpor(first, "node", "decommission", only.peer)
        await only.until(event("replaced here"), within=60)
        assert await first.rows("users", "SELECT n FROM t") == [{"n": 1}]
