"""After disks are restored from backups, two databases have the same name, and an operator chooses
one of them (P15)."""

from __future__ import annotations

import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.launcher import APP, Node, cluster, event, is_live, joining, merged, single_node
from tests.waits import until_all, until_eligible, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = f"{APP}/users"


async def back_up(*nodes: Node) -> None:
    """All at one moment, so none of them will know that another one was put back."""
    await die(*nodes)
    for node in nodes:
        sockets = shutil.ignore_patterns("*.sock*")
        shutil.copytree(node.data, node.directory / "backup", ignore=sockets)
        await node.start()


async def put_back(*nodes: Node) -> None:
    for node in nodes:
        shutil.rmtree(node.data)
        (node.directory / "backup").rename(node.data)
        await node.start()


@pytest.mark.long
async def test_P15_an_operator_gets_the_rows_of_a_quarantined_database_and_chooses_it(
    tmp_path: Path,
) -> None:
    async with (
        cluster(tmp_path, 3, database={"replication_factor": 1}) as nodes,
        AsyncExitStack() as stack,
    ):
        kept, *others = nodes
        await back_up(*others)
        await until_eligible(nodes)  # so one store numbers both databases
        await kept.execute("first", "CREATE TABLE t (n)")  # its number will be used again
        await kept.execute("users", "CREATE TABLE t AS SELECT 1 AS n")
        await answer(kept, "set", NAME, "--replicas", "3")
        old, *_ = await until_all(nodes, lambda seen: seen["open"])
        await until_rows(kept, [1])
        await die(*nodes)
        await put_back(*others)
        # A node that joins now gets the second database, because it has the most free slots.
        joined = single_node(
            tmp_path / "late", found=False, database={"max_databases": 48}, **joining(*others)
        )
        late = await stack.enter_async_context(joined)
        await late.until(merged)
        for node in others:
            await node.until(is_live(late))
        await late.execute("users", "CREATE TABLE t (n)")
        await answer(late, "drop", NAME, "--yes")  # so the next creation has the higher attempt
        await late.execute("users", "CREATE TABLE t AS SELECT 2 AS n")
        assert late.rqliteds()

        since = len(kept.lines)
        kept.configure(discovery=joining(late)["discovery"])
        await kept.start()
        await kept.until(event("conflict"), since=since)
        for node in others:
            await node.until(event("store rolled back"))
            await node.ended()
            await answer(kept, "node", "retire", node.peer, "--yes")  # as its last line says
        await kept.until(merged, since=since)
        assert await kept.rows("users", "SELECT n FROM t") == [{"n": 2}]
        advised = ("drop", NAME, "--incarnation", old["incarnation"])
        _, text = await torpor(kept, "status")
        assert " ".join(advised) in text, text
        listed = {
            database["incarnation"]: database["replicas"]
            for database in await answer(kept, "databases")
        }
        assert listed[old["incarnation"]] == 1

        await answer(kept, *advised, "--yes")
        undrop = ("undrop", *advised[1:], "--force")
        await answer(kept, *undrop, "--into", "other")
        assert await kept.rows("other", "SELECT n FROM t") == [{"n": 1}]
        assert await kept.rows("users", "SELECT n FROM t") == [{"n": 2}]
        code, text = await torpor(kept, *undrop, "--replace")
        assert code == 0, text
        assert await kept.rows("users", "SELECT n FROM t") == [{"n": 1}]
        assert "CONFLICT" not in (await torpor(kept, "status"))[1]
