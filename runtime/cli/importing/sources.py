"""Opens what shall be imported as a SQLite database, and never changes it.

SQLite writes beside a file that has a log, even to read it, and rqlited rewrites its directory when
it starts. So both work on a temporary copy. What is only in a log is never left out (F233).
"""

from __future__ import annotations

import gzip
import hashlib
import shutil
import sqlite3
import tempfile
import zlib
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from attrs import frozen

from runtime.cli.target import Failed
from runtime.gateway.problems import Refusal
from runtime.gateway.untrusted.file_header import HEADER, MAGIC
from runtime.gateway.untrusted.file_process import check_whole, definitions
from runtime.gateway.untrusted.file_statements import statements
from runtime.rqlited.binary import RqlitedMissing, find_binary
from runtime.rqlited.salvage import RAFT_LOG, NotSalvaged, replay

_RQLITES: Final = "db.sqlite"
_LOGS: Final = ("-wal", "-journal")
_GZIP: Final = b"\x1f\x8b"
_DUMP: Final = (b"PRAGMA foreign_keys=OFF;", b"BEGIN TRANSACTION;")
_REFERS: Final = "SELECT 1 FROM sqlite_schema AS s, pragma_foreign_key_list(s.name)"

_Stamps = dict[str, tuple[int, int, int]]


@frozen
class Source:
    """An open database."""

    database: sqlite3.Connection
    path: Path
    stamps: _Stamps
    """Of its file and its logs, before the first byte was read."""

    def check_unchanged(self) -> None:
        """No lock is taken, so a writer could have made a mixture of what was read."""
        if _stamps(self.path) != self.stamps:
            raise Failed(f"{self.path} was changed while it was read: stop what writes to it")


@contextmanager
def opened(path: Path) -> Generator[Source]:
    """Raises :class:`Failed`, also for errors of reading within the block."""
    path = path.resolve()  # the logs are beside the file, not beside a link to it
    try:
        with tempfile.TemporaryDirectory(prefix="torpor-import-") as place:
            stamps = _stamps(path)
            file = _as_file(path, Path(place))
            check_whole(_head(file), file.stat().st_size)
            with _reading(file) as database:
                yield Source(database, path, stamps)
    except Refusal as refusal:
        raise Failed(f"{path}: {refusal.type}: {refusal.detail}") from None
    except (NotSalvaged, RqlitedMissing) as error:
        raise Failed(str(error)) from None
    except (sqlite3.Error, OSError, EOFError, zlib.error, ValueError) as error:
        raise Failed(f"{path} cannot be read: {error}") from None


def _as_file(path: Path, place: Path) -> Path:
    """A SQLite file without a log that has everything: the source itself, or one in ``place``."""
    copy = place / "copy.sqlite"
    if path.is_dir():
        replay(find_binary(), path, copy)
        _check_replay(path, copy)
        return copy
    if not path.is_file():
        raise Failed(f"{path} is no ordinary file: save it as one first")
    if path.name == _RQLITES and path.with_name(RAFT_LOG).exists():
        raise Failed(f"{path} may lack writes that are in Raft's log: import {path.parent} instead")
    if _head(path).startswith(_GZIP):
        with gzip.open(path) as packed, (place / "unpacked").open("wb") as unpacked:
            shutil.copyfileobj(packed, unpacked)
        path = place / "unpacked"
    if _head(path).startswith(_DUMP):
        _carry_out(path, copy)
        return copy
    return _with_its_log(path, copy)


def _with_its_log(path: Path, copy: Path) -> Path:
    endings = _stamps(path)
    if len(endings) == 1 or not _head(path).startswith(MAGIC):
        return path
    for ending in endings:
        shutil.copyfile(f"{path}{ending}", f"{copy}{ending}")
    with closing(sqlite3.connect(copy)) as database:
        database.execute("PRAGMA journal_mode = DELETE")  # takes the log in
    return copy


def _check_replay(directory: Path, replayed: Path) -> None:
    """Raft's log was applied without foreign keys, and nothing tells whether rqlited has enforced
    them. Rows that it refused or deleted could be back. So its own file has to agree."""
    with _reading(replayed) as database:
        if not database.execute(_REFERS).fetchall():
            return
    own = directory / _RQLITES
    if not own.exists() or _digest(replayed) != _digest(
        _with_its_log(own, replayed.with_name("own"))
    ):
        raise Failed(
            f"{directory} has foreign keys, and its log does not lead to the rows in its "
            f"{_RQLITES}: start its rqlited as before, and import what /db/backup gives"
        )


def _digest(file: Path) -> bytes:
    digest = hashlib.sha256()
    with _reading(file) as database:
        for sql in statements(database, definitions(database)):
            digest.update(sql.encode())
    return digest.digest()


def _reading(file: Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(f"{file.as_uri()}?immutable=1", uri=True))


def _carry_out(dump: Path, into: Path) -> None:
    """Make a database of a dump in SQL, as rqlite and the shell of SQLite write it."""
    with (
        closing(sqlite3.connect(into, isolation_level=None)) as database,
        dump.open(encoding="utf-8", newline="") as lines,
    ):
        database.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)  # it shall write no other file
        statement = last = ""
        for line in lines:
            statement += line
            if ";" in line and sqlite3.complete_statement(statement):
                database.execute(statement)
                statement, last = "", statement
        if statement.strip() or last.strip() != "COMMIT;":
            raise Refusal("invalid-file", "the dump is cut short: it does not end with COMMIT")


def _head(file: Path) -> bytes:
    with file.open("rb") as start:
        return start.read(HEADER)


def _stamps(path: Path) -> _Stamps:
    """By the ending of each file that has something in it."""
    stamps: _Stamps = {}
    for ending in (f"/{RAFT_LOG}",) if path.is_dir() else ("", *_LOGS):
        file = Path(f"{path}{ending}")
        if file.exists() and (found := file.stat()).st_size:
            stamps[ending] = (found.st_ino, found.st_size, found.st_mtime_ns)
    return stamps
