"""An export is a plain SQLite file, and an import takes it or an outer file back."""

from __future__ import annotations

import asyncio
import sqlite3
import struct
import zlib
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from runtime.cli.importing import sources
from runtime.common.machine import uploads
from runtime.common.pages import convert, layout, outer
from runtime.common.pages.convert import Metadata
from runtime.common.pages.layout import PAGE, AppliedMigration
from runtime.common.requests.problems import ApiError
from runtime.common.sql.batch import Batch, Key
from runtime.gateway.pool import files
from runtime.sandbox.files.import_build import build
from tests.common.pages.replica import Replica, replica_with_sandbox, rows_of, stored

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE)",
    "CREATE VIEW w AS SELECT v FROM t",
    "INSERT INTO t(v) VALUES ('first'), (zeroblob(20000))",
)
CATALOGUE = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name"
FIRST = "SELECT v FROM t WHERE id = 1"
METADATA = Metadata(
    foreign_keys=False,
    migrations=[
        AppliedMigration("001_t", "checksum", 1, "digest", "2026-01-01 00:00:00", "torpor")
    ],
)


def run(file: Path, *texts: str) -> list[Any]:
    """The rows of the last statement, in Python's own SQLite."""
    with closing(sqlite3.connect(file, isolation_level=None)) as database:
        return [database.execute(sql).fetchall() for sql in texts][-1]


def exported(file: Path) -> Path:
    with closing(Replica(file)) as replica:
        return replica.export(file.with_name("export"))


def imported(source: Path, sql: str = FIRST) -> tuple[Metadata, list[Any]]:
    """The metadata of the database that an import builds, and the rows of a query."""
    build(source, built := source.with_name("built"))
    with outer.opened(built) as file:
        metadata = Metadata(bool(file.state.foreign_keys), file.migrations())
    with replica_with_sandbox(built) as (_, sandbox):
        return metadata, rows_of(sandbox.read(sql))


def rejection(source: Path) -> str:
    with pytest.raises(ApiError) as rejected:
        imported(source)
    assert rejected.value.type == "invalid-file"
    return rejected.value.detail


@pytest.fixture
def replica_file(tmp_path: Path) -> Path:
    """The outer file of a database with :data:`SCHEMA` and :data:`METADATA`."""
    file = stored(tmp_path / "db", *SCHEMA)
    with closing(Replica(file)) as replica:
        replica.db.execute("UPDATE state SET foreign_keys = 0")
        replica.db.executemany("INSERT INTO migrations VALUES (?,?,?,?,?,?)", METADATA.migrations)
    return file


def test_export_is_the_file_that_plain_sqlite_would_have(tmp_path: Path) -> None:
    file = stored(tmp_path / "db", *SCHEMA)
    with closing(Replica(file)) as replica:
        keys = [Key("an idempotency key", "digest", b"", 1, 0)]
        assert replica.apply(Batch((), keys=keys).statements(replica.writer_state))
    export, expected = exported(file), tmp_path / "expected"
    assert run(export, CATALOGUE) == run(expected, *SCHEMA, "VACUUM", CATALOGUE)
    assert run(export, "PRAGMA integrity_check") == [("ok",)]
    data = export.read_bytes()
    assert data[20] == 0, "no bytes of a page are reserved"
    assert len(data) == expected.stat().st_size == layout.page_count(data) * PAGE, "no trailer"
    assert b"idempotency" not in data


def test_database_without_pages_is_exported_and_imported(tmp_path: Path) -> None:
    (file := tmp_path / "db").write_bytes(layout.empty_file())
    assert imported(file, CATALOGUE) == (Metadata(), [])
    assert imported(exported(file), CATALOGUE) == (Metadata(), [])


@pytest.mark.parametrize("journal_mode", ["DELETE", "WAL"])
def test_settings_and_migrations_survive_an_export_that_sqlite_has_updated(
    replica_file: Path, journal_mode: str
) -> None:
    export = exported(replica_file)
    assert imported(export) == (METADATA, [("first",)])
    run(export, f"PRAGMA journal_mode = {journal_mode}", "UPDATE t SET v = 'later' WHERE id = 1")
    assert run(export, "PRAGMA integrity_check") == [("ok",)]
    assert imported(export) == (METADATA, [("later",)])


def test_export_that_has_grown_over_its_trailer_is_imported_as_a_plain_file(
    replica_file: Path,
) -> None:
    run(export := exported(replica_file), "CREATE TABLE more (a)")
    assert imported(export) == (Metadata(), [("first",)])


def trailer(body: bytes, size: int | None = None) -> bytes:
    body = body.ljust(PAGE - 24)
    return body + struct.pack(">II", size or len(body), zlib.crc32(body)) + b"Torpor metadata\n"


@pytest.mark.parametrize(
    "page",
    [
        trailer(b'{"foreign_keys": false}').replace(b"false", b"true "),
        trailer(b"{}", size=2**32 - 1),
        trailer(b"no JSON"),
        trailer(b'{"other": ' + 2000 * b"["),
        trailer(b'{"migrations": [["a", "b", "one", "d", "e", "f"]]}'),
    ],
    ids=["checksum", "size", "text", "depth", "type"],
)
def test_damaged_trailer_is_rejected_until_vacuum_removes_it(page: bytes, tmp_path: Path) -> None:
    run(file := tmp_path / "plain", *SCHEMA)
    file.write_bytes(file.read_bytes() + page)
    assert "run VACUUM" in rejection(file)
    run(file, "VACUUM")
    assert imported(file) == (Metadata(), [("first",)])


def test_outer_file_is_imported_by_the_gateway_and_by_the_command(replica_file: Path) -> None:
    assert imported(replica_file) == (METADATA, [("first",)])
    with sources.opened(replica_file) as source:
        assert convert.read_trailer(source.file) == METADATA
        assert source.database.execute(FIRST).fetchall() == [("first",)]


@pytest.mark.parametrize(
    ("harm", "reason"),
    [
        ("UPDATE pages SET data = zeroblob(4056) WHERE n = 2", "page 2 has a wrong checksum"),
        ("DELETE FROM pages WHERE n = 7", "page 7 is missing"),
        ("UPDATE state SET head = NULL", "missed a write"),
        ("UPDATE state SET epoch = 'a text'", "table of state is malformed"),
        ("DROP TABLE migrations", "no such table"),
        ("ALTER TABLE migrations ADD more", "record of migrations is malformed"),
        ("UPDATE migrations SET number = 'one'", "record of migrations is malformed"),
    ],
)
def test_damaged_outer_file_is_rejected(replica_file: Path, harm: str, reason: str) -> None:
    run(replica_file, harm)
    assert reason in rejection(replica_file)


def test_outer_file_cannot_fill_the_disk_with_free_pages(tmp_path: Path) -> None:
    """A free page takes four bytes in the upload, and a whole page once it is unwrapped."""
    large = "CREATE TABLE t AS SELECT zeroblob(3000000)"
    stored(tmp_path / uploads.UPLOADED, large, "DROP TABLE t")
    with pytest.raises(ApiError) as rejected:
        asyncio.run(files.build(tmp_path, 1 << 20, foreign_keys=True, admin=True))
    assert (rejected.value.type, rejected.value.limit) == ("too-large", "file")
