"""``torpor import`` reads every committed write of each kind of source, and never modifies the
source."""

from __future__ import annotations

import gzip
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from runtime.cli.importing.sources import Trust, opened
from runtime.sandbox.files.import_check import definitions
from tests.gateway.gateway_world import Rqlited
from torpor.cli.errors import Failed


def rows(path: Path, trust: Trust | None = None) -> list[object]:
    def files() -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in path.parent.rglob("*") if file.is_file()}

    before = files()
    with opened(path, trust) as source:
        definitions(source.database)
        found = [a for (a,) in source.database.execute("SELECT a FROM t")]
    assert files() == before
    return found


@pytest.mark.real
async def test_R80_import_reads_the_data_directory_and_the_backups_of_rqlite(
    tmp_path: Path,
) -> None:
    rqlited = Rqlited(tmp_path / "data", ("-fk",), plain=True)
    rqlited.start()
    try:
        await rqlited.ready()
        async with httpx.AsyncClient(base_url=rqlited.url, timeout=60) as client:
            table = "CREATE TABLE t (a PRIMARY KEY, b)"
            await client.post("/db/execute", json=[table, "INSERT INTO t VALUES ('a;\n', NULL)"])
            backups = [
                (await client.get(f"/db/backup?{how}")).content
                for how in ("", "compress", "fmt=sql")
            ]
            assert any(rqlited.directory.glob("rsnapshots/*"))
            for name, sql in (
                ("logged", "INSERT INTO t VALUES ('logged', NULL)"),
                ("refers", "CREATE TABLE u (a REFERENCES t)"),
                ("refused", "INSERT INTO u VALUES ('nobody')"),
            ):
                await client.post("/db/execute", json=[sql])
                shutil.copytree(rqlited.directory, tmp_path / name)  # as a crash leaves it
        with pytest.raises(Failed, match="an rqlited runs on"):
            rows(rqlited.directory)
    finally:
        rqlited.kill()
    (tmp_path / "logged" / "db.sqlite-wal").unlink()  # rqlited never forces it to the disk
    with pytest.raises(Failed, match="t has 2 rows by the log, 1 in the file"):
        rows(tmp_path / "logged")
    assert rows(tmp_path / "logged", "file") == ["a;\n"]
    (tmp_path / "logged" / "db.sqlite").unlink()
    with pytest.raises(Failed, match="-on-disk-path"):
        rows(tmp_path / "logged")
    assert rows(tmp_path / "logged", "log") == rows(tmp_path / "refers") == ["a;\n", "logged"]
    with pytest.raises(Failed, match="u has 1 rows by the log, 0 in the file"):
        rows(tmp_path / "refused")
    with pytest.raises(Failed, match="has foreign keys"):
        rows(tmp_path / "refused", "log")
    with pytest.raises(Failed, match="may lack writes that are in Raft's log"):
        rows(rqlited.directory / "db.sqlite")
    for backup in backups:
        (tmp_path / "backup").write_bytes(backup)
        assert rows(tmp_path / "backup") == ["a;\n"]
        (tmp_path / "backup").write_bytes(backup[:-8])
        with pytest.raises(Failed, match=r"cut short|ended before"):
            rows(tmp_path / "backup")
    (rqlited.directory / "raft.db").write_bytes(b"damaged" * 10_000)
    with pytest.raises(Failed, match="does not start on this copy"):
        rows(rqlited.directory)
    (rqlited.directory / "clean_snapshot").touch()
    with pytest.raises(Failed, match="rqlite 9 or 10"):
        rows(rqlited.directory)
    (rqlited.directory / "raft.db").write_bytes(b"")
    with pytest.raises(Failed, match="not an rqlite data directory"):
        rows(rqlited.directory)


@pytest.mark.real
async def test_sql_dump_of_rqlite_is_imported_completely_or_rejected(tmp_path: Path) -> None:
    wide = ", ".join(f"c{n}" for n in range(500))
    rqlited, dump = Rqlited(tmp_path / "data", plain=True), tmp_path / "dumps" / "dump.sql"
    dump.parent.mkdir()
    rqlited.start()
    try:
        await rqlited.ready()
        async with httpx.AsyncClient(base_url=rqlited.url, timeout=60) as client:

            async def dump_after(*statements: str) -> None:
                assert "error" not in (await client.post("/db/execute", json=statements)).text
                dump.write_bytes((await client.get("/db/backup?fmt=sql")).content)

            counted = "CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT)"
            await dump_after(counted, "INSERT INTO t VALUES (1), (7)", "DELETE FROM t WHERE a = 7")
            with opened(dump) as source:
                found = source.database.execute("SELECT * FROM t, sqlite_sequence").fetchall()
            assert found == [(1, "t", 7)]
            await dump_after("DROP TABLE t", "CREATE TABLE t (a)")
            assert rows(dump) == []
            for name, made in (
                ("w", f"TABLE w ({wide})"),
                ("[it's]", "TABLE [it's] (a)"),
                ("q", 'TABLE q ([a"b])'),
                ("f", "VIRTUAL TABLE f USING fts5(a)"),
            ):
                await dump_after(f"CREATE {made}", f"INSERT INTO {name} DEFAULT VALUES")
                with pytest.raises(Failed, match="backup without fmt=sql"):
                    rows(dump)
                await dump_after(f"DROP TABLE {name}")
    finally:
        rqlited.kill()


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_import_of_a_file_with_an_open_transaction_reads_only_committed_rows(
    mode: str, tmp_path: Path
) -> None:
    with closing(sqlite3.connect(tmp_path / "a?b#.db", isolation_level=None)) as database:
        database.executescript(
            f"""PRAGMA journal_mode = {mode}; PRAGMA cache_size = 1;
            CREATE TABLE t (a); CREATE TABLE u (a); INSERT INTO t VALUES (1);
            BEGIN; UPDATE t SET a = 2; INSERT INTO u VALUES (zeroblob(1000000));"""
        )
        (tmp_path / "link").symlink_to("a?b#.db")
        assert rows(tmp_path / "link") == [1]


def test_import_of_a_file_that_is_not_a_database_gives_a_one_line_error_and_writes_nothing(
    tmp_path: Path,
) -> None:
    attaches = f"PRAGMA foreign_keys=OFF;\nVACUUM INTO '{tmp_path}/other';\n".encode()
    for data in (
        b"",
        b"a,b\n",
        gzip.compress(b""),
        b"\x1f\x8b!",
        b"BEGIN TRANSACTION;\xff",
        attaches,
    ):
        (tmp_path / "file").write_bytes(data)
        with pytest.raises(Failed, match=r"^[^\n]+$"):
            rows(tmp_path / "file")
    assert [file.name for file in tmp_path.iterdir()] == ["file"]


@pytest.mark.parametrize("change", ["type = 'TABLE'", "name = 'T'", "sql = CAST(sql AS BLOB)"])
def test_import_rejects_a_hand_edited_schema_instead_of_omitting_a_table(
    change: str, tmp_path: Path
) -> None:
    with closing(sqlite3.connect(tmp_path / "file")) as database:
        database.executescript(
            f"CREATE TABLE t (a); PRAGMA writable_schema = ON; UPDATE sqlite_schema SET {change}"
        )
    with pytest.raises(Failed, match="by hand"):
        rows(tmp_path / "file")
