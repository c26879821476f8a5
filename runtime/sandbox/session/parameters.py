"""Matches Hrana's arguments with the parameters of a statement.

This belongs in the sandbox, because the seven characters ``?32766`` make a list of that length.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from runtime.common.sql import lexer
from runtime.common.sql.messages import Statement
from runtime.sandbox.session.errors import Failed

_HIGHEST: Final = 32_766
"""SQLite rejects a parameter with a higher number."""


def names(sql: str) -> list[str | None]:
    """The name of each parameter by its number, as ``sqlite3_bind_parameter_name`` gives it."""
    found: list[str | None] = []
    known: set[str] = set()
    for name in lexer.parameters(sql):
        if name == "?":
            found.append(None)
        elif name[0] != "?":
            if name not in known:
                found.append(name)
                known.add(name)
        elif 0 < (number := int(name[1:12])) <= _HIGHEST:
            found += [None] * (number - len(found))
            found[number - 1] = found[number - 1] or name
    return found


def bound(statement: Statement) -> Statement:
    """Return a Hrana statement with all its arguments by position. A name may lack its prefix, and
    EXPLAIN needs no arguments. Raises :class:`Failed`."""
    named = statement.named or {}
    explains = statement.verb == "explain"
    if not (named or explains):
        return statement  # SQLite compares the number of arguments with that of the parameters
    args = [*(statement.args or ())]
    unused = set(named)
    for n, name in enumerate(names(statement.sql)):
        given = name and (name if name in named else name[1:])
        if given in named:
            args[n : n + 1] = [named[given]]
            unused.discard(given)
        elif n >= len(args):
            if not explains:
                raise _mismatch(f"value for parameter {name or n + 1} not found")
            args.append(None)
    if unused:
        raise _mismatch(f"the statement has no parameter {min(unused)[:80]}")
    return replace(statement, args=args, named=None)


def _mismatch(detail: str) -> Failed:
    return Failed("sql-error", detail, "SQLITE_RANGE")
