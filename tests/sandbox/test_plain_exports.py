"""The ``sqlite3`` program, which has none of Torpor's functions, checks and changes an export."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from runtime.cli.importing.sources import digest
from runtime.common.pages import convert, outer
from runtime.common.requests.problems import ApiError
from runtime.gateway.pool import files
from runtime.sandbox.files.import_build import copy
from tests.common.pages.replica import stored
from tests.common.sql.database import plain
from tests.common.sql.movies import MOVIES

pytestmark = pytest.mark.tools


def wide(x: int) -> str:
    """Return a vector with enough dimensions for an index with bits, as an SQL text."""
    return f"'{[x, 5] * 128}'"


SCHEMA = (
    *MOVIES,
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v F32_BLOB(256))",
    f"INSERT INTO t VALUES (1, vector32({wide(1)})), (2, vector32({wide(9)}))",
    "CREATE INDEX nocase ON t (libsql_vector_idx(v)) /* it's named like a collation */ ",
    "CREATE INDEX by_size ON t (vec_length(v), id) WHERE v NOT NULL",
)
CATALOGUE = "SELECT name, sql FROM sqlite_schema WHERE type = 'index' ORDER BY name"
SEARCH = f"SELECT id FROM vector_top_k('nocase', {wide(7)}, 9)"


def exported(directory: Path, *texts: str) -> Path:
    """Export a new database, whose own pages are then in the file ``inner``."""
    (file := directory / "rqlite" / "db.sqlite").parent.mkdir()
    with outer.opened(stored(file, *texts)) as replica:
        convert.unwrap(replica, directory / "inner")
    with asyncio.run(files.exported([str(file)])) as export:
        (directory / "export").write_bytes(export.read())
    return directory / "export"


def sqlite3(file: Path, sql: str) -> str:
    return subprocess.check_output(["sqlite3", "-bail", file, sql], text=True)


def imported(file: Path) -> Path:
    built = file.with_name("imported")
    assert not copy(file, built, 0, foreign_keys=True, admin=True).warnings
    assert select(built, "PRAGMA integrity_check") == [("ok",)]
    return built


def select(file: Path, sql: str) -> list[Any]:
    with closing(plain(str(file))) as db:
        return db.execute(sql).fetchall()


def test_sqlite3_checks_and_vacuums_an_export_whose_import_has_the_same_indexes(
    tmp_path: Path,
) -> None:
    export = exported(tmp_path, *SCHEMA)
    assert sqlite3(export, "PRAGMA integrity_check; VACUUM; REINDEX") == "ok\n"
    built = imported(export)
    for query in (CATALOGUE, SEARCH):
        assert select(built, query) == select(tmp_path / "inner", query)
    assert digest(built) == digest(export), "a second import would not skip the file"


def test_sqlite3_loads_a_dump_whose_import_has_the_same_indexes(tmp_path: Path) -> None:
    exported(tmp_path, *SCHEMA)
    with asyncio.run(files.exported([str(tmp_path / "rqlite/db.sqlite")], as_sql=True)) as dump:
        sqlite3(tmp_path / "loaded", dump.read().decode())
    built = imported(tmp_path / "loaded")
    indexes = "SELECT name FROM sqlite_schema WHERE sql NOT LIKE '%WHERE NULL%' ORDER BY name"
    for query in (indexes, SEARCH):
        assert select(built, query) == select(tmp_path / "inner", query)


def test_statistics_of_an_index_return_but_not_those_of_its_placeholder(tmp_path: Path) -> None:
    export = exported(tmp_path, *SCHEMA, "ANALYZE")
    statistics = "SELECT idx, stat FROM sqlite_stat1 WHERE tbl = 't'"
    built = imported(export)
    assert select(built, statistics) == select(tmp_path / "inner", statistics)
    built.unlink()
    select(export, "ANALYZE")
    assert select(imported(export), statistics) == [(None, "2")]


def test_imported_indexes_have_the_rows_that_sqlite3_has_changed(tmp_path: Path) -> None:
    export = exported(tmp_path, *SCHEMA)
    changes = f"""
        DELETE FROM t WHERE id = 1;
        INSERT INTO t VALUES (3, {wide(8)}), (4, NULL);
        UPDATE t SET v = {wide(0)} WHERE id = 2;
        UPDATE movies SET year = 1999 WHERE title = 'b';
        VACUUM; PRAGMA integrity_check"""
    assert sqlite3(export, changes) == "ok\n"
    built = imported(export)
    assert select(built, SEARCH) == [(3,), (2,)]
    assert select(built, "SELECT id FROM vector_top_k('recent', '[1,0,0]', 9)") == [(3,), (4,)]


def test_vector_index_returns_after_sqlite3_has_renamed_its_table_and_column(
    tmp_path: Path,
) -> None:
    export = exported(tmp_path, *SCHEMA, "DROP INDEX by_size")
    sqlite3(export, 'ALTER TABLE t RENAME v TO "the vector"; ALTER TABLE t RENAME TO "the (table"')
    assert select(imported(export), SEARCH) == [(2,), (1,)]


def test_import_rejects_a_vector_that_does_not_fit_its_index(tmp_path: Path) -> None:
    export = exported(tmp_path, *SCHEMA)
    sqlite3(export, "INSERT INTO t (v) VALUES ('[1, 2]')")
    with pytest.raises(ApiError) as rejected:
        imported(export)
    assert "'nocase'" in rejected.value.detail
    assert "dimensions are different: 2 != 256" in rejected.value.detail


def test_export_of_an_earlier_release_is_imported(tmp_path: Path) -> None:
    """Up to 0.8.0, an export was a vacuumed copy with the indexes as they are stored."""
    exported(tmp_path, *SCHEMA)
    select(tmp_path / "inner", f"VACUUM INTO '{tmp_path}/earlier'")
    built = imported(tmp_path / "earlier")
    for query in (CATALOGUE, SEARCH):
        assert select(built, query) == select(tmp_path / "inner", query)
