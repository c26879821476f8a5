"""Decides whether two migrations are the same Alembic revision.

Other tools keep their SQL in files. Alembic generates it for each push, and writes a table's
constraints and indexes in the order of their addresses in memory."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Container, Sequence
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from runtime.common.sql import lexer
from runtime.common.sql.plans import Migration

_CONSTRAINTS: Final = frozenset({"CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"})


def checksum(statements: Sequence[str]) -> str:
    """Return a hash of the statements that ignores white space, the order of a table's
    constraints, and the order of indexes that are created one after another."""
    ordered: list[list[str]] = []
    for are_indexes, run in groupby(map(_tokens, statements), _creates_index):
        texts = [*run]
        ordered += sorted(texts) if are_indexes else texts
    return hashlib.sha256(repr(ordered).encode()).hexdigest()


def _creates_index(tokens: list[str]) -> bool:
    return tokens[0] == "CREATE" and "INDEX" in tokens[1:3]


def _tokens(sql: str) -> list[str]:
    """Return a statement's tokens, with the constraints of a CREATE TABLE sorted."""
    tokens = [*lexer.tokens(sql)]
    if tokens[:2] != ["CREATE", "TABLE"]:
        return tokens
    outside: list[str] = []
    constraints: list[list[str]] = []
    current = outside
    depth = 0
    for token in tokens:
        depth += (token == "(") - (token == ")")
        if depth == 0 or (depth, token) == (1, ","):
            current = outside
        elif current is outside and depth == 1 and outside[-1] == "," and token in _CONSTRAINTS:
            current = list[str]()
            constraints.append(current)
        current.append(token)
    return outside + [token for constraint in sorted(constraints) for token in constraint]


def has_same_sql(new: Migration, stored: Migration) -> bool:
    if new.checksum == stored.checksum:
        return True
    return checksum(new.statements) == checksum(stored.statements)


def as_recorded(new: Migration, stored: Migration, pushed: Container[str]) -> Migration:
    """Return a revision with the statements of its earlier push, and with what only that push has
    shown. ``pushed`` has the names of the set's migrations."""
    keys = dict(new.keys["alembic"])
    old_keys = stored.keys.get("alembic", {})
    if "inspects" in old_keys:
        keys["inspects"] = old_keys["inspects"]
    # Alembic's own SQL no longer shows a dependency once that has got a child.
    if "source" not in keys:
        known = [name for name in json.loads(old_keys.get("later", "[]")) if name in pushed]
        keys["later"] = json.dumps(sorted({*known, *json.loads(keys["later"])}))
    return replace(
        new, checksum=stored.checksum, statements=stored.statements, keys={"alembic": keys}
    )
