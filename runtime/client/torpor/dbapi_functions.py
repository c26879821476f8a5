"""The functions that a program registers with ``create_function`` or ``create_aggregate``.

SQLite runs on the server, and cannot call them. Many programs register some at every connection
and seldom use them, so the registration succeeds, and a statement that uses one is rejected.

The dangerous case is a function that overrides one of the server's, such as ``lower`` or ``like``.
The server would silently run its own, even inside a view, a trigger, an index or a constraint.
So a connection with such a function reads the schema's definitions before each transaction.

No Python function is exempt, because none is known to behave exactly like the server's. Even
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
"""The SQL keywords that SQLite implements by calling a function of the same name, which a program
may have registered."""
_BEFORE_A_TABLE: Final = frozenset({".", "EXISTS", "INTO", "REFERENCES", "TABLE", "VIEW"})
"""After one of these tokens, a name that is followed by parentheses is a table, and not a function
call."""
_OVERRIDDEN: Final = """
SELECT json_group_array(DISTINCT upper(name)) FROM pragma_function_list
WHERE upper(name) IN (SELECT value FROM json_each(?))"""
_DEFINITIONS: Final = """
SELECT json_group_array(json_array(type, name, sql)) FROM {}.sqlite_schema
WHERE EXISTS (SELECT 1 FROM json_each(?) WHERE instr(upper(sql), value))"""
"""The query for the schema's definitions whose SQL contains one of the given function names, and
which therefore may call that function."""


class Functions:
    """The functions that are registered with one connection."""

    def __init__(self) -> None:
        self.names = frozenset[str]()
        """The names of the registered functions, in upper case. No statement may call them."""
        self._overridden: frozenset[str] | None = None
        """The registered names for which the server has a function of its own, or None if the
        server has not been queried for them yet."""
        self._is_schema_checked = False
        """Whether the schema's definitions have been checked for calls of registered functions
        during the current transaction."""

    def register(self, name: str) -> None:
        """Record a function's name, so that statements which call it are rejected. They are
        rejected whatever their number of arguments, because calls are not parsed."""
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
        """Raise :class:`NotSupportedError` if a view, trigger, index or table calls a registered
        function that the server has too.

        A function that the server lacks needs no check, because SQLite fails with "no such
        function" when a statement uses the definition."""
        overridden = self._overridden
        schemas = ["main"]
        if overridden is None:
            overridden = frozenset[str]((yield from _select(session, _OVERRIDDEN, self.names)))
            # Temporary objects are checked only once, because any later one is created by a
            # statement of this connection, which `check` examines.
            schemas.append("temp")
        for schema in schemas if overridden else ():
            definitions = yield from _select(session, _DEFINITIONS.format(schema), overridden)
            for kind, name, text in definitions:
                _reject_calls(f"the {kind} {name}", text, overridden)
        self._overridden = overridden


def _select(session: Session, query: str, names: frozenset[str]) -> Exchange[list[Any]]:
    """Run a query whose only parameter is ``names`` as a JSON array, and whose only result is a
    JSON array. Return that result as a list."""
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
