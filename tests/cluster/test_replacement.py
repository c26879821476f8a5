"""A machine dies for good on a real cluster, and another one takes its place in its databases."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import torpor
from tests.cluster.actions import die, holdable, lose_disk, starts_held
from tests.launcher import APP, DEBUG, POLL_INTERVAL, Node, action, cluster, event
from tests.waits import members, until_asleep, until_one, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def test_R44_P51_P53_a_dead_machine_is_replaced_and_its_old_replica_is_set_aside(
    tmp_path: Path,
) -> None:
    replaced = {"replication_factor": 3, "replace_after": "3s"}
    async with cluster(
        tmp_path, 4, hibernation_timeout="4s", database=replaced, rqlite=holdable(tmp_path)
    ) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (7)")
        view = await until_one(nodes[0], lambda seen: seen["phase"] == "active")
        members = {member["peer"] for member in view["members"]}
        (other,) = (node for node in nodes if node.peer not in members)
        dead = next(node for node in nodes if node.peer in members and node is not nodes[0])
        left = [node for node in nodes if node is not dead]
        async with trio.open_nursery() as nursery:

            async def write() -> None:
                while True:
                    await left[0].execute("users", "INSERT INTO t VALUES (8)")
                    await trio.sleep(0.1)

            with starts_held(other), trio.fail_after(60):  # so the replacement cannot end
                await die(dead)
                nursery.start_soon(write)
                while "replacing" not in (await torpor(left[0], "databases"))[1]:
                    await trio.lowlevel.checkpoint()
                while (await in_console(left[0])) != ("replacing", "degraded"):
                    await trio.lowlevel.checkpoint()
            await other.until(event("copy complete"), within=60)
            nursery.cancel_scope.cancel()
        await until_rows(other, [7, 8])
        await until_asleep(left, sealed=True)
        assert "replacing" not in (await torpor(left[0], "databases"))[1]
        await dead.start()
        await dead.until(event("replaced here"))
        rows = await dead.rows("users", "SELECT DISTINCT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == [7, 8]
        assert (await node_rpc(dead, "status"))["problems"] == []


@pytest.mark.long
async def test_P69_hibernating_databases_are_repaired_and_no_rqlited_starts(
    tmp_path: Path,
) -> None:
    """One machine dies, and then another loses its disk. The two replicas that serve at the end
    have received their data only through repairs."""
    names = ["users", "orders", "books"]
    replaced = {"replace_after": "2s"}
    async with cluster(
        tmp_path, 4, hibernation_timeout="2s", database=replaced, logging=DEBUG
    ) as nodes:
        first, wiped, dead, spare = nodes
        await node_rpc(spare, "decommission", peer=spare.peer)
        for number, name in enumerate(names):
            await first.execute(name, f"CREATE TABLE t AS SELECT {number} AS n")
            await first.execute(name, "INSERT INTO t VALUES (7)")
        for name in names:
            await until_asleep(nodes, name)
        await node_rpc(spare, "decommission", peer=spare.peer, undo=True)
        since = {node.peer: len(node.lines) for node in nodes}

        async def repaired(node: Node) -> None:
            for name in names:
                begun = event("generation begun", database=f"{APP}/{name}")
                await node.until(begun, since=at, within=60)

        at = len(spare.lines)
        await die(dead)
        await repaired(spare)
        await node_rpc(first, "retire", peer=dead.peer)
        await die(wiped)
        lose_disk(wiped)
        at = len(wiped.lines)
        await wiped.start()
        await repaired(wiped)
        for node in (first, wiped, spare):
            assert not any(map(action("Start"), node.lines[since[node.peer] :]))
        await die(first)
        for number, name in enumerate(names):
            await spare.execute(name, "INSERT INTO t VALUES (8)")
            rows = await wiped.rows(name, "SELECT n FROM t ORDER BY n")
            assert [row["n"] for row in rows] == [number, 7, 8]
        assert any(map(action("Start"), spare.lines[since[spare.peer] :]))


@pytest.mark.parametrize("step", ["new member", "copy complete"])
@pytest.mark.long
async def test_replacement_node_that_dies_is_replaced_too(tmp_path: Path, step: str) -> None:
    """The replacement dies permanently, either when it is chosen or when it has joined. The cluster
    has six nodes, so that the remaining four are a majority."""
    replaced = {"replication_factor": 3, "replace_after": "3s"}
    async with cluster(tmp_path, 6, database=replaced) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (7)")
        view = await until_one(nodes[0], lambda seen: seen["phase"] == "active")
        (*left, dead), others = members(nodes, view)
        chosen: list[Node] = []
        for node in others:
            node.trap(event(step), partial(kill_the_first, node, chosen))
        await die(dead)
        others.remove(await first_to(others, step))
        await first_to(others, "copy complete")
        await left[0].execute("users", "INSERT INTO t VALUES (8)")

        def without_the_dead(one: dict[str, Any]) -> bool:
            peers = {member["peer"] for member in one["members"]}
            return len(peers) == 3 and not peers & {dead.peer, chosen[0].peer}

        for member in members(nodes, await until_one(left[0], without_the_dead))[0]:
            await until_rows(member, [7, 8])


async def in_console(node: Node) -> tuple[str, str]:
    """The state and the health from which the console chooses the only database's badge."""
    (row,) = await node_rpc(node, "database list")
    return row["cluster_state"], row["health"]


def kill_the_first(node: Node, dead: list[Node]) -> None:
    """Kill this node, unless another one was killed already."""
    if not dead:
        dead.append(node)
        node.kill()


async def first_to(nodes: list[Node], step: str) -> Node:
    """The first of these nodes that takes this step."""
    with trio.fail_after(90):
        while True:
            for node in nodes:
                if node.count(event(step)):
                    return node
            await trio.sleep(POLL_INTERVAL)
