"""The format of a replica's file, and of a change to it.

The *outer file* is the SQLite file that rqlited has open. Its schema, :data:`SCHEMA`, is the same
for every database. The *inner file* is the tenant's database. It exists only as the rows of the
table ``pages``, so rqlited never interprets a tenant's SQL, schema or values.

An inner page has :data:`PAGE` bytes, of which SQLite uses the first :data:`USABLE`. The row of a
page has those bytes and a :func:`checksum`. That is just small enough for one leaf of the outer
file, so a page is read with one system call, and updated in place. Every page has a row, except for
the leaves of SQLite's freelist and its lock-byte page. The two counters in the first page (at the
offsets 24 and 92) are stored as zeros.

A *batch* is one entry of the Raft log, with the changes of one or more writes. The *writer* is the
gateway worker that sends a database's batches. ``head`` in the table ``state`` is a random number
that identifies the contents of the inner file, and each batch that changes them replaces it. A
replica that has missed a batch sets it to NULL, and is not read.

An *edit* is an offset in the inner file (the page's number times :data:`PAGE`, plus one in the
page), and the bytes to put there. Inserting it into the view ``edits`` applies it.

- An edit without bytes deletes the page's row.
- An edit at the offset :data:`USABLE` has the page's new checksum, followed by the checksum that
  the page must have now (zeros if it has no row). It comes before the page's other edits.
- Any other edit overwrites a range of the row, which may be all of it.

The terms are those of https://sqlite.org/fileformat2.html.
"""

from __future__ import annotations

import functools
import struct
from contextlib import closing
from typing import Any, Final, NamedTuple

import apsw
from zlib_ng.zlib_ng import crc32  # pyright: ignore[reportUnknownVariableType]

from runtime.common.machine import randomness

PAGE: Final = 4096
"""The page size of both files, in bytes."""
USABLE: Final = 4052
"""How many bytes of each page of the inner file SQLite uses. The remaining ones are reserved."""
STORED: Final = USABLE + 4
"""The size of a page's row in bytes, including its checksum."""
LOCK_BYTE_PAGE: Final = (1 << 30) // PAGE + 1
"""The number of the page that has the bytes on which SQLite takes its file locks. SQLite never
stores data there."""

APPLICATION_ID: Final = int.from_bytes(b"Trpr")
VERSION: Final = 1
"""The outer file's ``user_version``."""
EMPTY_HEAD: Final = 0
"""The value of ``state.head``, which identifies a database's contents, for a database that has no
pages yet."""
STATE_ROOT: Final = 3
"""The number of the root page of the table ``state`` in the outer file."""
PAGES_ROOT: Final = 4
"""The number of the root page of the table ``pages`` in the outer file. Other tables are only ever
added after ``state`` and ``pages``, so the roots of these two never move."""

_OFFSET: Final = f"new.at % {PAGE}"
_BYTES: Final = f"substr(new.bytes, 1, {STORED} - {_OFFSET})"
SCHEMA: Final = f"""
PRAGMA page_size = {PAGE};
PRAGMA auto_vacuum = FULL;
PRAGMA application_id = {APPLICATION_ID};
PRAGMA user_version = {VERSION};
CREATE TABLE state (epoch, batches, began, writer, foreign_keys, head);
CREATE TABLE pages (n INTEGER PRIMARY KEY, data BLOB);
CREATE TABLE staged (n INTEGER PRIMARY KEY, at, bytes);
CREATE TABLE keys (key PRIMARY KEY, at, digest, outcome, UNIQUE (at, key)) WITHOUT ROWID;
CREATE TABLE migrations (name, checksum, number, digest, at, applied_by);
CREATE VIEW edits (at, bytes) AS SELECT NULL, NULL WHERE 0;
CREATE TRIGGER apply INSTEAD OF INSERT ON edits BEGIN
  SELECT RAISE(ABORT, 'the edit is for another version of its page')
    WHERE {_OFFSET} = {USABLE} AND substr(new.bytes, 5) <> coalesce(
      (SELECT substr(data, -4) FROM pages WHERE n = new.at / {PAGE}), zeroblob(4));
  DELETE FROM pages WHERE length(new.bytes) = 0 AND n = new.at / {PAGE};
  INSERT INTO pages
    SELECT new.at / {PAGE}, CAST(
      zeroblob({_OFFSET}) || {_BYTES} || zeroblob({STORED} - {_OFFSET} - length(new.bytes)) AS BLOB)
    WHERE length(new.bytes) > 0
    ON CONFLICT DO UPDATE SET data = CAST(
      substr(data, 1, {_OFFSET}) || {_BYTES} || substr(data, {_OFFSET} + length(new.bytes) + 1)
      AS BLOB);
END;
INSERT INTO state VALUES (0, 0, 0, 0, 1, {EMPTY_HEAD});
"""
"""The SQL that creates an outer file. The table ``staged`` holds the edits of a large transaction
until it commits, and ``keys`` holds idempotency keys. With ``auto_vacuum``, each commit returns the
space of deleted rows to the file system."""
TRAIL: Final = "CREATE TABLE IF NOT EXISTS trail (n INTEGER PRIMARY KEY, base, head, pages)"
"""The SQL that creates the table ``trail``, which lists recently changed pages
(:mod:`runtime.common.pages.trail`). A file from before Torpor 0.4.0 gets the table when the next
writer takes over."""

Edits = dict[int, bytes]
"""Maps an offset in the inner file to the bytes to put there. The edits are applied in the order
of the dictionary."""


class State(NamedTuple):
    """The only row of the table ``state``."""

    fencing_token: int
    """The number that each new writer raises, so that batches of earlier writers have no effect.
    Its column is named ``epoch``."""
    batches: int
    """How many batches the replica has applied."""
    began: int
    """How many batches the replica had applied when the present fencing token was issued."""
    writer: int
    """A random number that the writer chose when it raised the fencing token, by which it
    recognizes that token as its own."""
    foreign_keys: int
    """Whether foreign keys are enforced by default."""
    head: int | None
    """A random number that identifies the present contents of the inner file, or None if this
    replica has missed a batch."""

    @property
    def commits(self) -> int:
        """How many transactions have changed the outer file, provided that ``head`` is not None.
        Each transaction raises either the fencing token or the count of batches by one
        (:mod:`runtime.common.sql.batch`)."""
        return self.fencing_token + self.batches


class AppliedMigration(NamedTuple):
    """A row of the table ``migrations``."""

    name: str
    checksum: str
    number: int
    """The migration's number in its migration set. While the database lacks an earlier migration,
    this is 0, and ``digest`` is empty."""
    digest: str
    at: str
    """When the migration was recorded, in UTC."""
    applied_by: str
    """``torpor`` if Torpor has run the migration. If the database had it already, this says how
    that is known: from the table of the user's migration ``tool``, or from an operator's
    ``baseline``."""


def checksum(number: int, usable: bytes) -> bytes:
    """Return the CRC-32 of a page, big-endian. It starts from the page's number, so that a page is
    also rejected if it is found in another page's place."""
    return crc32(usable, number).to_bytes(4)


def new_head() -> int:
    return randomness.number()


def is_valid_edit(at: int, data: bytes) -> bool:
    """Whether an edit stays within the row of one page."""
    number, offset = divmod(at, PAGE)
    if not 0 < number < 1 << 32:
        return False
    if offset == USABLE:
        return len(data) == 8
    return offset + len(data) <= USABLE or (offset, len(data)) == (0, STORED)


def is_outer_file(header: bytes) -> bool:
    """Whether these are the first bytes of a file in this format."""
    return header[60:64] == VERSION.to_bytes(4) and header[68:72] == APPLICATION_ID.to_bytes(4)


@functools.cache
def empty_file() -> bytes:
    """Return the outer file of a new database, whose inner file has no pages. It is in WAL mode."""
    connection: Any = apsw.Connection(":memory:")
    with closing(connection):
        connection.execute(SCHEMA + TRAIL).fetchall()
        file: bytes = connection.serialize("main")
    return file[:18] + b"\2\2" + file[20:]


# Fields of the inner file.


def page_count(first_page: bytes) -> int:
    return int.from_bytes(first_page[28:32])


def pages_in_use(first_page: bytes) -> int:
    return page_count(first_page) - int.from_bytes(first_page[36:40])


def first_trunk(first_page: bytes) -> int:
    """Return the number of the freelist's first trunk page, or 0 if no page is free."""
    return int.from_bytes(first_page[32:36])


def read_trunk(page: bytes) -> tuple[int, tuple[int, ...]]:
    """Parse a trunk page of the freelist. Returns the number of the next trunk page (0 after the
    last), and the numbers of the leaves that this page lists."""
    following, count = struct.unpack_from(">II", page)
    return following, struct.unpack_from(f">{min(count, USABLE // 4 - 2)}I", page, 8)
