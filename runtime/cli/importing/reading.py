"""Checks a database before anything of it is sent, counts its rows, and makes its outline.

The checks are the gateway's own. So a dry run finds what a gateway would refuse in a definition.
"""

from __future__ import annotations

from attrs import frozen

from runtime.gateway.sandbox import dump
from runtime.gateway.sandbox.dump import Kinds, with_rows
from runtime.gateway.sandbox.import_check import definitions
from runtime.gateway.sandbox.sqlite_file import Database, connected
from runtime.gateway.sql import batch
from runtime.gateway.sql.lexer import quoted
from runtime.gateway.sql.messages import STATE


@frozen
class Contents:
    """What a database has."""

    outline: bytes
    """A SQLite file with everything but its rows."""
    counts: dict[str, int]
    """The rows of each table that is sent."""
    kinds: Kinds


def read(database: Database) -> Contents:
    """Raises :class:`~runtime.gateway.problems.ApiError` and :class:`apsw.Error`."""
    kinds = dump.by_kind(database, definitions(database))
    counts = {
        one.name: database.execute(f"SELECT count(*) FROM {quoted(one.name)}").fetchone()[0]
        for one in with_rows(kinds)
    }
    return Contents(_outline(database, kinds), counts, kinds)


def _outline(database: Database, kinds: Kinds) -> bytes:
    with connected() as outline:
        outline.execute(batch.WRITABLE)  # for the names of our own tables
        for one in with_rows(kinds):
            outline.execute(one.sql)
        rest = list(dump.after_the_rows(database, kinds))
        if any(sql.startswith(f"UPDATE {STATE}") for sql in rest):
            outline.execute(f"{batch.TABLES[STATE]}; INSERT INTO {STATE} (epoch) VALUES (0)")
        for sql in rest:
            outline.execute(sql).fetchall()
        return outline.serialize("main")
