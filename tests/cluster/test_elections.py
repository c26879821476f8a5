"""Nodes start Raft elections themselves, and only those that are needed.

Raft's timers are as long as the settings allow. The story is told by the nodes' logs: each leader
is the member that a node has called."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import trio

from runtime.spawned.cluster import node_rpc
from tests.bench.failover import leader_of
from tests.cluster.actions import write_on
from tests.launcher import APP, DEBUG, Node, cluster, event, outcome
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]


SLOW = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 3000000) "
    "SELECT count(*) FROM c"
)


async def test_nodes_start_every_raft_election_themselves_and_depose_no_healthy_leader(
    tmp_path: Path,
) -> None:
    timers = {"heartbeat_timeout": "10s"}
    async with cluster(tmp_path, hibernation_timeout="0", rqlite=timers, logging=DEBUG) as nodes:

        async def leader() -> Node:
            found = await leader_of([*nodes])
            return next(node for node in nodes if node is found)

        def terms() -> list[int]:
            won = ") is now Leader"
            return [node.count(lambda line: line.get("line", "").endswith(won)) for node in nodes]

        await nodes[0].execute("users", "CREATE TABLE t (n)")
        await node_rpc(nodes[0], "sleep", app=APP, name="users")
        await until_asleep(nodes)
        for node in nodes:
            await node.execute("users", "INSERT INTO t VALUES (-1)")
        first, before = await leader(), terms()
        follower, other = (node for node in nodes if node is not first)

        # A slow query and a follower that restarts are no reasons for an election.
        await follower.rows("users", SLOW)
        await follower.until(outcome("LeaderChecked", reachable=True))
        since = len(other.lines)
        other.rqliteds()[0].kill()
        await other.until(event("woken"), since=since)
        assert terms() == before

        (frozen,) = first.rqliteds()
        frozen.suspend()
        since = len(follower.lines)
        written: list[int] = []
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write_on, follower, written)
                await follower.until(event("election started"), since=since)
                nursery.cancel_scope.cancel()
        finally:
            with suppress(psutil.NoSuchProcess):  # its node kills it after some seconds too
                frozen.kill()
        rows = await other.rows("users", "SELECT n FROM t WHERE n >= 0 ORDER BY n")
        assert [row["n"] for row in rows] == written
        assert sum(terms()) >= 3
        for node, won in zip(nodes, terms(), strict=True):
            assert won <= node.count(event("election started"))
