"""A member of a real cluster that loses its data is rebuilt from the others while clients keep
writing, and then has every row again."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from tests.cli.command import torpor
from tests.cluster.actions import die, lose_disk
from tests.launcher import DEBUG, Node, action, cluster, event, merged
from tests.waits import own_rows, until_asleep, until_leader, until_one, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def written(node: Node, enough: int, meanwhile: Callable[[], object]) -> list[int]:
    """Send ``enough`` writes in sequence, call ``meanwhile``, and send as many again. Returns the
    numbers of the acknowledged writes."""
    acknowledged: list[int] = []
    for n in range(2 * enough):
        if n == enough:
            meanwhile()
        reply = await node.post("exec", "users", "INSERT INTO t VALUES (?)", [n])
        if reply.status_code == 200:
            acknowledged.append(n)
    return acknowledged


async def keep_querying(node: Node) -> None:
    while True:
        await node.post("query", "users", "SELECT 1")
        await trio.sleep(0.5)


def lose_replica(node: Node, *, kills: bool = True) -> None:
    """Remove the replica's directory atomically. With ``kills`` its rqlited dies too; otherwise it
    continues with the files that it has open."""
    running = node.rqliteds("shop_users")
    (node.data / "shop_users").rename(node.directory / "gone")
    for process in running if kills else ():
        process.kill()


async def _until_shown(node: Node, command: str, text: str) -> None:
    with trio.fail_after(60):
        while text not in (await torpor(node, command))[1]:
            await trio.lowlevel.checkpoint()


@pytest.mark.long
@pytest.mark.parametrize(
    ("leads", "kills"),
    [(True, True), (False, False)],
    ids=["killed leader", "running follower"],
)
async def test_P54_replica_whose_directory_was_deleted_is_rebuilt_with_every_row(
    tmp_path: Path, leads: bool, kills: bool
) -> None:
    async with cluster(tmp_path, hibernation_timeout="3s") as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        leader = await until_leader(nodes)
        lost = leader if leads else next(node for node in nodes if node is not leader)
        others = [node for node in nodes if node is not lost]
        before = await until_one(lost, lambda seen: seen["phase"] == "active")
        at = len(lost.lines)
        acknowledged = await written(others[0], 20, lambda: lose_replica(lost, kills=kills))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                keep_querying, others[0]
            )  # what sleeps is made anew at the next wake
            await lost.until(event("copy complete"), since=at, within=60)
            nursery.cancel_scope.cancel()
        await until_rows(lost, acknowledged)
        view = await until_asleep(nodes, sealed=True)
        joins = {member["peer"]: member["join"] for member in view["members"]}
        assert joins.pop(lost.peer) > 0, "it is another voter than before"
        assert set(joins.values()) == {0}
        assert len(view["members"]) == len(before["members"]) == 3
        assert set(acknowledged) <= set(await own_rows(lost))


@pytest.mark.long
async def test_P62_node_that_lost_its_disk_rebuilds_its_replicas(tmp_path: Path) -> None:
    """The node keeps only its identity. It is killed once more in the middle of the rebuild."""
    async with cluster(tmp_path, hibernation_timeout="4s", logging=DEBUG) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (7)")
        lost = nodes[2]
        await die(lost)
        lose_disk(lost)
        at = len(lost.lines)
        lost.trap(action("Start", mode="join"), lost.kill)
        async with trio.open_nursery() as nursery:

            async def run_queries() -> None:
                while True:
                    await nodes[0].execute("users", "INSERT INTO t VALUES (8)")
                    await trio.sleep(0.1)

            nursery.start_soon(run_queries)
            await lost.run_to_its_end()
            await lost.until(merged, since=at)
            at = len(lost.lines)
            await lost.start()
            await lost.until(event("copy complete"), since=at)
            nursery.cancel_scope.cancel()
        await until_rows(lost, [7, 8])
        await until_asleep(nodes, sealed=True)


@pytest.mark.long
async def test_other_nodes_do_not_count_a_replica_until_it_is_rebuilt(
    tmp_path: Path,
) -> None:
    """The node that lost its disk has no room for a new replica at first."""
    async with cluster(tmp_path, hibernation_timeout="2s") as nodes:
        asked, _, lost = nodes
        await asked.execute("users", "CREATE TABLE t (n INT)")
        await until_asleep(nodes, sealed=True)
        await die(lost)
        lose_disk(lost)
        at = len(lost.lines)
        lost.configure(node={"disk_reserve": "1024GiB"})
        await lost.start()
        await lost.until(merged, since=at)
        await _until_shown(asked, "status", "1 database has no complete replica")
        await _until_shown(asked, "databases", "2/3")
        await die(lost)
        lost.configure(node={"disk_reserve": "1MiB"})
        await lost.start()
        await lost.until(event("generation begun"), since=at, within=60)
        await _until_shown(asked, "databases", "3/3")


@pytest.mark.parametrize("gone", ["shop_users", "shop_users/*/rqlite"])
@pytest.mark.long
async def test_a_sleeping_database_whose_directory_was_deleted_gets_a_new_replica(
    tmp_path: Path, gone: str
) -> None:
    async with cluster(tmp_path, hibernation_timeout="2s") as nodes:
        await nodes[0].execute("users", "CREATE TABLE t AS SELECT 7 AS n")
        await until_asleep(nodes, sealed=True)
        lost = nodes[2]
        await die(lost)
        shutil.rmtree(next(lost.data.glob(gone)))
        at = len(lost.lines)
        await lost.start()
        await lost.until(event("generation begun"), since=at, within=60)
        await until_rows(lost, [7])


@pytest.mark.long
async def test_rebuild_does_not_start_on_a_disk_without_enough_space(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (*others, small):
        await others[0].execute("users", "CREATE TABLE t (n INT)")
        await die(small)
        lose_disk(small)
        with ExitStack() as back:
            # A hole at its end makes a database file larger than the disk. Only a snapshot writes
            # to this file. The Raft log would lose its hole whenever rqlited extends it.
            for node in others:
                (file,) = node.data.glob("shop_users/*/rqlite/db.sqlite")
                before = file.stat()
                back.callback(os.truncate, file, before.st_size)
                os.truncate(file, shutil.disk_usage(tmp_path).total)
                # With a new time, the node would restart the replica, and so get a small file back.
                os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
            await small.start()
            await _until_shown(small, "status", "disk. A replica of shop/users needs")
        assert not small.rqliteds("shop_users")
