"""Decides which SQL may go to rqlited, with SQLite's own grammar.

These rules hold (F82, F85, F86, F88, F90):

- Only one statement is allowed. An empty text, a comment alone, or text after the last statement
  makes rqlited 8.26 spin for ever. So the forwarded text begins at the first significant token and
  ends at the last one.
- rqlite has no authorizer, so everything that reaches outside the database's own file is refused
  here (:mod:`runtime.gateway.sql.rules`): ATTACH, DETACH, VACUUM INTO, load_extension, and schemas
  other than ``main``. So are transactions that would outlive their request, pragmas that write, and
  everything that :mod:`runtime.gateway.sql.allowed` does not list.
- A write that will probably never end is refused. It would block every other write and SIGTERM, and
  would run again after a restart. (A read is ended by its own timeout.) A write that would differ
  from copy to copy is settled or refused (:mod:`runtime.gateway.sql.settling`).
- A statement is refused when it is neither certainly a read nor certainly a write.

The parser continues after errors without a sign, and stops at a NUL. So its diagnostics must be
clean, and a NUL is refused. It is native and recursive: a text that is nested some thousand levels
deep overflows the stack and kills the process. So the depth is first estimated from the tokens.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from attrs import define, field, frozen

from runtime.gateway.sql import allowed, present
from runtime.gateway.sql.rules import (
    Forbidden,
    Node,
    check,
    name_of,
    nodes,
    own_parser,
    unending,
    words,
)
from runtime.gateway.sql.settling import SETTLED, Unsettled, asks_for, unsettled
from runtime.gateway.sql.shape import NOTHING_TOLD, Again, Shape, again, shape_of
from runtime.machine.quota import ANYTHING, NOTHING, TRIGGERED


@frozen
class Read:
    """A statement that goes to ``/db/query``."""

    sql: str
    """The text from the first to the last significant token."""
    ends: bool = False
    """It is a SELECT or VALUES that certainly ends, so it may be part of a transaction that writes
    (F90)."""
    again: Again = field(default=NOTHING_TOLD, eq=False)
    counts: bool = field(default=False, eq=False)
    """It asks for ``changes()``."""


@frozen
class Write:
    """A statement that goes to ``/db/execute``, or with RETURNING to ``/db/request``."""

    sql: str
    insert: bool = False
    """It is an INSERT, so its last insert id has a meaning."""
    definition: bool = False
    """It changes the schema. rqlite's counts then belong to an earlier statement."""
    returning: bool = False
    """It answers with rows."""
    open: Unsettled = SETTLED
    """What must be settled before the statement is sent."""
    into: str = ""
    """The table of an INSERT that cannot update a row; otherwise empty."""
    growth: int = ANYTHING
    """What it may add to its database (:mod:`runtime.machine.quota`)."""
    shape: Shape | None = field(default=None, eq=False)
    """None for a definition."""


@frozen
class Refused:
    """A statement that may not go to rqlited."""

    reason: str
    """A text for the client."""
    syntax: bool = False
    """It is not valid SQL."""
    deep: bool = False
    """It is nested too deeply."""


Verdict = Read | Write | Refused

CACHED_TEXT: Final = 4_096
"""The longest text, in characters, whose verdict is remembered."""
_CACHED: Final = 4_096
_REASON: Final = 200
"""The longest reason, in characters."""

DEPTH: Final = 1_000
"""The most levels of nesting, estimated from the tokens. SQLite has the same limit for expressions.
The parser needs at most 4 KB of stack for a level (measured on eighteen shapes), and a stack has 8
MB."""
_LEAVES: Final = frozenset({"number", "string", "parameter", "identifier"})
"""Tokens that never make the tree deeper. (A list of those that do would not work: to the
tokenizer, ISNULL is not a *keyword*.)"""
_COMPOUND: Final = frozenset({"UNION", "EXCEPT", "INTERSECT"})
_AFTER_FROM: Final = frozenset(
    {"WHERE", "GROUP", "HAVING", "WINDOW", "ORDER", "LIMIT", "SELECT", "VALUES", "SET", "RETURNING"}
)

_GROWTH: Final = {"DeleteStmt": TRIGGERED, "DropStmt": NOTHING, "VacuumStmt": NOTHING}


def vet(sql: str, depth: int = DEPTH) -> Verdict:
    """The verdict on a text. Thread-safe.

    It takes 0.1 µs for a known text and a third of a millisecond for a new short one. For hundreds
    of kilobytes it takes tenths of a second, so do not call it in an event loop for these.
    ``depth``: at most :data:`DEPTH`."""
    return _vet_cached(sql, depth) if len(sql) <= CACHED_TEXT else _vet(sql, depth)


def _vet(sql: str, depth: int) -> Verdict:
    if "\0" in sql:
        return Refused("the statement contains a NUL character", syntax=True)
    sql = present.unmarked(sql)  # tools copy definitions from sqlite_schema
    parser = own_parser()
    try:
        raw = sql.encode()
        tokens = [t for t in parser.tokenize(sql) if _weighs(t)]
        while tokens and tokens[0]["text"] == ";":
            del tokens[0]
        while tokens and tokens[-1]["text"] == ";":
            del tokens[-1]
        if not tokens:
            return Refused("the statement is empty", syntax=True)
        begin = tokens[0]["offset"]
        significant = raw[begin : tokens[-1]["offset"] + tokens[-1]["length"]].decode()
        if _depth(tokens) > depth:
            return Refused(f"the statement is nested more than {depth} levels deep", deep=True)
        errors = [d for d in parser.analyze(significant).diagnostics if d.severity == "error"]
        if errors:
            return Refused(_short(errors[0].message), syntax=True)
        statements = [node for node in parser.parse_raw(significant) if node is not None]
        if len(statements) != 1:
            return Refused(f"exactly one statement is expected, not {len(statements)}")
        return _verdict(
            statements[0], significant, [t | {"offset": t["offset"] - begin} for t in tokens]
        )
    except UnicodeEncodeError:
        return Refused("the statement is no Unicode text", syntax=True)
    except RecursionError:
        return Refused("the statement is nested too deeply", deep=True)
    except Forbidden as refusal:
        return Refused(_short(str(refusal)))


def _short(reason: str) -> str:
    """Shorten a reason: it may contain names, which are as long as the client made them."""
    return reason if len(reason) < _REASON else f"{reason[: _REASON - 2]}…"


_vet_cached = lru_cache(_CACHED)(_vet)


def _weighs(token: Node) -> bool:
    """Whether a token is neither space nor a comment."""
    return token["category"] != "comment" and token["text"].strip(" \t\n\f\r\ufeff") != ""


@define
class _Level:
    """The depth inside one pair of parentheses."""

    chain: int = 1
    """Grows with operators and words, until a comma ends the chain."""
    compound: int = 0
    """Grows with each UNION."""
    joining: bool = False
    """Inside a FROM, where commas are joins, which nest."""


def _depth(tokens: list[Node]) -> int:
    """An estimate of the depth of the tree that the parser will build from these tokens. Except for
    a constant, the real depth is never larger."""
    levels = [_Level()]
    depth = deepest = 1
    for token in tokens:
        text, level = token["text"], levels[-1]
        if text == "(":
            levels.append(_Level())
            depth += 1
        elif text == ")" and len(levels) > 1:
            levels.pop()
            depth -= level.chain + level.compound
        elif text in (",", ";") and not level.joining:
            depth -= level.chain - 1
            level.chain = 1
        elif text == "," or not (token["category"] in _LEAVES or text in (".", ")")):
            word = text.upper()
            if word in _COMPOUND:
                level.compound += 1
            else:
                level.chain += 1
            depth += 1
            level.joining = word == "FROM" or (level.joining and word not in _AFTER_FROM)
        deepest = max(deepest, depth)
    return deepest


def _verdict(statement: Node, sql: str, tokens: list[Node]) -> Verdict:
    for node in nodes(statement):
        check(node)
    kind = _kind(statement)
    if kind == "ExplainStmt":
        explained = _kind(statement["stmt"])
        if explained not in allowed.READS:
            raise Forbidden("EXPLAIN is answered for queries only")
        return Read(sql)
    if kind in allowed.READS:
        ends = unending(statement) is None
        counts = "changes" in sql.lower() and asks_for("changes", statement)
        return Read(sql, ends, again(statement, sql, tokens), counts)
    if kind == "PragmaStmt":
        return Read(sql, again=again(statement, sql, tokens))
    if kind in allowed.CHANGES or kind in allowed.DEFINITIONS:
        if (why := unending(statement)) is not None:
            raise Forbidden(f"{why} is not allowed in a write")
        definition = kind in allowed.DEFINITIONS
        if definition and present.NEEDED in sql:
            raise Forbidden(f"in a definition, the text {present.NEEDED!r} is the gateway's own")
        returning = bool(statement.get("returning"))
        settling = unsettled(statement, sql, tokens, definition=definition)
        growth = _GROWTH.get(kind, ANYTHING)
        return Write(
            sql,
            kind == "InsertStmt",
            definition,
            returning,
            settling,
            _into(statement),
            growth,
            shape_of(statement, tokens),
        )
    raise Forbidden(f"{words(kind)} is not allowed")


def _into(statement: Node) -> str:
    """The table of an INSERT that cannot update a row; otherwise empty."""
    upserts = statement.get("upsert")
    if statement["type"] != "InsertStmt" or (
        upserts and any(one["action"] == "UPDATE" for one in upserts["children"])
    ):
        return ""
    return name_of(statement["table"]["table_name"]) or ""


def _kind(statement: Node) -> str:
    """The type of a statement, without its WITH."""
    while statement["type"] == "WithClause":
        statement = statement["select"]
    return statement["type"]
