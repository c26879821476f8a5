"""The files of a replica are damaged, and too few other replicas are left to rebuild it. An
operator follows the advice in the status."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from tests.cli.command import answer, torpor
from tests.cluster.actions import two_replicas
from tests.launcher import APP, DEBUG, Node, cluster, event, outcome
from tests.waits import inspected, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = f"{APP}/users"
GARBAGE = 20_000 * b"x"


async def damage(nodes: list[Node], files: str, content: bytes, advice: str) -> Path:
    """The first node's replica, which has one row. Returns when the last node gives this advice."""
    await nodes[0].execute("users", "CREATE TABLE t (n INT)")
    await nodes[0].execute("users", "INSERT INTO t VALUES (1)")
    if len(nodes) == 2:
        await two_replicas(nodes)
    await until_asleep(nodes, sealed=True)
    place = nodes[0].data / f"{APP}_users"
    for file in place.glob(f"*/rqlite/{files}"):
        file.write_bytes(content)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nodes[0].post, "exec", "users", "DELETE FROM t WHERE n = 2")
            while advice not in (await torpor(nodes[-1], "status"))[1]:
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
    return place


async def brings_back(node: Node, *command: str) -> None:
    code, text = await torpor(node, *command)
    assert code == 0, text
    assert await node.rows("users", "SELECT n FROM t") == [{"n": 1}]


@pytest.mark.long
async def test_database_with_one_of_two_replicas_damaged_is_recovered_as_the_status_advises(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 2, hibernation_timeout="2s", logging=DEBUG) as nodes:
        place = await damage(nodes, "**/*.db", GARBAGE, f"move {APP}_users out of this node's data")
        place.rename(tmp_path / "damaged")
        await nodes[0].until(outcome("ProcessExited", cause="data_missing"))  # at its next start
        await brings_back(nodes[1], "recover", NAME, "--yes")
        assert (await inspected(nodes[1]))["replication_factor"] == 2


@pytest.mark.long
async def test_only_replica_repairs_its_damaged_snapshot_without_an_operator(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 1, hibernation_timeout="2s") as (node,):
        await node.execute("users", "CREATE TABLE t AS SELECT 1 AS n")
        await until_asleep([node], sealed=True)
        (snapshot,) = node.data.glob(f"{APP}_users/*/rqlite/rsnapshots/*.db")
        snapshot.write_bytes(GARBAGE)
        await node.execute("users", "INSERT INTO t VALUES (2)")
        await node.until(event("snapshot replaced"))
        assert await node.rows("users", "SELECT n FROM t") == [{"n": 1}, {"n": 2}]


@pytest.mark.long
async def test_database_whose_only_replica_is_damaged_is_imported_as_the_status_advises(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 1, hibernation_timeout="2s") as nodes:
        place = await damage(nodes, "raft.db", b"", "import that db.sqlite")
        (file,) = place.glob("*/rqlite/db.sqlite")
        kept = shutil.copy(file, tmp_path)
        await answer(nodes[0], "drop", NAME, "--yes")
        await brings_back(nodes[0], "import", str(kept), NAME)
