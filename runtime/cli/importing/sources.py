"""Opens the source of an import as a SQLite database, without ever changing the source.

SQLite writes beside a file that has a log, even to read it, and rqlited rewrites its directory when
it starts. So both work on a temporary copy. Writes that are only in a write-ahead log or a Raft log
are never silently left out."""

from __future__ import annotations

import gzip
import hashlib
import shutil
import tempfile
import zlib
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, Literal

import apsw
from attrs import frozen

from runtime.cli.importing import scripts
from runtime.cli.importing.download import Remote
from runtime.common.machine import lookup
from runtime.common.pages import outer
from runtime.common.pages.convert import DamagedTrailer
from runtime.common.pages.layout import is_outer_file
from runtime.common.requests.problems import ApiError
from runtime.common.sql.lexer import quoted
from runtime.node.rqlited.binary import RqlitedMissing, find_binary
from runtime.node.rqlited.salvage import RAFT_LOG, SalvageFailed, replay, stopped
from runtime.sandbox.files.export import export
from runtime.sandbox.files.import_build import DAMAGED_TRAILER
from runtime.sandbox.files.import_check import check_whole
from runtime.sandbox.files.import_libsql import normalised
from runtime.sandbox.files.sqlite_file import HEADER, MAGIC, Database, connected, count, immutable
from runtime.sandbox.vectors import index as vector_index
from torpor.cli.errors import Failed

_RQLITE_FILE: Final = "db.sqlite"
_LOGS: Final = ("-wal", "-journal")
_GZIP: Final = b"\x1f\x8b"
_HAS_FOREIGN_KEYS: Final = "SELECT 1 FROM sqlite_schema AS s, pragma_foreign_key_list(s.name)"
_TABLES: Final = "SELECT name FROM pragma_table_list WHERE type = 'table' AND schema = 'main'"
_STORED_TABLES: Final = """SELECT name, wr FROM pragma_table_list WHERE type IN ('table', 'shadow')
    AND schema = 'main' AND name != 'sqlite_schema' ORDER BY name"""
_MAX_NAMED_TABLES: Final = 5
"""The maximum number of tables that one error message names."""

Trust = Literal["log", "file"]
_Stamps = dict[str, tuple[int, int, int]]


@frozen
class Source:
    """The source of an import, converted to a SQLite file and opened for reading."""

    database: Database
    file: Path
    """The SQLite file that has the whole database, without a separate log."""
    path: Path
    """The file or directory that the user has named or, for a URL, the downloaded dump."""
    stamps: _Stamps
    """The inode, size and modification time of the source's file and of its logs, from before the
    first byte was read."""
    changes: list[str]
    """Notes for the user: a sentence for each libSQL schema definition that was translated for
    SQLite, and for each column whose values changed their type when the script ran."""

    def check_unchanged(self) -> None:
        """Raise :class:`Failed` if the source has changed since it was opened. No lock is taken, so
        after a concurrent write the bytes that were read could mix two states."""
        if _stamps(self.path) != self.stamps:
            raise Failed(f"{self.path} was changed while it was read: stop what writes to it")


@contextmanager
def opened(origin: Path | Remote, trust: Trust | None = None) -> Generator[Source]:
    """Open a source as a SQLite database. For an rqlite's directory, ``trust`` chooses between its
    Raft log and its database file. Raises :class:`Failed`, also for read errors within the
    block."""
    name = origin.url if isinstance(origin, Remote) else origin
    if trust is not None and not (isinstance(origin, Path) and lookup.is_dir(origin)):
        raise Failed(f"--trust is for the data directory of an rqlite, and {name} is not one")
    try:
        with tempfile.TemporaryDirectory(prefix="torpor-import-") as directory:
            place = Path(directory)
            if isinstance(origin, Remote):
                origin.download(path := place / "downloaded")
            else:
                # Follow symbolic links, because the logs are beside the file, not beside a link.
                path = origin.resolve()
            stamps = _stamps(path)
            file, changes = _as_file(path, place, trust)
            check_whole(file)
            file, more_changes = normalised(file, place / "normalised.sqlite")
            with _reading(file) as database:
                yield Source(database, file, path, stamps, changes + more_changes)
    except ApiError as problem:
        raise Failed(f"{name}: {problem.type}: {problem.detail}") from None
    except (SalvageFailed, RqlitedMissing) as error:
        raise Failed(str(error)) from None
    except DamagedTrailer:
        raise Failed(f"{name}: invalid-file: {DAMAGED_TRAILER}") from None
    except (apsw.Error, OSError, EOFError, zlib.error, ValueError) as error:
        raise Failed(f"{name} cannot be read: {error}") from None


def _as_file(path: Path, place: Path, trust: Trust | None) -> tuple[Path, list[str]]:
    """Return a SQLite file that has all of the source's data and needs no separate log. It is
    either the source itself or a new file in the directory ``place``. Also return the notes on what
    was changed while a script was loaded."""
    copy = place / "copy.sqlite"
    if lookup.is_dir(path):
        with stopped(path):
            file = _of_directory(path, place, trust)
        return _plain(file, place), []
    if not lookup.is_file(path):
        raise Failed(f"{path} is not an ordinary file: save it as one first")
    if path.name == _RQLITE_FILE and lookup.exists(path.with_name(RAFT_LOG)):
        raise Failed(f"{path} may lack writes that are in Raft's log: import {path.parent} instead")
    if _header(path).startswith(_GZIP):
        with gzip.open(path) as packed, (place / "unpacked").open("wb") as unpacked:
            shutil.copyfileobj(packed, unpacked)
        path = place / "unpacked"
    if _header(path).startswith(MAGIC):
        return _plain(_with_its_log(path, copy), place), []
    return copy, scripts.load(path, copy)


def _plain(file: Path, place: Path) -> Path:
    """Return ``file`` if it is an ordinary SQLite file. If it is the file of a Torpor replica,
    export the tenant's database from it into the directory ``place``, and return the export."""
    if not is_outer_file(_header(file)):
        return file
    try:
        with outer.opened(file) as replica:
            export(replica, into := place / "exported.sqlite")
    except outer.Damaged as damage:
        raise ApiError("invalid-file", f"it is the file of a damaged replica: {damage}") from None
    return into


def _with_its_log(path: Path, copy: Path) -> Path:
    """Return ``path`` if it has no write-ahead log or journal. Otherwise copy it with those files
    to ``copy``, let SQLite apply them, and return the copy."""
    endings = _stamps(path)
    if len(endings) == 1 or not _header(path).startswith(MAGIC):
        return path
    for ending in endings:
        shutil.copyfile(f"{path}{ending}", f"{copy}{ending}")
    with connected(copy) as database:
        # With this, SQLite accepts definitions that only libSQL can parse.
        database.execute("PRAGMA writable_schema = ON")
        # Changing the journal mode moves the contents of the log into the file.
        database.execute("PRAGMA journal_mode = DELETE").fetchall()
    return copy


def _of_directory(directory: Path, place: Path, trust: Trust | None) -> Path:
    """Return a SQLite file with the database of an rqlite's data directory. Replaying Raft's log
    may give other rows than rqlited had, because the log is applied without foreign keys, random
    values are drawn again, and a snapshot that failed has lost rows. So rqlited's own file has to
    agree with the replay, unless the user chooses one of the two."""
    rqlited_file = directory / _RQLITE_FILE
    replayed = place / "replayed.sqlite"
    if trust != "log" and not lookup.exists(rqlited_file):
        raise Failed(
            f"{directory} has no {_RQLITE_FILE}. If rqlited ran with -on-disk-path, copy that file "
            f"and its -wal here as {_RQLITE_FILE} and {_RQLITE_FILE}-wal. If it is lost, "
            "--trust log applies Raft's log; times and random values in it are then computed again"
        )
    if trust == "file":
        return _with_its_log(rqlited_file, place / "own")
    replay(find_binary(), directory, replayed)
    if trust == "log":
        with _reading(replayed) as database:
            if database.execute(_HAS_FOREIGN_KEYS).fetchall():
                raise Failed(
                    f"{directory} has foreign keys, which a replay of its log ignores: start "
                    "rqlited on it, and import a backup"
                )
    elif digest(replayed) != digest(file := _with_its_log(rqlited_file, place / "own")):
        raise Failed(
            f"{directory}: its log does not lead to the rows in its {_RQLITE_FILE}. "
            f"{_difference(replayed, file)}. The file may lack writes after a loss of power, or if "
            "rqlited was started again without a quorum: then choose --trust log. Otherwise it has "
            "what clients saw: choose --trust file"
        )
    return replayed


def _difference(replayed: Path, file: Path) -> str:
    """Return a sentence that names the tables whose row counts differ between the two files."""
    by_log = _row_counts(replayed)
    in_file = _row_counts(file)
    tables = [table for table in by_log | in_file if by_log.get(table) != in_file.get(table)]
    sentences = [
        f"{table} has {by_log.get(table, 'no')} rows by the log, "
        f"{in_file.get(table, 'no')} in the file"
        for table in tables[:_MAX_NAMED_TABLES]
    ]
    more = (
        [f"{len(tables) - _MAX_NAMED_TABLES} more tables differ"]
        if len(tables) > _MAX_NAMED_TABLES
        else []
    )
    return (
        f"Table {'; '.join(sentences + more)}"
        if sentences
        else "Each table has as many rows in both"
    )


def _row_counts(file: Path) -> dict[str, int]:
    with _reading(file) as database:
        return {name: count(database, name) for (name,) in database.execute(_TABLES).fetchall()}


def digest(file: Path) -> bytes:
    """Return a SHA-256 of a database's schema, rows, row ids, ``user_version`` and
    ``application_id``, for comparing the contents of two files."""
    hashed = hashlib.sha256()
    with _reading(file) as database:
        schema = "SELECT name, sql FROM sqlite_schema ORDER BY name"
        for name, sql in database.execute(schema).fetchall():
            hashed.update(repr((name, vector_index.as_declared(sql or ""))).encode())
        versions = "SELECT * FROM pragma_user_version, pragma_application_id"
        hashed.update(repr(database.execute(versions).fetchall()).encode())
        for table, without_rowid in database.execute(_STORED_TABLES).fetchall():
            names = database.execute("SELECT name FROM pragma_table_info(?)", [table]).fetchall()
            columns = [quoted(name) for (name,) in names]
            if not without_rowid:
                columns.append("_rowid_")
            # Text need not be valid UTF-8, so it is read as hexadecimal digits. The result is still
            # text, so it differs from a blob with the same bytes.
            values = ",".join(f"iif(typeof({c}) = 'text', hex({c}), {c})" for c in columns[:2000])
            for row in database.execute(f"SELECT {values} FROM {quoted(table)} NOT INDEXED"):  # noqa: S608 (quoted)
                hashed.update(repr(row).encode())
            hashed.update(b";")
    return hashed.digest()


def _reading(file: Path) -> AbstractContextManager[Database]:
    return connected(immutable(file))


def _header(file: Path) -> bytes:
    with file.open("rb") as start:
        return start.read(HEADER)


def _stamps(path: Path) -> _Stamps:
    """Return the inode, size and modification time of each non-empty file of a source. The key is
    the suffix that is appended to ``path`` to name that file."""
    stamps: _Stamps = {}
    for ending in (f"/{RAFT_LOG}",) if lookup.is_dir(path) else ("", *_LOGS):
        file = Path(f"{path}{ending}")
        if lookup.exists(file) and (stat := file.stat()).st_size:
            stamps[ending] = (stat.st_ino, stat.st_size, stat.st_mtime_ns)
    return stamps
