"""A replica that lacks writes which its history has does not serve. Most of these tests begin with
the files that a power cut has left under Torpor 0.4.0.

See ``specs/design/rqlite.md#power-cuts``.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.reserve import DiskReserve, Reservation
from runtime.common.pages.layout import PAGE, STATE_ROOT
from runtime.common.pages.snapshot_files import newest_snapshot, snapshot_index
from runtime.node.history.comparison import compare
from runtime.node.history.directory import History
from runtime.node.rqlited import verification
from tests.cli.command import answer, torpor
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster_on_disks, event, single_node
from tests.syscalls import failing
from tests.waits import until_all, until_asleep, until_rows

pytestmark = [pytest.mark.real, pytest.mark.long]


def files_of(node: Node) -> ReplicaFiles:
    (rqlite,) = node.data.glob(f"{node.app}_users/*/rqlite")
    return ReplicaFiles.around(rqlite / "db.sqlite")


def snapshot_of(node: Node) -> Path:
    return newest_snapshot(files_of(node))[0]


async def insert(node: Node, number: int) -> None:
    await node.execute("users", "CREATE TABLE IF NOT EXISTS t (n)")
    await node.execute("users", "INSERT INTO t VALUES (?)", [number])


async def numbers(node: Node) -> list[int]:
    return [row["n"] for row in await node.rows("users", "SELECT n FROM t")]


async def hibernate(nodes: list[Node]) -> None:
    """Wait until the database hibernates, and each member has a checkpoint of its snapshot."""
    await node_rpc(nodes[0], "sleep", app=nodes[0].app, name="users")
    await until_asleep(nodes, sealed=True)
    with trio.fail_after(WAIT_TIMEOUT):
        for node in nodes:
            files = files_of(node)
            history = History(Directories(node.data).histories / files.incarnation)
            index = snapshot_index(files)
            while all(it.through != index for it in history.timeline().checkpoints()):  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)


async def lose_second_row(nodes: list[Node], *, pages_written_back: int = 0) -> None:
    """Write the rows 1 and 2, and give each snapshot its contents from before the second."""
    await insert(nodes[0], 1)
    await hibernate(nodes)
    earlier = {node: snapshot_of(node).read_bytes() for node in nodes}
    await insert(nodes[0], 2)
    await hibernate(nodes)
    for node in nodes:
        beginning = snapshot_of(node).read_bytes()[: pages_written_back * PAGE]
        snapshot_of(node).write_bytes(beginning + earlier[node][len(beginning) :])
        files_of(node).anchor.unlink()


def remove_witnesses(nodes: list[Node]) -> None:
    """Make the replicas those of an earlier release."""
    for node in nodes:
        files_of(node).verified.unlink()


async def refused_position(node: Node) -> str:
    """Check that the database serves no query and that the status says why. Returns the position
    that the status names."""
    reply = await node.post("query", "users", "SELECT n FROM t")
    assert reply.is_server_error, reply.text
    problems = (await node_rpc(node, "cluster status"))["problems"]
    text = "\n".join(problem["text"] for problem in problems)
    assert f"{node.app}/users lacks writes that its history has" in text
    return re.search(r"data_diverged: .*?(\d+\.\d+)", text)[1]


async def extracted_numbers(node: Node, directory: Path) -> list[int]:
    """Extract a copy of the replica's directory, as the guide says."""
    copy = shutil.copytree(files_of(node).path, directory / "copy")
    code, output = await torpor(node, "extract", str(copy), str(directory / "extracted"))
    assert code == 0, output
    with closing(sqlite3.connect(directory / "extracted" / "copy.sqlite")) as db:
        return [number for (number,) in db.execute("SELECT n FROM t")]


@pytest.mark.parametrize(
    "pages_written_back", [pytest.param(0, marks=pytest.mark.long), STATE_ROOT], ids=["old", "torn"]
)
async def test_lost_writes_come_back_from_history(
    three: list[Node], pages_written_back: int
) -> None:
    await lose_second_row(three, pages_written_back=pages_written_back)
    remove_witnesses(three)
    await insert(three[0], 3)
    for node in three:
        await node.until(event("snapshot replaced", because="it lacks writes that its history has"))
        await until_rows(node, [1, 2, 3])


async def test_intact_snapshot_of_an_earlier_release_is_kept(three: list[Node]) -> None:
    for number in (1, 2):
        await insert(three[0], number)
        await hibernate(three)
    remove_witnesses(three)
    await insert(three[0], 3)
    await hibernate(three)
    for node in three:
        assert not node.count(event("snapshot replaced"))
        assert not node.count(event("snapshot not compared"))


async def test_comparison_without_room_for_a_copy_still_finds_lost_writes(
    three: list[Node],
) -> None:
    node = three[0]
    await insert(node, 1)
    await hibernate(three)
    earlier = snapshot_of(node).read_bytes()
    await insert(node, 2)
    await hibernate(three)
    files = files_of(node)
    history = History(Directories(node.data).histories / files.incarnation)
    no_room = Reservation(DiskReserve(node.data, 1 << 60), "background")

    compare(history, files, 1, no_room, lambda: None)
    snapshot_of(node).write_bytes(earlier)
    with pytest.raises(OSError, match="differs from its history"):
        compare(history, files, 1, no_room, lambda: None)


async def serve_without_second_row(nodes: list[Node]) -> None:
    """Go on from the wrong snapshot, as 0.4.0 did, and write the row 3."""
    await lose_second_row(nodes)
    for files in map(files_of, nodes):
        verification.mark_verified(files, verification.sync(files))
    await insert(nodes[0], 3)
    assert await numbers(nodes[0]) == [1, 3]


async def test_replicas_that_have_served_without_lost_writes_wait_for_a_restore(
    three: list[Node], tmp_path: Path
) -> None:
    await serve_without_second_row(three)
    await hibernate(three)
    remove_witnesses(three)

    first = three[0]
    # A read does not start a sealed replica, so the nodes have to find the loss by themselves.
    await until_all(three, lambda view: "data_diverged" in view["error"])
    position = await refused_position(first)
    assert await extracted_numbers(first, tmp_path) == [1, 3]
    await answer(first, "restore", f"{first.app}/users", "--at", position)
    await insert(first, 4)
    assert await numbers(first) == [1, 2, 4]


async def test_repair_does_not_discard_later_writes_that_are_only_in_the_log(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path / "node") as node:
        await serve_without_second_row([node])
        await node.killed()
        remove_witnesses([node])
        await node.start()

        position = await refused_position(node)
        assert await extracted_numbers(node, tmp_path) == [1, 3]
        await answer(node, "restore", f"{node.app}/users", "--at", position)
        assert await numbers(node) == [1, 2]


async def put_back_older_replicas(nodes: list[Node], directory: Path) -> None:
    """Write the rows 1 and 2, and put back each replica's directory from before the second."""
    await insert(nodes[0], 1)
    await hibernate(nodes)
    for node in nodes:
        shutil.copytree(files_of(node).rqlite, directory / node.peer)
    await insert(nodes[0], 2)
    await hibernate(nodes)
    for node in nodes:
        rqlite = files_of(node).rqlite
        shutil.rmtree(rqlite)
        shutil.copytree(directory / node.peer, rqlite)


async def test_only_replica_whose_log_is_behind_its_history_does_not_start(tmp_path: Path) -> None:
    async with single_node(tmp_path / "node") as node:
        await put_back_older_replicas([node], tmp_path)
        position = await refused_position(node)
        await answer(node, "restore", f"{node.app}/users", "--at", position)
        assert await numbers(node) == [1, 2]


async def test_replicas_whose_logs_are_behind_their_histories_elect_no_leader(
    three: list[Node], tmp_path: Path
) -> None:
    await put_back_older_replicas(three, tmp_path)
    reply = await three[0].post("query", "users", "SELECT n FROM t")
    assert reply.is_server_error, reply.text
    assert three[0].count(event("replica cannot lead yet"))


@pytest.mark.tools
async def test_snapshot_whose_sync_has_failed_is_replaced(tmp_path: Path) -> None:
    """A second sync would succeed, although Linux has dropped the pages."""
    async with single_node(tmp_path, history={"keep": 0}) as node:
        await insert(node, 1)
        with failing([node.pid], r"^fsync .*/rsnapshots/.*\.db$", program="python"):
            await node_rpc(node, "sleep", app=node.app, name="users")
            await node.until(event("replica damaged"))
        await insert(node, 2)
        assert node.count(event("snapshot replaced")) == 1
        assert await numbers(node) == [1, 2]


@pytest.mark.tools
@pytest.mark.disks
async def test_snapshot_can_be_replaced_while_the_disk_is_below_its_reserve(tmp_path: Path) -> None:
    """Nothing is archived then, and the log would keep only a few of these large entries."""
    async with cluster_on_disks(tmp_path, 1, node={"disk_reserve": "256MiB"}) as (node,):
        await insert(node, 1)
        await node.execute("users", "CREATE TABLE padding AS SELECT randomblob(10000000)")
        node.disk.fill(230 << 20)
        with failing([node.pid], r"^fsync .*/rsnapshots/.*\.db$", program="python"):
            await node_rpc(node, "sleep", app=node.app, name="users")
            await node.until(event("replica damaged"))
        await node.execute("users", "DELETE FROM padding")
        assert await numbers(node) == [1]
        assert node.count(event("snapshot replaced")) == 1
