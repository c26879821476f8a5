"""Checks a database before anything of it is sent, counts its rows, and makes its outline.

The checks are the gateway's own. So a dry run finds what a gateway would refuse in a definition.
"""

from __future__ import annotations

from attrs import frozen

from runtime.gateway.sql.pieces import quoted
from runtime.gateway.sql.present import unmarked
from runtime.gateway.untrusted import file_statements
from runtime.gateway.untrusted.database import Database, connected
from runtime.gateway.untrusted.file_process import definitions
from runtime.gateway.untrusted.file_staging import with_rows
from runtime.gateway.untrusted.file_statements import Definition, Kinds


@frozen
class Contents:
    """What a database has."""

    outline: bytes
    """A SQLite file with everything but its rows."""
    counts: dict[str, int]
    """The rows of each table that is sent."""
    kinds: Kinds
    changed: list[Definition]
    """Definitions that the gateway writes otherwise, so that all copies compute the same."""


def read(database: Database) -> Contents:
    """Raises :class:`~runtime.gateway.problems.Refusal` and :class:`apsw.Error`."""
    settled = definitions(database)
    texts = {
        (kind, name): sql
        for kind, name, sql in database.execute("SELECT type, name, sql FROM sqlite_schema")
    }
    given = [Definition(one.kind, one.name, texts[one.kind, one.name]) for one in settled]
    kinds = file_statements.by_kind(database, given)
    counts = {
        one.name: database.execute(f"SELECT count(*) FROM {quoted(one.name)}").fetchone()[0]
        for one in with_rows(kinds)
    }
    changed = [new for new, old in zip(settled, given, strict=True) if _plain(new) != _plain(old)]
    return Contents(_outline(database, kinds), counts, kinds, changed)


def _plain(definition: Definition) -> str:
    """Marks of the present do not count as a change, however their words were spelled."""
    return unmarked(definition.sql).lower()


def _outline(database: Database, kinds: Kinds) -> bytes:
    with connected() as outline:
        for one in (*kinds["table"], *kinds["ours"]):
            outline.execute(one.sql)
        for sql in file_statements.virtual_tables(kinds):
            outline.execute(sql)
        made = {name for (name,) in outline.execute("SELECT name FROM sqlite_schema")}
        for sql in (
            *(one.sql for one in kinds["shadow"] if one.name not in made),
            *file_statements.sequences(database, kinds["table"]),
            *file_statements.after_the_rows(database, kinds),
        ):
            outline.execute(sql)
        return outline.serialize("main")
