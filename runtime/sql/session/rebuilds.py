"""Keeps the rebuild of a table from deleting or changing child rows.

With foreign keys on, DROP TABLE runs the ON DELETE actions of all its rows
(https://sqlite.org/foreignkeys.html#fk_schemacommands). Most tools that rebuild a table expect
foreign keys to be off, as they are for a SQLite file. So a DROP TABLE that changes another table
is rejected if it is part of a rebuild, and otherwise does what it does in SQLite.

Within one request or transaction a rebuild is known for certain: a table takes a name that the
dropped one had. If each statement commits alone, the DROP has to be judged before the next one
arrives. Every rebuild has copied the table by then, so the database is searched for that copy.
"""

from __future__ import annotations

import re
from typing import Any, Final

import apsw

from runtime.sql import lexer
from runtime.sql.lexer import quoted
from runtime.sql.messages import Statement
from runtime.sql.session.errors import Aborted, Failed

_ACTIONS: Final = ("CASCADE", "SET NULL", "SET DEFAULT")
_WORDS_FOR_A_COPY: Final = frozenset({"new", "old", "tmp", "temp", "copy", "backup", "bak"})
_SAMPLE: Final = 100
"""Two tables are compared in this many rows, columns, and bytes of each value."""
_ADVICE: Final = (
    "To rebuild a table, send PRAGMA foreign_keys = OFF before BEGIN, in the same request or "
    "session (with libSQL's clients, use migrate()). To let the ON DELETE actions run, DELETE the "
    "table's rows before you drop it"
)


class Rebuilds:
    """Watches the definitions of a connection with the write lock. Names are in lower case."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self.pragma_ignored = False
        """SQLite has ignored a ``PRAGMA foreign_keys = OFF`` in the open transaction."""
        self._former_names: dict[str, set[str]] = {}
        self._changed_children: dict[str, set[str]] = {}
        """For each name that a dropped table has had, the tables whose rows the DROP changed."""
        self._tables_before: dict[int, str] = {}
        self._children_at_risk: set[str] = set()

    def forget(self) -> None:
        """Forget the dropped and renamed tables, because what has run so far can no longer be
        discarded, or was another client's."""
        self._former_names, self._changed_children = {}, {}

    def before(self, statement: Statement) -> None:
        """A definition is about to run. Raises :class:`Failed` if it must not."""
        self._tables_before = self._tables("main")
        existing = {*self._tables_before.values()}
        # Only a rollback can have brought back a dropped table, or taken away a renamed one.
        for name in existing.intersection(self._changed_children):
            del self._changed_children[name]
        for name in self._former_names.keys() - existing:
            del self._former_names[name]

        table = self._table_to_drop(statement)
        children = self._children(table) if table in existing else set[str]()
        self._children_at_risk = children
        if not children:
            return
        if self.pragma_ignored:
            reason = "PRAGMA foreign_keys = OFF has no effect within a transaction"
            raise Failed("sql-refused", _message(table, children, reason))
        if copy := self._copy_of(table):
            reason = f"{copy} looks like a copy of it, as in a rebuild"
            raise Failed("sql-refused", _message(table, children, reason))

    def after(self) -> None:
        """The definition has succeeded. Raises :class:`Aborted` if it completes a rebuild that has
        changed child rows."""
        tables = self._tables("main")
        for row, name in self._tables_before.items():
            if tables.get(row) == name:
                continue
            names = {name, *self._former_names.pop(name, ())}
            if row in tables:
                self._former_names[tables[row]] = names
                continue
            # A script that drops parents and children, and creates them anew, loses nothing.
            for children in self._changed_children.values():
                children.difference_update(names)
            self._changed_children |= {former: {*self._children_at_risk} for former in names}
        for name in tables.values():
            if children := self._changed_children.get(name):
                reason = "another table takes its name, as in a rebuild; all is rolled back"
                raise Aborted("sql-refused", _message(name, children, reason))

    def _query(self, sql: str, *args: Any) -> list[tuple[Any, ...]]:
        return self._db.execute(sql, args).fetchall()

    def _tables(self, schema: str) -> dict[int, str]:
        """The ordinary tables by their row in the schema, which a rename keeps."""
        ordinary = "type = 'table' AND rootpage AND name NOT GLOB 'sqlite_*'"
        sql = f"SELECT rowid, lower(name) FROM {schema}.sqlite_schema WHERE {ordinary}"
        return dict[int, str](self._query(sql))

    def _table_to_drop(self, statement: Statement) -> str:
        """The table of the main schema that a statement drops with foreign keys on, or ``""``."""
        if lexer.words(statement.sql, 2) != ["drop", "table"]:
            return ""
        if not self._db.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1):
            return ""
        *_, schema, dot, name = ["", *map(_folded, lexer.tokens(statement.sql))]
        is_temporary = schema == "temp" if dot == "." else name in self._tables("temp").values()
        return "" if is_temporary else name

    def _foreign_keys(self, schema: str, table: str) -> list[tuple[Any, ...]]:
        """Return a table's foreign keys. Each row has id, seq, table, from, to, on_update,
        on_delete and match."""
        return self._query(f"PRAGMA {schema}.foreign_key_list({quoted(table)})")

    def _children(self, table: str) -> set[str]:
        """Return the other tables that have a row on which an ON DELETE action of this one would
        act."""
        children = set[str]()
        for child in {*self._tables_before.values()} - {table}:
            conditions: dict[int, list[str]] = {}
            for number, _, parent, column, _, _, action, _ in self._foreign_keys("main", child):
                if _lower(parent) == table and action in _ACTIONS:
                    conditions.setdefault(number, []).append(f"{quoted(column)} NOT NULL")
            where = " OR ".join(" AND ".join(parts) for parts in conditions.values())
            if where and self._query(f"SELECT 1 FROM main.{quoted(child)} WHERE {where} LIMIT 1"):
                children.add(child)
        return children if children and self._has_rows(table) else set()

    def _has_rows(self, table: str) -> bool:
        return bool(self._query(f"SELECT 1 FROM main.{quoted(table)} LIMIT 1"))

    # Finding the copy.

    def _copy_of(self, table: str) -> str | None:
        # A full-text index has the table's values too, but in tables of the kind "shadow".
        for schema, name, kind, *_ in self._query("PRAGMA table_list"):
            other = _lower(name)
            if kind != "table" or other.startswith("sqlite_") or (schema, other) == ("main", table):
                continue
            if (
                _is_named_as_a_copy(table, other)
                or self._is_namesake(table, schema, other)
                or self._has_same_rows(table, schema, other)
            ):
                return other
        return None

    def _is_namesake(self, table: str, schema: str, other: str) -> bool:
        """Whether one name contains the other, as with ``users`` and ``users_v2``, and the tables
        have equally many rows. Children such as ``user_profiles`` often do, so they do not count,
        except for the copy of a table that refers to itself."""
        if table not in other and other not in table:
            return False
        parents = {_lower(key[2]) for key in self._foreign_keys(schema, other)}
        own_parents = {_lower(key[2]) for key in self._foreign_keys("main", table)}
        if table in parents - own_parents or other in own_parents - parents:
            return False
        count = "SELECT count(*) FROM {}.{}".format
        return self._query(count("main", quoted(table))) == self._query(
            count(schema, quoted(other))
        )

    def _columns(self, schema: str, table: str, parent: str) -> tuple[list[str], list[str]]:
        """A table's key, and its other columns. Those that refer to ``parent`` are left out, since
        a child has its parent's values there without being a copy."""
        described = self._query(f"PRAGMA {schema}.table_info({quoted(table)})")
        key = [_lower(column[1]) for column in described if column[5]] or ["_rowid_"]
        references = self._foreign_keys(schema, table)
        skipped = {*key, *(_lower(row[3]) for row in references if _lower(row[2]) == parent)}
        names = [_lower(column[1]) for column in described]
        return key, [name for name in names if name not in skipped]

    def _has_same_rows(self, table: str, schema: str, other: str) -> bool:
        """Whether rows with equal keys have mostly equal values, whatever their columns are called,
        or ``other`` is a selection of the table's columns."""
        key, columns = self._columns("main", table, table)
        other_key, other_columns = self._columns(schema, other, table)
        # A table that CREATE TABLE … AS SELECT has made has the key's columns, but no key.
        if {*key} <= {*other_key, *other_columns}:
            other_key, other_columns = key, [name for name in other_columns if name not in key]
        if len(key) != len(other_key):
            return False
        described = self._query(f"PRAGMA {schema}.table_info({quoted(other)})")
        is_selection = {_lower(column[1]) for column in described} <= {*key, *columns}

        values, copied = _values("original", columns), _values("other", other_columns)
        keys = zip(map(quoted, key), map(quoted, other_key), strict=True)
        rows = self._query(
            f"SELECT {', '.join(['NULL', *values, *copied])} FROM {schema}.{quoted(other)} other "
            f"CROSS JOIN main.{quoted(table)} original "
            f"ON {' AND '.join(f'original.{left} = other.{right}' for left, right in keys)} "
            f"LIMIT {_SAMPLE}"
        )
        split = 1 + len(values)
        pairs = [({*row[:split]} - {None}, {*row[split:]} - {None}) for row in rows]
        kept = sum(len(values & copied) for values, copied in pairs)
        if 2 * kept > sum(len(values) for values, _ in pairs):
            return True
        return is_selection and bool(pairs) and all(copied <= values for values, copied in pairs)


def _values(table: str, columns: list[str]) -> list[str]:
    """Expressions whose values stay equal if a rebuild changes the type of their columns."""
    names = map(quoted, columns[:_SAMPLE])
    return [f"substr(CAST({table}.{name} AS BLOB), 1, {_SAMPLE})" for name in names]


def _is_named_as_a_copy(table: str, other: str) -> bool:
    """Whether the names differ only by words for a copy: ``users`` and ``__new_users`` or ``tmp``,
    ``users_old`` and ``users``, but not ``users`` and ``users_backup_codes``."""
    added = table.replace(other, " ", 1) if other in table else other.replace(table, " ", 1)
    words = re.findall("[a-z]+", added)
    return bool(words) and _WORDS_FOR_A_COPY.issuperset(words)


def _lower(name: str) -> str:
    return name.encode().lower().decode()  # SQLite folds only ASCII


def _folded(token: str) -> str:
    return _lower(lexer.unquoted(token))


def _message(table: str, children: set[str], reason: str) -> str:
    names = ", ".join(sorted(children))
    return f"dropping {table} deletes or changes rows of {names}, and {reason}. {_ADVICE}"
