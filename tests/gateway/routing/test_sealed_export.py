"""Tests of the export of a sealed file. ``tests/cluster/test_cold_reads.py`` shows that such an
export has the newest rows, and wakes no replica."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from attrs import astuple

from runtime.common.channel.frames import SealedReplica
from runtime.common.machine.file_stat import FileStat
from runtime.gateway.routing.sealed import exported
from tests.common.pages.replica import stored


@pytest.mark.slow
def test_export_of_a_sealed_file_is_not_used_after_a_write(tmp_path: Path) -> None:
    file = tmp_path / "rqlite" / "db.sqlite"
    file.parent.mkdir()
    stored(file, "CREATE TABLE t AS SELECT 'kept' AS a")
    copy = SealedReplica("app", "users", path=str(file), stat=astuple(FileStat.of(str(file))))
    with asyncio.run(exported(copy)) as whole:
        data = whole.read()
    assert (b"kept" in data, data[18:20]) == (True, b"\1\1")

    async def written_meanwhile() -> object:
        export = asyncio.create_task(exported(copy))
        await asyncio.sleep(0)
        stored(file, "DROP TABLE t")
        return await export

    assert asyncio.run(written_meanwhile()) is None
    assert [file for file in tmp_path.rglob("*") if file.is_file()] == [file]


@pytest.mark.slow
def test_export_keeps_rows_with_check_constraints_and_newer_sql_functions(tmp_path: Path) -> None:
    file = tmp_path / "rqlite" / "db.sqlite"
    file.parent.mkdir()
    stored(
        file,
        "CREATE TABLE t (a CHECK (a > 0))",
        "INSERT INTO t (rowid, a) VALUES (7, 1)",
        "CREATE TABLE u (a CHECK (json_valid(a)), b AS (concat(a, 2)))",
        "INSERT INTO u VALUES (1)",
    )
    copy = SealedReplica("app", "users", path=str(file), stat=astuple(FileStat.of(str(file))))
    with asyncio.run(exported(copy)) as whole, closing(apsw.Connection(":memory:")) as database:
        database.deserialize("main", whole.read())
        assert database.execute("SELECT t.rowid, b FROM t, u").fetchall() == [(7, "12")]
