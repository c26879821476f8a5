"""What an open transaction has to know of a statement besides its verdict (R21).

What the client was told has to come again when the transaction commits. For that, a read is asked
once more, and a write is taken apart: the keys that SQLite would choose are written into it, and
its RETURNING becomes a read. All places are byte offsets in the statement's UTF-8 text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, cast

from attrs import frozen

from runtime.gateway.sql.allowed import OF_A_MEMBER
from runtime.gateway.sql.pieces import ROWIDS
from runtime.gateway.sql.rules import Forbidden, Node, name_of, nodes
from runtime.gateway.sql.settling import SETTLED, Unsettled, unsettled


@frozen
class Again:
    """How the answer to a read is made sure of."""

    itself: bool = False
    """The same statement has to give the same rows."""
    instead: str = ""
    """This query has to give them. If there is none either, the answer says nothing about the
    database."""
    open: Unsettled = SETTLED
    """What must be settled in the read itself before it is first asked."""
    ordered: bool = False
    """Its rows have an order that they do not show."""
    forbidden: str = ""
    """Why an open transaction cannot have this read."""
    differs: str = ""
    """Why it cannot be settled, so that it may fail on one copy and succeed on another."""


NOTHING_TOLD: Final = Again()
_DIFFERS: Final = "what this tells may differ from member to member"
_HIDDEN: Final = frozenset({*ROWIDS, "rank"})
"""Columns that ``*`` does not show. The last one is that of a full-text search."""
_OF_ALL: Final = frozenset(
    {"pragma_foreign_key_check", "pragma_integrity_check", "pragma_quick_check"}
)
"""These tell of all tables if they have no argument."""


@frozen
class Shape:
    """The parts of an INSERT, UPDATE or DELETE."""

    verb: str
    """INSERT, REPLACE, UPDATE or DELETE."""
    after_verb: int
    table: str
    """The table's name, without quotes."""
    alias: str = ""
    plain: bool = True
    """It has neither OR nor ON CONFLICT."""
    returning: int = -1
    """Where RETURNING begins; -1 if there is none."""
    returning_args: int = 0
    """How many plain parameters come after that; -1 if parameters have numbers."""
    begins: int = 0
    """Where the verb is. Before it stand table expressions."""
    begins_args: int = 0
    """How many plain parameters come before that."""
    chosen: int = -1
    """Where FROM or WHERE begins, which choose the rows of an UPDATE or DELETE; -1 if there is
    neither."""
    chosen_args: int = 0
    """How many plain parameters stand between that and RETURNING."""
    given: bool = False
    """The rows of an INSERT are in the statement itself."""
    count: int = 0
    """How many these are."""
    columns: tuple[str, ...] = ()
    """The columns that an INSERT names, in lower case."""
    columns_at: int = -1
    """Where these begin; -1 if it names none."""
    rows: tuple[int, ...] = ()
    """Where each of its rows begins, if it names columns."""
    defaults: tuple[int, int] = (0, 0)
    """Where DEFAULT VALUES is."""


_VERBS: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE"})
_CHANGES: Final = frozenset({"InsertStmt", "UpdateStmt", "DeleteStmt"})


def again(statement: Node, sql: str, tokens: Sequence[Node]) -> Again:
    """How a read is asked again. ``tokens``: those of the statement, without space and comments."""
    if statement["type"] == "PragmaStmt":
        name = f"pragma_{name_of(statement['pragma_name'])}"
        if name in OF_A_MEMBER:
            return Again(forbidden=_DIFFERS)
        if statement["pragma_form"] == "BARE":
            return Again(instead=f"SELECT * FROM {name}") if name in _OF_ALL else NOTHING_TOLD
        argument = exact_name(str(statement["value"])).replace("'", "''")
        return Again(instead=f"SELECT * FROM {name}('{argument}')")
    tables = {name_of(n["table_name"]) for n in nodes(statement) if n["type"] == "TableRef"}
    if tables & OF_A_MEMBER:
        return Again(forbidden=_DIFFERS, differs=_DIFFERS)
    try:
        open_ = unsettled(statement, sql, list(tokens), definition=False)
    except Forbidden as error:
        return Again(forbidden=str(error) if tables else "", differs=str(error))
    if open_.follows and tables:
        return Again(forbidden="last_insert_rowid() together with a table", open=open_)
    return Again(itself=True, open=open_, ordered=_is_ordered(statement))


def _is_ordered(statement: Node) -> bool:
    """Whether the rows are sorted by something that they do not show. Otherwise they have their
    order in themselves, except for equal ones, whose order is nobody's promise."""
    while statement["type"] == "WithClause":
        statement = statement["select"]
    if statement["type"] != "SelectStmt" or not statement.get("orderby"):
        return False
    columns: list[Node] = statement["columns"]["children"]
    shown = [column["expr"] for column in columns]
    names = {name_of(column["alias"]) for column in columns if column["alias"]}
    everything = any("STAR" in column["flags"] and not column["expr"] for column in columns)
    for term in statement["orderby"]["children"]:
        by: Node = term["expr"]
        is_column = by["type"] == "ColumnRef" and not by["table"]
        if not (
            by in shown
            or by["type"] == "Literal"
            or (is_column and name_of(by["column"]) in names)
            or (by["type"] == "ColumnRef" and everything and name_of(by["column"]) not in _HIDDEN)
        ):
            return True
    return False


def shape_of(statement: Node, tokens: Sequence[Node]) -> Shape | None:
    """The parts of a change; None for a definition."""
    if statement["type"] not in _CHANGES:
        return None
    words = [str(token["text"]).upper() for token in tokens]
    outside = _outside(words)
    verb = next(n for n in outside if words[n] in _VERBS and (n == 0 or words[n - 1] == ")"))
    at = _table(words, verb)
    returning = None
    if statement.get("returning"):
        returning = next(n for n in reversed(outside) if words[n] == "RETURNING")
    chosen = None
    if statement["type"] != "InsertStmt":
        found = (n for n in outside if n > at and words[n] in ("FROM", "WHERE"))
        chosen = next((n for n in found if words[n - 1] != "DISTINCT"), None)
    parts: dict[str, Any] = {
        "verb": words[verb],
        "after_verb": _end(tokens[verb]),
        "table": exact_name(tokens[at]["text"]),
        "alias": _alias(statement),
        "plain": words[verb + 1] != "OR" and not statement.get("upsert"),
        "begins": tokens[verb]["offset"],
        "begins_args": words[:verb].count("?"),
    }
    if returning is not None:
        numbered = any(word[0] == "?" and len(word) > 1 for word in words)
        parts["returning"] = tokens[returning]["offset"]
        parts["returning_args"] = -1 if numbered else words[returning:].count("?")
    if chosen is not None:
        parts["chosen"] = tokens[chosen]["offset"]
        parts["chosen_args"] = words[chosen:returning].count("?")
    if statement["type"] == "InsertStmt":
        parts |= _inserted(statement, tokens, words, at + 1)
    return Shape(**parts)


def _table(words: Sequence[str], verb: int) -> int:
    """The token that names the table of a change."""
    match words[verb]:
        case "UPDATE":
            at = verb + (3 if words[verb + 1] == "OR" else 1)
        case "DELETE":
            at = verb + 2
        case _:
            at = words.index("INTO", verb) + 1
    return at + 2 if words[at + 1 : at + 2] == ["."] else at


def _outside(words: Sequence[str]) -> list[int]:
    """The tokens that are in no parentheses."""
    depth, found = 0, list[int]()
    for n, word in enumerate(words):
        depth += (word == "(") - (word == ")")
        if depth == 0 and word != ")":
            found.append(n)
    return found


def _inserted(
    statement: Node, tokens: Sequence[Node], words: Sequence[str], at: int
) -> dict[str, Any]:
    """The parts that only an INSERT has. ``at``: the token after its table."""
    if statement["table"]["alias"]:
        at += 2
    source = cast("Node | None", statement["source"])
    if source is None:
        place = tokens[at]["offset"], _end(tokens[at + 1])
        return {"given": True, "count": 1, "defaults": place, "rows": (place[0],)}
    given = source["type"] == "ValuesClause"
    count = len(source["rows"]["children"]) if given else 0
    if not statement["columns"]:
        return {"given": given, "count": count}
    end = words.index(")", at)
    named = [exact_name(t["text"]).lower() for t in tokens[at + 1 : end] if t["text"] != ","]
    rows: list[int] = []
    depth = 0
    for n in range(end + 1, len(words)) if given else ():
        if words[n] == "(" and depth == 0:
            rows.append(_end(tokens[n]))
        depth += (words[n] == "(") - (words[n] == ")")
        if depth == 0 and words[n] not in ("VALUES", ",", ")"):
            break
    return {
        "given": given,
        "count": count,
        "columns": tuple(named),
        "columns_at": _end(tokens[at]),
        "rows": tuple(rows),
    }


def _alias(statement: Node) -> str:
    alias = cast("Node | None", statement["table"]["alias"])
    return exact_name(alias["source"]) if alias else ""


def exact_name(text: str) -> str:
    """A name as it is stored, from the way in which it is written."""
    if len(text) > 1 and text[0] in "\"'`[":
        return text[1:-1].replace(text[-1] * 2, text[-1])
    return text


def _end(token: Node) -> int:
    return token["offset"] + token["length"]
