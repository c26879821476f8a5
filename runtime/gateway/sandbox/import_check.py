"""The process that checks one SQLite file, and writes it as statements for rqlited.

A file must not bring in what a statement could not (F85), and nothing of a damaged file may come
in. To find out, SQLite has to read the file, and to evaluate some of its definitions.
"""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import apsw
import msgspec

from runtime.gateway.problems import ApiError
from runtime.gateway.sandbox import fork_server, limits
from runtime.gateway.sandbox.dump import Definition, statements
from runtime.gateway.sandbox.framing import receive, send
from runtime.gateway.sandbox.import_plan import STAGED, plan
from runtime.gateway.sandbox.sqlite_file import MAGIC, Database, connected, page_size, plain
from runtime.gateway.sql import batch, lexer
from runtime.gateway.sql.definitions import MODULES, why_not_storable
from runtime.gateway.sql.messages import RESERVED

REJECTED: Final = b"-"
"""The first byte of a response that gives the type and the detail of an error, with a space between
them. Every other response is the body for rqlited."""
_INTERNAL: Final = frozenset(
    {
        "CREATE TABLE sqlite_sequence(name,seq)",
        "CREATE TABLE sqlite_stat1(tbl,idx,stat)",
        "CREATE TABLE sqlite_stat4(tbl,idx,neq,nlt,ndlt,sample)",
    }
)
"""The definitions that SQLite makes by itself. Nothing else may have such a name."""
_OLD_KEYS: Final = "_torpor_idempotency"
"""Earlier versions kept idempotency keys in this table."""
_ODD: Final = """SELECT quote(name) FROM sqlite_schema
    WHERE typeof(name) != 'text' OR typeof(sql) NOT IN ('text', 'null')
    OR coalesce(type, '') NOT IN ('table', 'index', 'view', 'trigger')"""
"""SQLite accepts such entries, though it never writes them. They would be left out (F245)."""
_HARMLESS: Final = (
    "NUMERIC value in ",
    "NULL value in ",
    "malformed inverted index ",
    "unable to validate the inv",
)
"""SQLite reports these for healthy files too: after ADD COLUMN with some defaults, and for a
full-text index that lags behind its content. A real NULL fails at its INSERT."""
_MEMORY: Final = 1 << 30
"""Bytes that the process may take, besides those for the file and for its statements."""
_SECONDS: Final = 5
_BYTES_A_SECOND: Final = 1 << 20
"""What a slow CPU checks and writes. An ordinary one does 5 to 50 MiB."""


def body_of_file(file: bytes, limit: int) -> bytearray:
    """The body with which rqlited makes the same database: a JSON array of statements, of at most
    ``limit`` bytes. Raises :class:`ApiError`."""
    with _opened(file) as database:
        body = bytearray()
        for sql in statements(database, definitions(database)):
            body += b"," if body else b"["
            body += json.dumps(sql, ensure_ascii=False).encode()
            if len(body) >= limit:
                raise ApiError("file-too-large", f"as SQL it has more than {limit} bytes")
        body += b"]"
        return body


@contextmanager
def _opened(file: bytes) -> Generator[Database]:
    check_whole(file, len(file))
    try:
        with connected() as database:
            database.deserialize("main", plain(file))
            yield database
    except (apsw.Error, UnicodeDecodeError) as error:
        raise ApiError("invalid-file", f"SQLite cannot read it: {error}") from None


def check_whole(head: bytes, size: int) -> None:
    """Check a file by its first bytes and its size. Raises :class:`ApiError`."""
    if not head.startswith(MAGIC) or size < 512:
        raise ApiError("invalid-file", "it is not an SQLite database")
    if size % page_size(head):
        raise ApiError("invalid-file", "it is cut short: its last page is not whole")


def definitions(database: Database, *, rows: bool = True) -> list[Definition]:
    """The schema of a database that is not damaged. It may only contain what could also come in as
    statements. An import that had not finished is left out. ``rows``: False for an outline, whose
    virtual tables cannot be opened. Raises :class:`ApiError` and apsw.Error."""
    database.execute("PRAGMA cell_size_check = ON")
    if odd := database.execute(_ODD).fetchone():
        raise ApiError("invalid-file", f"its entry {odd[0]} in sqlite_schema was changed by hand")
    # The definitions come first: the check of the data evaluates some of them.
    found: list[tuple[str, str, str | None]] = database.execute(
        "SELECT type, name, sql FROM sqlite_schema ORDER BY rowid"
    ).fetchall()
    schema = [
        Definition(kind, name, _validated(name, sql))
        for kind, name, sql in found
        if sql and sql not in _INTERNAL and not name.startswith((STAGED, _OLD_KEYS))
    ]
    known = {name for _place, name, *_ in database.execute("PRAGMA main.table_list")}
    for one in schema:
        if one.kind == "table" and one.name not in known:
            raise ApiError("invalid-file", f"its table {one.name!r} was renamed by hand")
    for (finding,) in database.execute("PRAGMA quick_check(2147483647)") if rows else ():
        if finding != "ok" and not finding.startswith(_HARMLESS):
            raise ApiError("invalid-file", f"it is damaged: {' '.join(finding[:200].split())}")
    return schema


def _validated(name: str, sql: str) -> str:
    """The text of a definition that rqlited can store. Raises :class:`ApiError`."""
    if name.lower().startswith(("sqlite_", *RESERVED)):
        if batch.TABLES.get(name) != sql:
            raise ApiError("invalid-file", f"the name {name!r} is reserved")
        return sql
    try:
        sql = batch.single(batch.unmarked(sql), ("create",))
    except batch.Invalid:
        raise ApiError("invalid-file", f"{name!r}: it is not one definition") from None
    head = lexer.words(sql, 10)
    module = lexer.unquoted(head[head.index("using") + 1]) if "using" in head[:-1] else ""
    if head[1] == "virtual" and module not in MODULES:
        raise ApiError("invalid-file", f"{name!r}: the module {module!r} is not available")
    if reason := why_not_storable(sql):
        raise ApiError("invalid-file", f"{name!r}: {reason}")
    return sql


def _answer(file: bytes, limit: int, import_id: str) -> bytes | bytearray:
    try:
        if not import_id:
            return body_of_file(file, limit)
        with _opened(file) as outline:
            return msgspec.json.encode(plan(outline, definitions(outline, rows=False), import_id))
    except ApiError as problem:
        return REJECTED + f"{problem.type} {problem.detail}".encode(errors="replace")


def _serve(channel: socket.socket) -> None:
    """One file. Before it the worker names the largest body for rqlited, in bytes; no file is
    larger. If it also names an import, the file is an outline, and the response is its plan."""
    limit, _, import_id = (receive(channel) or b"0").decode().partition(" ")
    limits.confine(_MEMORY + 3 * int(limit))
    file = receive(channel)
    if file is not None:
        limits.allow_seconds(_SECONDS + len(file) // _BYTES_A_SECOND)
        send(channel, _answer(file, int(limit), import_id))


if __name__ == "__main__":
    sys.exit(fork_server.main(_serve))
