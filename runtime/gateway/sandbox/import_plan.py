"""Writes the statements with which an import in steps begins and ends.

They are made from an *outline*: a SQLite file with the definitions of a database, but without its
rows. The rows go into *staged* tables, which have the same definitions under names that no client
may use. The last transaction only renames them, and makes what cannot be renamed: indexes, views,
triggers and virtual tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from runtime.gateway.sandbox import dump
from runtime.gateway.sandbox.dump import Definition, Kinds, with_rows
from runtime.gateway.sandbox.sqlite_file import Database, connected
from runtime.gateway.sql.lexer import quoted
from runtime.gateway.sql.messages import KEYS, STAGING

STAGED: Final = f"{STAGING}import_"
"""The names of all tables of imports that have not finished begin like this."""


class Table(Struct, frozen=True):
    """A table that has rows of its own."""

    name: str
    sql: str
    """Creates it under its staged name."""
    columns: list[str]
    """Those for which each row brings a value."""


class Plan(Struct, frozen=True):
    tables: list[Table]
    finish: list[str]
    """The statements that make the staged tables the database."""


def staged(import_id: str, table: str) -> str:
    return f"{STAGED}{import_id}_{table}"


def plan(outline: Database, schema: Iterable[Definition], import_id: str) -> Plan:
    """``schema``: its validated definitions. Raises :class:`apsw.Error`."""
    kinds = dump.by_kind(outline, schema)
    tables = [
        Table(one.name, _renamed(one, import_id), dump.columns_of(outline, one.name))
        for one in with_rows(kinds)
    ]
    return Plan(tables, list(_finish(outline, kinds, import_id)))


def _renamed(table: Definition, import_id: str) -> str:
    """SQLite knows best where a definition names its own table."""
    name = staged(import_id, table.name)
    if table.name == KEYS:  # SQLite renames no table with such a name
        return table.sql.replace(KEYS, quoted(name), 1)
    with connected() as alone:
        alone.execute(table.sql)
        alone.execute(f"ALTER TABLE {quoted(table.name)} RENAME TO {quoted(name)}")
        return alone.execute("SELECT sql FROM sqlite_schema WHERE name = ?", [name]).fetchone()[0]


def _finish(outline: Database, kinds: Kinds, import_id: str) -> Iterator[str]:
    def shown(table: Definition) -> str:
        return f"ALTER TABLE {quoted(staged(import_id, table.name))} RENAME TO {quoted(table.name)}"

    yield from map(shown, (*kinds["table"], *kinds["shadow"]))
    if kinds["ours"]:
        keys = quoted(staged(import_id, KEYS))
        yield f"INSERT OR IGNORE INTO {KEYS} SELECT * FROM {keys}"
        yield f"DROP TABLE {keys}"
    yield from dump.after_the_rows(outline, kinds)
