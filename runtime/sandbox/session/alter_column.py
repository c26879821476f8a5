"""libSQL's ``ALTER TABLE t ALTER COLUMN a TO a <definition>``, which drizzle-kit writes.

libSQL only edits the text of the definition, so rows and indexes may contradict it afterwards. Here
the table is rebuilt, as https://sqlite.org/lang_altertable.html#otheralter describes. So values get
the new affinity, and a row that violates a new constraint is an error.

The statement replaces a column's type, NOT NULL, DEFAULT, CHECK, COLLATE and REFERENCES. In libSQL
it cannot remove PRIMARY KEY, UNIQUE or AS, so a new definition that omits one of those inherits it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final

from attrs import evolve, frozen

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted, unquoted
from runtime.sandbox.session.errors import Failed
from runtime.sandbox.session.quoted_names import in_backticks

Query = Callable[[str, Sequence[Any]], list[tuple[Any, ...]]]

_CONSTRAINTS: Final = ("constraint", "primary", "unique", "check", "foreign")
_INHERITED: Final = ("primary", "unique", "as")
_REPLACED: Final = ("not", "null", "check", "default", "collate", "references", "generated")


@frozen
class AlterColumn:
    """A parsed ALTER COLUMN statement. ``definition`` is the column's new definition, which begins
    with its new name."""

    table: str
    column: str
    definition: str

    @classmethod
    def read(cls, sql: str) -> AlterColumn | None:
        """Parse a statement. Returns None if it is not an ALTER COLUMN."""
        spans = [*islice(lexer.spans(sql), 11)]
        words = [sql[slice(*span)].lower() for span in spans]
        if words[3:4] == ["."] and unquoted(words[2]) == "main":
            del words[2:4], spans[2:4]
        if len(words) < 8 or words[3:5] != ["alter", "column"] or words[6] != "to":
            return None
        *_, (_, end) = lexer.spans(sql)
        table, column = (unquoted(sql[slice(*spans[n])]) for n in (2, 5))
        return cls(table, column, sql[spans[7][0] : end])

    def rename(self) -> list[str]:
        """Return a list with the statement that renames the column, or an empty list if the name
        stays the same."""
        name = self._name
        if unquoted(name) == self.column:
            return []
        return [f"ALTER TABLE main.{quoted(self.table)} RENAME {quoted(self.column)} TO {name}"]

    @property
    def _name(self) -> str:
        return next(lexer.tokens(self.definition))

    def rebuild(self, query: Query, *, checks_names: bool) -> list[str]:
        """Return the statements that rebuild the table with the new definition, to be run after
        those of :meth:`rename`. They need ``foreign_keys`` off and ``legacy_alter_table`` on, so
        that other tables still refer to this one. With ``checks_names``, one of them fails if the
        new definition has a name in double quotes that is not a column. Raises :class:`Failed`."""
        entries = query(
            "SELECT type, name, sql FROM main.sqlite_schema WHERE tbl_name = ? COLLATE NOCASE "
            "AND sql NOT NULL ORDER BY type <> 'table', rowid",
            (self.table,),
        )
        if not entries or entries[0][0] != "table":
            raise _error(f"no such table: {self.table}")
        (_, name, sql), *others = entries
        if lexer.words(sql, 2)[1] == "virtual":
            raise _error("virtual tables may not be altered")
        before = f"{name} before ALTER COLUMN"
        table = f"main.{quoted(name)}"
        old = f"main.{quoted(before)}"
        described = query(f"PRAGMA main.table_xinfo({quoted(name)})", ())
        columns = [column[1] for column in described if not column[6]]
        if "as" in _inherited(self.definition):  # The column becomes a generated one.
            columns = [column for column in columns if column != unquoted(self._name)]
        if not query(f"PRAGMA main.index_xinfo({quoted(name)})", ()):  # The table has row ids.
            taken = {column[1].lower() for column in described}
            columns[:0] = [rowid for rowid in lexer.ROWIDS if rowid not in taken][:1]
        listed = ", ".join(map(quoted, columns))
        created = self._edited(sql)
        steps = [f"ALTER TABLE {table} RENAME TO {quoted(before)}"]
        if checks_names:
            checked = evolve(self, definition=in_backticks(self.definition))
            steps.append(f"EXPLAIN QUERY PLAN {checked._edited(sql)}")
        steps.append(created)
        if "autoincrement" in map(str.lower, lexer.tokens(created)):
            named = f"name = {literal(name)} WHERE name = {literal(before)}"
            steps.append(f"UPDATE main.sqlite_sequence SET {named}")
        steps.append(f"INSERT OR ABORT INTO {table} ({listed}) SELECT {listed} FROM {old}")
        return [*steps, f"DROP TABLE {old}", *(sql for _, _, sql in others)]

    def _edited(self, sql: str) -> str:
        """Return the CREATE TABLE statement ``sql`` with the column's definition replaced."""
        wanted = unquoted(self._name).encode().lower()  # SQLite ignores case only in ASCII.
        depth = 0
        begin = None
        end = 0
        starts_item = False
        for at, until in lexer.spans(sql):
            token = sql[at:until]
            if begin is not None and depth == 1 and token in (",", ")"):
                new_clauses = _inherited(self.definition)
                kept = [
                    text
                    for word, text in _inherited(sql[begin:end]).items()
                    if word not in new_clauses
                ]
                return f"{sql[:begin]}{' '.join([self.definition, *kept])}{sql[end:]}"
            is_name = starts_item and token.lower() not in _CONSTRAINTS
            if is_name and unquoted(token).encode().lower() == wanted:
                begin = at
            depth += (token == "(") - (token == ")")
            starts_item = depth == 1 and token in ("(", ",")
            end = until
        raise _error(f"no such column: {self.column}")

    def check(self) -> None:
        """Raise :class:`Failed` if the new definition has a comma or a closing parenthesis at its
        top level, with which it could define more than one column."""
        if {",", ")"} & {*_outside_parentheses(self.definition)}:
            raise _error("syntax error in the new definition of the column")


def _inherited(definition: str) -> dict[str, str]:
    """Return the PRIMARY KEY, UNIQUE and AS clauses of a column's definition, keyed by their first
    word in lower case. A new definition inherits those that it omits."""
    clauses = dict[str, str]()
    depth = 0
    clause = ""
    begin = 0
    for at, until in islice(lexer.spans(definition), 1, None):
        word = definition[at:until].lower()
        if not depth and word in ("constraint", *_INHERITED, *_REPLACED):
            begin, clause = begin if clause == "constraint" else at, word
        if clause in _INHERITED:
            clauses[clause] = definition[begin:until]
        depth += (word == "(") - (word == ")")
    return clauses


def _outside_parentheses(sql: str) -> list[str]:
    tokens = list[str]()
    depth = 0
    for token in lexer.tokens(sql):
        if depth == 0:
            tokens.append(token.lower())
        depth += (token == "(") - (token == ")")
    return tokens


def _error(detail: str) -> Failed:
    return Failed("sql-error", detail, "SQLITE_ERROR")
