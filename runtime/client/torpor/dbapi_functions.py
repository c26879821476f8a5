"""The functions that a program registers with ``create_function`` or ``create_aggregate``.

SQLite runs on the server, and cannot call them. Many programs register some at every connection
and seldom use them, so the registration succeeds, and a statement that uses one is rejected.

The dangerous case is a function that overrides one of the server's, such as ``lower`` or ``like``.
The server would run its own in silence, also inside a view, a trigger, an index or a constraint.
So a connection with such a function reads the schema's definitions before each transaction.

No function of Python is known to be the same as the server's, so there is no exception. Even
``math.sqrt`` fails for -1 and for NULL, where SQLite's ``sqrt`` returns NULL.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any, Final

from torpor.dbapi_errors import NotSupportedError
from torpor.errors import NoSuchDatabase
from torpor.session import Exchange, Session
from torpor.sql_text import Sql, split, tokenize
from torpor.values import Arguments, Rows

_KEYWORDS: Final = frozenset(
    {"GLOB", "LIKE", "MATCH", "REGEXP", "CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"}
)
"""SQLite implements each of these by a call of the function with the same name."""
_BEFORE_A_TABLE: Final = frozenset({".", "EXISTS", "INTO", "REFERENCES", "TABLE", "VIEW"})
"""After one of these tokens, a name with parentheses is a table with its columns."""
_OVERRIDDEN: Final = """
SELECT json_group_array(DISTINCT upper(name)) FROM pragma_function_list
WHERE upper(name) IN (SELECT value FROM json_each(?))"""
_DEFINITIONS: Final = """
SELECT json_group_array(json_array(type, name, sql)) FROM {}.sqlite_schema
WHERE EXISTS (SELECT 1 FROM json_each(?) WHERE instr(upper(sql), value))"""
"""Finds the definitions whose text contains one of the names, and which therefore may call it."""


class Functions:
    """The functions that are registered with one connection."""

    def __init__(self) -> None:
        self.names = frozenset[str]()
        """The names, in upper case, that no statement may use."""
        self._overridden: frozenset[str] | None = None
        """Those of the names that the server has too, or None if it has not been asked."""
        self._is_schema_checked = False
        """Whether the definitions have been checked for the present transaction."""

    def register(self, name: str) -> None:
        """Add a function. Its number of arguments does not matter, because calls are not parsed."""
        self.names |= {name.upper()}
        self._overridden = None
        self._is_schema_checked = False

    def check(self, session: Session, statements: Iterable[Sql]) -> Exchange[None]:
        """Raise :class:`NotSupportedError` if one of the statements, which are about to run, may
        call a registered function. Raises :class:`TorporError` if the schema cannot be read."""
        if not session.in_transaction:
            self._is_schema_checked = False
        may_use_schema = False
        for sql in statements:
            if not sql.controls_transaction and sql.verb != "PRAGMA":
                _reject_calls("the statement", sql.text, self.names)
                may_use_schema = True
        if may_use_schema and not self._is_schema_checked:
            try:
                yield from self._check_schema(session)
            except NoSuchDatabase:
                return  # The statement may be the one that creates the database.
            self._is_schema_checked = True

    def _check_schema(self, session: Session) -> Exchange[None]:
        """A definition that calls a function which the server lacks needs no check, because SQLite
        fails with "no such function" when a statement uses it."""
        overridden = self._overridden
        schemas = ["main"]
        if overridden is None:
            overridden = frozenset[str]((yield from _select(session, _OVERRIDDEN, self.names)))
            # One look at the temporary objects is enough, because later ones pass `check`.
            schemas.append("temp")
        for schema in schemas if overridden else ():
            definitions = yield from _select(session, _DEFINITIONS.format(schema), overridden)
            for kind, name, text in definitions:
                _reject_calls(f"the {kind} {name}", text, overridden)
        self._overridden = overridden


def _select(session: Session, query: str, names: frozenset[str]) -> Exchange[list[Any]]:
    """Run a query that takes the names as a JSON array, and returns one JSON array."""
    args: Arguments = [json.dumps(sorted(names))]
    rows, _ = yield from session.execute(next(split(query)), args, None)
    assert isinstance(rows, Rows)
    return json.loads(str(rows.scalar()))


def _reject_calls(what: str, text: str, names: frozenset[str]) -> None:
    for name in called(text):
        if name in names:
            raise NotSupportedError(
                f"{what} uses the function {name.lower()}(), which this program has registered, "
                "but SQLite runs on the server and cannot call Python: compute the value in the "
                "program, or do not register the function if the server's own will do"
            )


def called(text: str) -> Iterator[str]:
    """Yield the name of each function that the SQL calls, in upper case. This may yield more names,
    such as that of a type with a length, but it omits no call (https://sqlite.org/lang_expr.html).
    """
    previous = ""
    for token, following in pairwise([*tokenize(text), ""]):
        # A keyword may follow a numbered parameter without a space, as in `?1LIKE`.
        word = token.lstrip("0123456789") if previous == "?" else token
        if word in _KEYWORDS:
            yield word
        elif following == "(" and previous not in _BEFORE_A_TABLE:
            yield _unquoted(token)
        elif (previous, token) == ("-", ">"):
            yield "->>" if following == ">" else "->"
        previous = token


def _unquoted(token: str) -> str:
    return token[1:-1] if token[0] in '"`[' else token
