"""A member of a database of gigabytes is replaced while clients write (R44).

``TORPOR_TEST_MEGABYTES`` sets another size. The disk needs about fifteen times as much."""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from tests.cluster.actions import answer, die, import_file, write_on
from tests.launcher import cluster, event
from tests.waits import inspected, members, until_all, until_rows

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.alone]

MEGABYTES = int(os.environ.get("TORPOR_TEST_MEGABYTES", "2000"))
WITHIN = 240.0
"""Seconds for the import, and for the copy."""


@pytest.fixture
def directory(tmp_path: Path) -> Generator[Path]:
    """Pytest would keep these gigabytes for three more runs."""
    yield tmp_path
    shutil.rmtree(tmp_path)


def make_file(path: Path) -> None:
    with closing(sqlite3.connect(path)) as database, database:
        database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
        database.executescript("CREATE TABLE t (n INT); CREATE TABLE ballast (megabyte BLOB)")
        database.executemany("INSERT INTO ballast VALUES (zeroblob(1000000))", [()] * MEGABYTES)


async def test_member_of_a_large_database_is_replaced_under_writes(directory: Path) -> None:
    await trio.to_thread.run_sync(make_file, directory / "users.db")
    async with cluster(directory, 4, database={"replace_after": "3s"}) as nodes:
        await import_file(nodes[0], directory / "users.db", WITHIN)
        await until_all(nodes, lambda view: len(view["members"]) == 3)
        (dead, *survivors), (spare,) = members(nodes, await inspected(nodes[0]))
        # This first wake takes longer than one query may wait.
        await dead.post("query", "users", "SELECT 1")
        for node in (dead, *survivors):
            await node.until(event("woken"), within=WITHIN)

        written: list[int] = []
        await die(dead)
        async with trio.open_nursery() as nursery:
            for node in (survivors[0], spare):
                nursery.start_soon(write_on, node, written)
            await spare.until(event("copy complete"), within=WITHIN)
            nursery.cancel_scope.cancel()

        assert spare.count(event("copy begun")) == 1
        assert not spare.count(event("rqlited failed"))
        await until_rows(spare, written)
        own = await answer(spare, "SELECT count(*) FROM ballast", consistency="none")
        assert own["rows"] == [[MEGABYTES]]
        # The new member has a vote: it and one other are a majority.
        await die(survivors[0])
        await spare.execute("users", "INSERT INTO t VALUES (-1)", key="last")
        assert (await answer(spare, "SELECT count(*) FROM t"))["rows"] == [[len(written) + 1]]
