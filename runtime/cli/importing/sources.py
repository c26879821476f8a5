"""Opens what shall be imported as a SQLite database, and never changes it.

SQLite writes beside a file that has a log, even to read it, and rqlited rewrites its directory when
it starts. So both work on a temporary copy. What is only in a log is never left out (F233).
"""

from __future__ import annotations

import gzip
import hashlib
import shutil
import tempfile
import zlib
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

import apsw
from attrs import frozen

from runtime.cli.target import Failed
from runtime.gateway.problems import Refusal
from runtime.gateway.untrusted.database import Database, connected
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

    database: Database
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
    except (apsw.Error, OSError, EOFError, zlib.error, ValueError) as error:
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
    with connected(copy) as database:
        database.execute("PRAGMA journal_mode = DELETE").fetchall()  # takes the log in
    return copy


def _check_replay(directory: Path, replayed: Path) -> None:
    """Raft's log may lead to other rows than rqlited had. It was applied without foreign keys,
    random values come out anew, and a snapshot that failed has lost rows (F100). So rqlited's own
    file has to agree (F267)."""
    own = directory / _RQLITES
    if not own.exists():
        with _reading(replayed) as database:
            if database.execute(_REFERS).fetchall():
                raise Failed(f"{directory} has foreign keys, and no {_RQLITES}: import a backup")
    elif _digest(replayed) != _digest(_with_its_log(own, replayed.with_name("own"))):
        raise Failed(
            f"{directory}: its log does not lead to the rows in its {_RQLITES}. After a clean "
            f"stop, copy {_RQLITES}* to another folder and import that file. After a loss of "
            "power, move these files away and import the directory again"
        )


def _digest(file: Path) -> bytes:
    digest = hashlib.sha256()
    with _reading(file) as database:
        for sql in statements(database, definitions(database)):
            digest.update(sql.encode())
    return digest.digest()


def _reading(file: Path) -> AbstractContextManager[Database]:
    return connected(f"{file.as_uri()}?immutable=1")


def _carry_out(dump: Path, into: Path) -> None:
    """Make a database of a dump in SQL, as rqlite and the shell of SQLite write it."""
    with (
        connected(into) as database,
        dump.open(encoding="utf-8", newline="") as lines,
    ):
        database.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)  # it shall write no other file
        statement = last = ""
        for line in lines:
            statement += line
            if ";" in line and apsw.complete(statement):
                database.execute(statement).fetchall()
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
