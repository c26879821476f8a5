"""A large transaction is staged, and commits atomically while reads go on.

``TORPOR_TEST_MEGABYTES`` sets another size for the rebuild.

See ``specs/design/writes.md#pages``.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from runtime.common.pages import outer
from runtime.common.pages.layout import PAGE
from tests.cluster.actions import answer, import_file
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster, event
from tests.waits import until_leader

pytestmark = pytest.mark.real

MEGABYTES = int(os.environ.get("TORPOR_TEST_MEGABYTES", "500"))
WITHIN = 600
"""Seconds for each step of the rebuild."""
ROWS = 1500
FILL = f"""WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {ROWS})
    INSERT INTO t SELECT randomblob(8000) FROM s"""
COUNT = "SELECT count(*) FROM t"


def files(node: Node) -> list[Path]:
    (database,) = node.data.glob(f"{node.app}_users/*/rqlite/db.sqlite")
    return [Path(f"{database}{ending}") for ending in ("", "-wal", "-shm")]


def has_stages(node: Node) -> bool:
    with outer.opened(*files(node)) as file:
        return file.has_stages()


async def test_leader_that_is_killed_between_two_stages_leaves_the_old_contents(
    three: list[Node],
) -> None:
    """The gateway then repeats the write on the next leader, and readers see either none of its
    rows or all of them."""
    await three[0].execute("users", "CREATE TABLE t (v)")
    leader = await until_leader(three)
    follower = next(node for node in three if node is not leader)
    counts: set[int] = set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follower.execute, "users", FILL)
        with trio.fail_after(WAIT_TIMEOUT):
            while not has_stages(follower):  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL / 10)
        (rqlited,) = leader.rqliteds(f"{leader.app}_users")
        rqlited.kill()
        while nursery.child_tasks:
            for node in three:
                counts.add((await answer(node, COUNT))["rows"][0][0])
    assert counts - {ROWS} == {0}
    for node in three:
        assert (await answer(node, COUNT))["rows"] == [[ROWS]]
    assert (await answer(follower, "PRAGMA integrity_check"))["rows"] == [["ok"]]
    assert not has_stages(await until_leader(three))


def make_file(path: Path) -> int:
    """A table of about :data:`MEGABYTES`. Returns its number of rows."""
    rows = MEGABYTES * 4500
    with closing(sqlite3.connect(path)) as database:
        database.executescript(
            f"""PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;
            CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT);
            WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {rows})
            INSERT INTO t SELECT i, hex(randomblob(105)) FROM s"""
        )
    return rows


REBUILD = """CREATE TABLE new_t (id INTEGER PRIMARY KEY, v TEXT NOT NULL, version INTEGER);
    INSERT INTO new_t SELECT id, v, 2 FROM t;
    DROP TABLE t;
    ALTER TABLE new_t RENAME TO t"""


@pytest.mark.long
@pytest.mark.alone
async def test_large_table_is_rebuilt_with_default_memory_limits_while_reads_go_on(
    tmp_path: Path,
) -> None:
    plain = tmp_path / "users.db"
    rows = await trio.to_thread.run_sync(make_file, plain)
    gateway = {"transaction_timeout": f"{WITHIN}s"}
    async with cluster(tmp_path, hibernation_timeout="10m", gateway=gateway) as nodes:
        await import_file(nodes[0], plain, WITHIN)
        await nodes[0].post("query", "users", "SELECT 1")  # this wake may outlast its query
        for node in nodes:
            await node.until(event("woken"), within=WITHIN)

        async def rebuild() -> None:
            async with nodes[0].client(timeout=WITHIN) as client:
                body = {"database": "users", "queries": [REBUILD]}
                reply = await client.post("/v1/database/transaction", json=body)
            assert reply.status_code == 200, reply.text

        widths: list[int] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rebuild)
            while nursery.child_tasks:
                found = await answer(nodes[1], f"SELECT * FROM t WHERE id = {rows}")
                widths.append(len(found["rows"][0]))
                await trio.sleep(0.2)
        assert widths[0] == 2
        assert widths == sorted(widths)
        assert (await answer(nodes[2], "SELECT count(*), sum(version) FROM t"))["rows"] == [
            [rows, 2 * rows]
        ]
        assert not any(node.count(event("rqlited died")) for node in nodes)

        with outer.opened(*files(await until_leader(nodes))) as file:
            ((pages,),) = file.query("PRAGMA page_count")
        assert pages * PAGE <= 1.3 * plain.stat().st_size
    shutil.rmtree(tmp_path)  # pytest would keep these gigabytes for three more runs
