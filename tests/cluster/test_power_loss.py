"""Machines lose their power: their disks lose what was not synced, and no connection ends."""

from __future__ import annotations

import json
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import formed, node_rpc
from tests.harness import network
from tests.launcher import WAIT_TIMEOUT, Node, cluster, cluster_on_disks, cut_power, power_on
from tests.waits import until_asleep, until_leader

pytestmark = pytest.mark.real

ROW_BYTES = {
    "first-small": 10,
    "first-large": 50_000,
    "first-midway": 50_000,
    "second-small": 10,
    "second-large": 50_000,
    "second-midway": 50_000,
}
"""The databases, which the cut meets after their first or second hibernation, or midway through it."""


async def hibernate(nodes: list[Node], databases: list[str]) -> None:
    for database in databases:
        await node_rpc(nodes[0], "sleep", app=nodes[0].app, name=database)
    for database in databases:
        await until_asleep(nodes, database, sealed=True)


def finished_snapshots(nodes: list[Node], database: str) -> set[Path]:
    """rqlited notes the size of a snapshot once it has moved the new pages into the snapshot's file."""
    finished = set[Path]()
    for node in nodes:
        for meta in node.data.glob(f"{node.app}_{database}/*/rqlite/rsnapshots/*/meta.json"):
            with suppress(OSError, ValueError):  # rqlited is writing or moving the file.
                if json.loads(meta.read_bytes())["Size"]:
                    finished.add(meta)
    return finished


@pytest.mark.tools
@pytest.mark.disks
@pytest.mark.parametrize(
    ("size", "keep"),
    [
        (3, "7d"),
        pytest.param(1, "7d", marks=pytest.mark.long),
        pytest.param(3, "0", marks=pytest.mark.long),
    ],
    ids=["three-replicas", "only-replica", "no-history"],
)
async def test_power_cut_of_all_nodes_after_a_hibernation_loses_no_write(
    tmp_path: Path, size: int, keep: str
) -> None:
    """rqlited syncs the new index of a snapshot, but not its new pages. All members hibernate
    together, so a cut can take the same writes from each of them."""
    midway = [database for database in ROW_BYTES if "midway" in database]
    counts: dict[str, object] = {}

    async def write_five_rows(database: str) -> None:
        await nodes[0].execute(database, "CREATE TABLE IF NOT EXISTS t (v)")
        for _ in range(5):
            insert = "INSERT INTO t VALUES (randomblob(?))"
            await nodes[0].execute(database, insert, [ROW_BYTES[database]])

    async def write_to_all() -> None:
        async with trio.open_nursery() as nursery:
            for database in ROW_BYTES:
                nursery.start_soon(write_five_rows, database)

    async def count(node: Node, database: str) -> int | str:
        async with node.client() as client:
            body = {"database": database, "sql": "SELECT count(v) AS n FROM t"}
            reply = await client.post("/v1/database/query", json=body)
        return reply.json()["items"][0]["n"] if reply.is_success else reply.json()["detail"]

    async def count_asleep_and_awake(database: str) -> None:
        asleep = await count(nodes[0], database)
        await nodes[0].execute(database, "CREATE TABLE other (v)")
        counts[database] = {asleep, *[await count(node, database) for node in nodes]}

    async with cluster_on_disks(tmp_path, size, history={"keep": keep}) as nodes:
        await write_to_all()
        await hibernate(nodes, [database for database in ROW_BYTES if "second" in database])
        await write_to_all()
        for node in nodes:
            node.disk.sync()  # The kernel does this in the idle minute before a hibernation.
        await hibernate(nodes, [database for database in ROW_BYTES if database not in midway])

        earlier = {database: finished_snapshots(nodes, database) for database in midway}
        for node in nodes:
            node.disk.slow_down(0.05)  # The cut has to come before the node's next sync.
        async with trio.open_nursery() as nursery:
            for database in midway:
                sleep = partial(node_rpc, nodes[0], "sleep", app=nodes[0].app, name=database)
                nursery.start_soon(sleep)
        with trio.fail_after(WAIT_TIMEOUT):
            while all(finished_snapshots(nodes, name) <= earlier[name] for name in midway):  # noqa: ASYNC110
                await trio.sleep(0.005)
        cut_power(nodes)

        await power_on(nodes)
        await formed(nodes)
        async with trio.open_nursery() as nursery:
            for database in ROW_BYTES:
                nursery.start_soon(count_asleep_and_awake, database)
        assert counts == {database: {10} for database in ROW_BYTES}


@pytest.mark.tools
@pytest.mark.disks
@pytest.mark.parametrize(
    "size", [3, pytest.param(1, marks=pytest.mark.long)], ids=["three-replicas", "only-replica"]
)
@pytest.mark.long
async def test_drop_can_be_undone_after_a_power_cut_of_all_nodes(tmp_path: Path, size: int) -> None:
    """The store forgets a dropped database's record, so the note with its members has to be durable
    by then."""
    async with cluster_on_disks(tmp_path, size) as nodes:
        first = nodes[0]
        await first.execute("users", "CREATE TABLE t AS SELECT 1 AS n")
        for node in nodes:
            node.disk.slow_down(0.05)  # The cut has to come before the logs are archived.
        await node_rpc(first, "drop", app=first.app, name="users")
        cut_power(nodes)

        await power_on(nodes)
        await formed(nodes)
        await node_rpc(first, "undrop", app=first.app, name="users")
        assert await first.rows("users", "SELECT n FROM t") == [{"n": 1}]


@pytest.mark.long
@pytest.mark.private_network
async def test_requests_succeed_when_the_leaders_machine_loses_its_power(
    tmp_path: Path,
) -> None:
    """The other members' gateways and that of a node without a replica all have connections to the
    leader. One that waited for such a connection would let its request time out."""

    async def write_and_read(node: Node) -> None:
        await node.execute("users", "INSERT INTO t VALUES (1)")
        await node.rows("users", "SELECT n FROM t")

    network.switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(network.cable(number)) for number in (1, 2, 3, 4)]
        async with cluster(tmp_path, 4, cables=cables) as nodes:
            await nodes[0].execute("users", "CREATE TABLE t (n)")
            for node in nodes:
                await write_and_read(node)
            leader = await until_leader(nodes)
            others = [node for node in nodes if node is not leader]
            cables[nodes.index(leader)].pull()
            async with trio.open_nursery() as nursery:
                for node in others:
                    nursery.start_soon(write_and_read, node)
            assert await others[0].rows("users", "SELECT count(*) AS n FROM t") == [{"n": 7}]
