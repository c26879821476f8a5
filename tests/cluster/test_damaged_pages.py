"""A damaged replica is never served, and is repaired without an operator.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages import outer
from tests.cluster.actions import answer, die
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster, event
from tests.waits import inspected, members, until_asleep, until_leader, until_rows

pytestmark = pytest.mark.real

VALUE = "the right value"


def directory(node: Node) -> Path:
    (found,) = node.data.glob(f"{node.app}_users/*/rqlite")
    return found


async def sleep(nodes: list[Node]) -> None:
    await node_rpc(nodes[0], "sleep", app=nodes[0].app, name="users")
    await until_asleep(nodes, sealed=True)


def snapshots(node: Node) -> list[Path]:
    return [*directory(node).glob("rsnapshots/*.db")]


def flip(*files: Path) -> None:
    for file in files:
        contents = file.read_bytes()
        assert VALUE.encode() in contents
        file.write_bytes(contents.replace(VALUE.encode(), b"the wrong value"))


async def until_intact(nodes: list[Node]) -> None:
    """Wait until each of these nodes has a snapshot, and none is damaged."""
    with trio.fail_after(WAIT_TIMEOUT):
        for node in nodes:
            while True:
                with suppress(outer.Damaged, OSError, ValueError):
                    (file,) = snapshots(node)
                    outer.verify(file)
                    break
                await trio.sleep(POLL_INTERVAL)


async def test_replica_with_a_flipped_byte_is_not_served_and_is_repaired_from_history(
    three: list[Node],
) -> None:
    """The flipped byte is also in the snapshot of rqlited, from which each start begins."""
    await three[0].execute("users", "CREATE TABLE t AS SELECT ? AS v", [VALUE])
    damaged = await until_leader(three)
    await sleep(three)
    flip(directory(damaged) / "db.sqlite", *snapshots(damaged))

    with trio.fail_after(WAIT_TIMEOUT):
        while not damaged.count(event("snapshot replaced")):
            for consistency in ("none", "weak"):
                found = await answer(damaged, "SELECT v FROM t", consistency=consistency)
                assert found["rows"] == [[VALUE]]
            await trio.sleep(POLL_INTERVAL)

    await damaged.execute("users", "CREATE TABLE u AS SELECT 1 AS n")
    await sleep(three)
    outer.verify(directory(damaged) / "db.sqlite")
    assert not damaged.count(event("copy begun"))
    assert not any(node.count(event("replica damaged")) for node in three if node is not damaged)


async def test_damage_in_a_large_hibernating_replica_is_repaired_without_a_query(
    three: list[Node],
) -> None:
    damaged, *intact = three
    await damaged.execute("users", "CREATE TABLE padding AS SELECT zeroblob(9000000)")
    await damaged.execute("users", "CREATE TABLE t AS SELECT ? AS v", [VALUE])
    await sleep(three)
    (snapshot,) = snapshots(damaged)
    assert snapshot.stat().st_size > 8 << 20
    flip(snapshot)
    for node in three:  # The replicas are old now, so their first scrub is due.
        os.utime(directory(node).parent / "marker", (0, 0))

    await damaged.until(event("snapshot replaced"))
    await until_intact(three)
    assert damaged.count(event("replica damaged"))
    assert not any(node.count(event("replica damaged")) for node in intact)


@pytest.mark.long
async def test_damaged_snapshot_of_a_leader_does_not_spread_to_a_new_member(tmp_path: Path) -> None:
    """Nobody reads the damaged page, so only the sender and the receiver of the snapshot can notice
    it. Then the last member that never had the damage is lost too."""
    replaced = {"replication_factor": 3, "replace_after": "3s"}
    async with cluster(tmp_path, 4, database=replaced) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t AS SELECT ? AS v", [VALUE])
        await sleep(nodes)
        await nodes[0].execute("users", "CREATE TABLE u AS SELECT 1 AS n")
        old, (new,) = members(nodes, await inspected(nodes[0]))
        leader = await until_leader(old)
        dead, intact = (node for node in old if node is not leader)
        flip(*snapshots(leader))
        await die(dead)

        await new.until(event("copy complete"), within=60)
        await until_intact([leader, new])
        await die(intact)
        for node in (leader, new):
            assert await node.rows("users", "SELECT v, n FROM t, u") == [{"v": VALUE, "n": 1}]


@pytest.mark.long
async def test_database_whose_live_replicas_are_all_damaged_repairs_itself(tmp_path: Path) -> None:
    """One member is down, so no leader can admit a member that would be rebuilt."""
    async with cluster(tmp_path) as nodes:
        *damaged, dead = nodes
        await dead.execute("users", "CREATE TABLE t AS SELECT ? AS v", [VALUE])
        await sleep(nodes)
        await die(dead)
        for node in damaged:
            flip(directory(node) / "db.sqlite", *snapshots(node))

        with trio.fail_after(WAIT_TIMEOUT):
            while (reply := await damaged[0].post("query", "users", "SELECT v FROM t")).is_error:
                assert reply.status_code == 503, reply.text
        assert reply.json()["items"] == [{"v": VALUE}]


async def test_damaged_follower_is_restarted_the_first_time_and_rebuilt_the_second(
    three: list[Node],
) -> None:
    await three[0].execute("users", "CREATE TABLE t AS SELECT 1 AS n")
    leader = await until_leader(three)
    follower = next(node for node in three if node is not leader)
    await until_rows(follower, [1])

    def damage_first_page() -> None:
        """Flip a byte of each version that the WAL has of the tenant's first page."""
        with (directory(follower) / "db.sqlite-wal").open("r+b", buffering=0) as wal:
            for match in re.finditer(b"CREATE TABLE t\\(", wal.read()):
                os.pwrite(wal.fileno(), b"c", match.start())

    damage_first_page()
    await follower.until(
        event("replica damaged", because="its page 1 has a wrong checksum", action="restart")
    )
    await leader.execute("users", "INSERT INTO t VALUES (2)")
    # Until the restart is complete, other members answer the follower's reads.
    await follower.until(event("woken"))
    await until_rows(follower, [1, 2])
    assert not follower.count(event("copy begun"))

    damage_first_page()
    await follower.until(event("replica damaged", action="rebuild"))
    await leader.execute("users", "INSERT INTO t VALUES (3)")
    await follower.until(event("copy complete"))
    await until_rows(follower, [1, 2, 3])
