"""Reads the pages that a client's local copy lacks, one part at a time, in a sandbox.

The transfer as a whole is called a *pull*. Each part is an ordinary read with a snapshot of its
own, perhaps on another member. So a part also repeats those pages of the earlier parts that have
changed since. The last part makes the copy equal to its snapshot. :mod:`runtime.gateway.api.copies`
requests the parts."""

# ruff: noqa: N802 (apsw names the methods of a file)
from __future__ import annotations

import functools
import struct
import zlib
from bisect import bisect_right
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final, NamedTuple

import apsw

from runtime.common.pages import trail
from runtime.common.pages.convert import reserve_bytes
from runtime.common.pages.layout import PAGE, USABLE
from runtime.common.pages.outer import OuterFile
from runtime.common.pages.vfs import File, Scratch, connect
from runtime.common.sql import lexer
from runtime.common.sql.messages import MAX_COPY_PAGES, Part, Progress
from runtime.sandbox.session.errors import Failed
from runtime.sandbox.vectors import index as vector_index

FIRST_PART_PAGES: Final = 64
"""The number of pages in the first part of a pull. It is small, because a worker may hold a first
part in memory for each of any number of waiting clients."""
PART_PAGES: Final = 512
_REPEATED_PAGES: Final = 1024
"""If more than this many of the pages that earlier parts have sent have changed since, the pull
begins again instead of resending them."""
_HEADER_BYTES: Final = {2: 12, 5: 12, 10: 8, 13: 8}
"""The size of a B-tree page's header, by its first byte. That byte also tells B-tree pages from the
others, which begin with a page number: up to :data:`MAX_COPY_PAGES`, its first byte is 0 or 1."""
_SCHEMA: Final = "SELECT rowid, type, rootpage, CAST(sql AS BLOB) FROM main.sqlite_schema"
_NEEDS_VACUUM: Final = (
    "this database was written by Torpor 0.3.0, so its pages may still have deleted values: run "
    "VACUUM on it once, and then sync again"
)


class _Definition(NamedTuple):
    """A row of ``sqlite_schema``."""

    rowid: int
    kind: str
    root: int
    sql: bytes | None


def read(outer: OuterFile, query: Callable[[str], list[Any]], progress: Progress) -> Part:
    """Return the next part of a pull. ``query`` runs SQL on the inner file. Raises :class:`Failed`,
    apsw.Error, and what the reads of ``outer`` raise."""
    head = outer.state.head
    assert head is not None
    count = outer.page_count
    if progress.base == head and not progress.through:
        return Part(head, count or 1, {}, None)
    if not count:
        return Part(head, 1, {1: _first_page(_empty_file(), 0)}, None)
    if not trail.has_begun(outer):
        raise Failed("rejected", _NEEDS_VACUUM)
    if count > MAX_COPY_PAGES:
        raise Failed("too-large", "this database is too large for a local copy", limit="file")
    numbers, following = _next_numbers(outer, progress)
    schema = [_Definition(*row) for row in query(_SCHEMA)]
    view = _View(outer)
    if progress.for_turso:
        _adapt(view, schema)
    pages = {number: scrubbed(number, view.page(number)) for number in numbers}
    if 1 in pages:
        pages[1] = _first_page(pages[1], zlib.crc32(repr(schema).encode() + outer.page(1)[40:44]))
    return Part(head, count, pages, following)


def _next_numbers(outer: OuterFile, progress: Progress) -> tuple[list[int], Progress | None]:
    """Return the numbers of the pages in the next part, and the pull's progress after that part.
    The progress is None if the part is the last one."""
    base = progress.base
    through = progress.through
    changed = trail.since(outer, progress.head) if through else set[int]()
    repeated = [number for number in changed or () if number <= through]
    if changed is None:
        base = None  # The earlier parts are from before a restore, so all pages must replace them.
    if changed is None or len(repeated) > _REPEATED_PAGES:
        through = 0
        repeated = []
    touched = trail.since(outer, base)
    # Send at least page 1, because a client adopts a new head only together with a page.
    wanted = range(1, outer.page_count + 1) if touched is None else sorted(touched or {1})
    start = bisect_right(wanted, through)
    end = start + (PART_PAGES if progress.through else FIRST_PART_PAGES)
    numbers = [*repeated, *wanted[start:end]] or [1]
    if end >= len(wanted):
        return numbers, None
    return numbers, Progress(base, progress.for_turso, outer.state.head, wanted[end - 1])


def _first_page(page: bytes, schema_hash: int) -> bytes:
    """Return the first page as a client gets it: in WAL mode, and with a schema cookie that is
    derived from ``schema_hash``. The stored cookie would not do, because after a restore a
    different schema can get the same one, and the client's connections would keep the old
    schema."""
    cookie = (schema_hash >> 2).to_bytes(4)
    return b"".join((page[:18], b"\2\2", page[20:40], cookie, page[44:]))


def scrubbed(number: int, page: bytes) -> bytes:
    """Return a page with its unused space zeroed, if it is a B-tree page. ``secure_delete`` clears
    deleted rows, but does not promise to clear the old bytes of a row that has moved. The client
    could read those even after the row was deleted."""
    header = 100 if number == 1 else 0
    kind, freeblock, cells, content = struct.unpack_from(">BHHH", page, header)
    if kind not in _HEADER_BYTES:
        return page
    clean = bytearray(page)
    gap = header + _HEADER_BYTES[kind] + 2 * cells
    clean[gap:content] = bytes(content - gap)
    while freeblock >= content:
        following, size = struct.unpack_from(">HH", page, freeblock)
        clean[freeblock + 4 : freeblock + size] = bytes(size - 4)
        content = freeblock + size
        freeblock = following
    return bytes(clean)


@functools.cache
def _empty_file() -> bytes:
    """Return the only page of an inner file without tables."""
    connection: Any = apsw.Connection(":memory:")
    with closing(connection):
        reserve_bytes(connection)
        connection.execute("PRAGMA user_version = 0")
        return connection.serialize("main")


# The schema for Turso's engine.


class _View(File):
    """A view of the tenant's database that keeps writes in memory. It is used to rewrite the schema
    for a client without changing the replica."""

    def __init__(self, outer: OuterFile) -> None:
        self._outer = outer
        self._written: dict[int, bytes] = {}

    def page(self, number: int) -> bytes:
        return self._written.get(number) or self._outer.page(number)[:USABLE].ljust(PAGE, b"\0")

    def xRead(self, amount: int, offset: int) -> bytes:
        index, begin = divmod(offset, PAGE)
        return self.page(index + 1)[begin : begin + amount]

    def xWrite(self, data: bytes, offset: int) -> None:
        self._written[offset // PAGE + 1] = bytes(data)

    def xFileSize(self) -> int:
        return self._outer.page_count * PAGE


def _adapt(view: _View, schema: list[_Definition]) -> None:
    """Rewrite, in ``view``, the triggers and vector indexes that Turso's client cannot handle. Each
    definition keeps its length in bytes, so SQLite overwrites it in place, and no other page
    changes."""
    updates: list[tuple[bytes, int]] = []
    for rowid, kind, _, stored in schema:
        sql = (stored or b"").decode("latin-1")  # So each character is one byte.
        adapted = _without_body(sql) if kind == "trigger" else _without_vectors(sql)
        if adapted != sql:
            updates.append((adapted.encode("latin-1"), rowid))
    if updates:
        with closing(connect(view, Scratch())) as db:
            db.execute("PRAGMA writable_schema = ON; BEGIN")
            db.executemany(
                "UPDATE sqlite_schema SET sql = CAST(? AS TEXT) WHERE rowid = ?", updates
            )
            db.execute("COMMIT")


def _without_body(sql: str) -> str:
    """Return a trigger's definition with a body that does nothing; INSTEAD OF triggers stay as they
    are. Turso's client compiles a write before it sends it to the server, and fails if a trigger
    has SQL that the client's engine lacks."""
    before = ""
    for begin, end in lexer.spans(sql):
        word = sql[begin:end].lower()
        if (before, word) == ("instead", "of"):
            break
        # A trigger or a column can have the name "begin", but no statement follows those.
        if word == "begin" and before not in (".", "trigger") and lexer.verb(sql[end:]):
            return f"{sql[:end]} SELECT 0;".ljust(len(sql) - len("END")) + "END"
        before = word
    return sql


def _without_vectors(sql: str) -> str:
    """Turn a vector index, with which the client cannot open a file, into an index on another
    expression. No query uses that, so only an integrity check notices entries that are not NULL."""
    index = vector_index.Definition.read(sql)
    if index is None:
        return sql
    columns = next(end for begin, end in lexer.spans(sql) if sql[begin:end] == "(")
    return f"{sql[:columns]}abs(NULL".ljust(len(sql) - len(index.tail)) + index.tail
