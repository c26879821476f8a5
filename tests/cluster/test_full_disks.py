"""Replicas have the same data, so their disks fill together. Every database can still be read then,
and rows can be deleted (P37). Each node has a tmpfs as its disk, which needs root."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import torpor
from tests.gateway.gateway_world import kind_of
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster, event
from tests.node import filling
from tests.waits import until_asleep, until_leader

pytestmark = [pytest.mark.real, pytest.mark.tools]

MIB = 1 << 20
RESERVE = 256 * MIB
AUDIT = """CREATE TABLE audit (id);
CREATE TRIGGER audited AFTER DELETE ON t BEGIN INSERT INTO audit VALUES (old.id); END"""
GROWING_DELETE = """CREATE VIEW v AS SELECT 1;
CREATE TRIGGER grows INSTEAD OF DELETE ON v BEGIN INSERT INTO audit VALUES (zeroblob(1e5)); END"""
SEARCH = "CREATE VIRTUAL TABLE search USING fts5(text); INSERT INTO search VALUES ('a'), ('b')"


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Path]:
    """The directory for a cluster of three, in which each data directory is a file system."""
    with ExitStack() as mounts:
        for number in range(3):
            data = tmp_path / f"node{number}" / "data"
            data.mkdir(parents=True)
            options = "size=1g,mode=700"
            subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", data], check=True)
            mounts.callback(subprocess.run, ["umount", "--lazy", data], check=True)
        yield tmp_path


def leave_free(nodes: list[Node], size: int) -> None:
    """Resize these nodes' disks, so that ``size`` bytes are free. That takes no memory."""
    for node in nodes:
        total = shutil.disk_usage(node.data).used + size
        subprocess.run(["mount", "-o", f"remount,size={total}", node.data], check=True)


async def until_short(nodes: list[Node], count: int) -> None:
    """Wait until each node knows of so many nodes that are short of disk."""
    with trio.fail_after(WAIT_TIMEOUT):
        for node in nodes:
            while count != sum(  # noqa: ASYNC110
                view["unhealthy"] == "disk" for view in await node_rpc(node, "nodes")
            ):
                await trio.sleep(POLL_INTERVAL)


async def count_rows(node: Node, database: str) -> int:
    """Read as an application does, which does not insist on a wake."""
    async with node.client() as client:
        body = {"database": database, "sql": "SELECT count(*) AS n FROM t", "consistency": "strong"}
        reply = await client.post("/v1/database/query", json=body)
    assert reply.is_success, reply.text
    return reply.json()["items"][0]["n"]


async def hibernate(nodes: list[Node], database: str) -> None:
    await torpor(nodes[0], "sleep", f"shop/{database}")
    await until_asleep(nodes, database, sealed=True)


@pytest.mark.long
async def test_fork_that_does_not_fit_gets_storage_low_and_leaves_the_reserve_free(
    disks: Path,
) -> None:
    async with cluster(disks) as nodes:
        first = nodes[0]
        for database in ("large", "neighbour"):
            await first.execute(database, filling.TABLE)
        for _ in range(20):
            await first.execute("large", "INSERT INTO t(b) VALUES (randomblob(?))", [MIB])
        await hibernate(nodes, "large")
        for node in nodes:
            await node.until(event("log compacted"))
        leave_free(nodes, RESERVE + 30 * MIB)

        async with first.client() as client:
            fork = await client.post(
                "/v1/database/fork", json={"database": "large", "name": "fork"}
            )
        assert (kind_of(fork), fork.json()["may_have_committed"]) == ("storage-low", True)
        for node in nodes:
            assert kind_of(await node.post("query", "fork", "SELECT * FROM t")) == "storage-low"
            await node.execute("neighbour", "INSERT INTO t(b) VALUES (1)")
            assert shutil.disk_usage(node.data).free > RESERVE + 20 * MIB

        leave_free(nodes, 1024 * MIB)
        assert await count_rows(first, "fork") == 20


async def test_P37_all_databases_are_read_and_deleted_from_on_full_disks(disks: Path) -> None:
    async with cluster(disks) as nodes:
        first = nodes[0]
        for database, size in (("awake", 1), ("asleep", MIB), ("growing", 1)):
            await first.execute(database, filling.TABLE)
            for _ in range(10):
                await first.execute(database, "INSERT INTO t(b) VALUES (randomblob(?))", [size])
        await first.execute("awake", AUDIT)
        await first.execute("awake", SEARCH)
        await first.execute("awake", GROWING_DELETE)
        await hibernate(nodes, "asleep")
        for node in nodes:  # This frees space, which must not happen after a disk was resized.
            await node.until(event("log compacted"))
        for fork in ("shop/fork", "shop/unused"):
            assert (await torpor(first, "fork", "shop/awake", fork))[0] == 0

        # A leader that has room does not fill the disks of its followers.
        leader = await until_leader(nodes, "growing")
        leave_free([node for node in nodes if node is not leader], 200 * MIB)
        await until_short(nodes, 2)
        await filling.until(leader, "growing", filling.INSERT, "storage-low")

        # The nodes make room by shortening history, so the disks must lack more than that frees.
        rows = 10
        for free in (200 * MIB, 80 * MIB):
            leave_free(nodes, free)
            await until_short(nodes, 3)
            for node, database in zip(nodes, ("awake", "asleep", "fork"), strict=True):
                assert kind_of(await node.post("exec", database, filling.INSERT)) == "storage-low"
                assert await count_rows(node, database) == rows
                await node.execute(database, "DELETE FROM t WHERE id = ?", [rows])
                assert await count_rows(first, database) == rows - 1
            rows -= 1
            await hibernate(nodes, "asleep")

        assert kind_of(await first.post("query", "unused", "SELECT * FROM t")) == "storage-low"
        await first.execute("awake", "DELETE FROM search WHERE rowid = 1")
        update = await first.post("exec", "awake", "UPDATE t SET b = 7")
        assert kind_of(update) == "storage-low", "updates would use up the reserve"
        leave_free(nodes, 80 * MIB)
        assert kind_of(await first.post("exec", "awake", "DELETE FROM v")) == "storage-low"

        # A large delete gives space back.
        before = shutil.disk_usage(first.data).free
        await first.execute("asleep", "DELETE FROM t WHERE id > 1")
        await hibernate(nodes, "asleep")
        assert shutil.disk_usage(first.data).free > before + 7 * MIB

        # With almost nothing left, a rejected write does not end the reads.
        with trio.fail_after(WAIT_TIMEOUT):
            while str(await node_rpc(first, "problems")).count("too full to wake") < 3:
                leave_free(nodes, 12 * MIB)
                await trio.sleep(POLL_INTERVAL)
        for node in nodes:
            for database, left in (("asleep", 1), ("awake", rows)):
                assert kind_of(await node.post("exec", database, "DELETE FROM t")) == "storage-low"
                assert await count_rows(node, database) == left

        leave_free(nodes, 1024 * MIB)
        await until_short(nodes, 0)
        for database in ("awake", "asleep", "fork"):
            await filling.until(first, database, filling.INSERT, "done")
