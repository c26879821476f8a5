"""Matches the arguments of a request in Hrana, libSQL's protocol, with a statement's parameters.

This runs in the sandbox, and not in the worker, because a short statement can take much memory: the
parameter ``?32766`` makes a list with 32,766 elements."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from runtime.common.sql import lexer
from runtime.common.sql.messages import Statement
from runtime.sandbox.session.errors import Failed

_HIGHEST: Final = 32_766
"""The highest number that SQLite accepts in a parameter such as ``?7``."""


def names(sql: str) -> list[str | None]:
    """Return the names of a statement's parameters in the order of their numbers, as
    ``sqlite3_bind_parameter_name`` gives them. A parameter without a name is None."""
    by_number: list[str | None] = []
    known: set[str] = set()
    for name in lexer.parameters(sql):
        if name == "?":
            by_number.append(None)
        elif name[0] != "?":
            if name not in known:
                by_number.append(name)
                known.add(name)
        elif 0 < (number := int(name[1:12])) <= _HIGHEST:
            by_number += [None] * (number - len(by_number))
            by_number[number - 1] = by_number[number - 1] or name
    return by_number


def bound(statement: Statement) -> Statement:
    """Return a Hrana statement with all its arguments by position. The name of an argument may lack
    the parameter's prefix (such as ``:``), and EXPLAIN needs no arguments. Raises
    :class:`Failed`."""
    named = statement.named or {}
    explains = statement.verb == "explain"
    if not (named or explains):
        return statement  # SQLite compares the number of arguments with that of the parameters
    args = [*(statement.args or ())]
    unused = set(named)
    for n, name in enumerate(names(statement.sql)):
        argument_name = name and (name if name in named else name[1:])
        if argument_name in named:
            args[n : n + 1] = [named[argument_name]]
            unused.discard(argument_name)
        elif n >= len(args):
            if not explains:
                raise _mismatch(f"value for parameter {name or n + 1} not found")
            args.append(None)
    if unused:
        raise _mismatch(f"the statement has no parameter {min(unused)[:80]}")
    return replace(statement, args=args, named=None)


def _mismatch(detail: str) -> Failed:
    return Failed("sql-error", detail, "SQLITE_RANGE")
