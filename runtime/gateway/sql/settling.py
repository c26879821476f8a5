"""Replaces random values and the present time in a write by fixed values.

An acknowledged write must mean the same on every copy of a database, and after each replay of its
log (F86). Every rqlited of a database runs each write by itself, and again when it starts after a
crash. ``random()`` and ``datetime('now')`` would give other values each time, and an acknowledged
row would change. (Measured on 8.26.8. rqlite itself replaces some calls of random() and no times,
and its parser crashes on DEFAULT (random()).)

So in INSERT, UPDATE and DELETE:

- The present time, in every form, and ``random()`` become literals, with one moment for a whole
  statement. So does ``randomblob(n)`` with a literal size.
- What cannot be replaced is refused: ``random()`` in ORDER BY, the local time zone, and counters of
  the process.
- ``last_insert_rowid()`` reports on an earlier statement. This is certain only within one
  transaction, because each transaction that asks for it begins without one. Elsewhere it is refused
  (``follows``).
- ``changes()`` would report on one of our own statements, for an idempotency key. It is refused
  outside of triggers.
- A function of time never takes a text in the data for the present
  (:mod:`runtime.gateway.sql.guarding`).

A definition (default, trigger, view) cannot be settled, since it is evaluated with later
statements. In a default or a trigger the present becomes a mark, which gets its value with each
write (:mod:`runtime.gateway.sql.present`). The last point is handled as in statements, and all else
is refused there.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime
from typing import Any, Final

from attrs import frozen

from runtime.gateway.sql.allowed import CHANGES, OF_A_MEMBER
from runtime.gateway.sql.guarding import TIMES, guards, names
from runtime.gateway.sql.present import CLOCKS, MARKS, literal
from runtime.gateway.sql.rules import OURS, STATISTICS, Forbidden, Node, name_of, nodes, own_parser

RANDOM_BYTES: Final = 1_024
"""The largest ``randomblob(n)`` in a write. Its value goes into the log as text."""

_LATER: Final = frozenset({"strftime", "timediff"})
"""Functions whose second argument is a time, or may be one."""
_PRESENT: Final = frozenset({"now", "subsec", "subsecond", "localtime", "utc"})
"""Texts that a function of time understands as the present, or as the machine's time zone."""
_PLAINLY: Final = (
    "a write has to be the same on every copy: write the present as 'now' or "
    "CURRENT_TIMESTAMP, and random() and randomblob(n) plainly"
)
_OF_THE_PROCESS: Final = frozenset({"total_changes", "sqlite_version"})
LAST_ID: Final = "last_insert_rowid"
LAST_IDS: Final = f"{OURS}last_id"
"""The temporary table of :mod:`runtime.gateway.sql.last_ids`."""
KEPT: Final = f"(SELECT kept FROM temp.{LAST_IDS} WHERE id = 0)"
"""An INSERT that asks for the last id reads this instead."""
_CALLED: Final = frozenset({"random", "randomblob", LAST_ID, *TIMES})
"""Functions that are searched among the tokens."""

Entropy = Callable[[int], bytes]
"""Gives so many random bytes."""


@frozen
class Gap:
    """A place in a statement's UTF-8 text, from ``start`` to ``end``, and what to put there."""

    kind: str
    """``random``, ``randomblob`` (of ``size`` bytes), ``now``, one of SQLite's three names of the
    present, or ``text``."""
    start: int
    end: int
    size: int = 0
    text: str = ""


@frozen
class Unsettled:
    """What must be filled in before a write is sent."""

    gaps: tuple[Gap, ...] = ()
    follows: bool = False
    """It asks about an earlier statement of its transaction."""
    dated: bool = False
    """A function of time takes a parameter or a column, which must not be ``now``."""


SETTLED: Final = Unsettled()


def unsettled(statement: Node, sql: str, tokens: list[Node], *, definition: bool) -> Unsettled:
    """Find what must be settled. ``tokens``: the statement's tokens without space and comments,
    with offsets in its UTF-8 text. Raises :class:`Forbidden` for what cannot be settled."""
    wanted: Counter[str] = Counter()
    follows = dated = False
    calls = 0
    trigger = statement["type"] == "CreateTriggerStmt"
    for node in nodes(statement):
        if node["type"] == "Literal" and node["literal_type"] == "CURRENT":
            wanted[_lower(node["source"])] += 1
        elif node["type"] == "OrderingTerm":
            _check_ordering(node)
        elif node["type"] == "TableRef" and name_of(node["table_name"]) in OF_A_MEMBER:
            # One lists the temporary table of last ids, which a restart takes away (F247).
            raise Forbidden(f"{node['table_name']} in a write would differ from copy to copy")
        elif "func_name" in node:
            name = name_of(node["func_name"]) or ""
            if name in _OF_THE_PROCESS:
                raise Forbidden(
                    f"{name}() in a write would differ from copy to copy of the database"
                )
            if name == "changes" and not trigger:
                raise Forbidden(
                    "changes() in a write is not certain: count by RETURNING, or by "
                    "what the answer says"
                )
            if name == LAST_ID and not trigger:
                follows = True
                wanted[name] += statement["type"] == "InsertStmt"
            elif name in ("random", "randomblob") or name in CLOCKS:
                wanted[name] += 1
            elif name in TIMES:
                now, loose = _times(name, _arguments(node))
                wanted["now"] += now
                dated = dated or loose
                calls += 1
    if trigger:
        _check_trigger(statement)
    wanted = +wanted
    if definition and (wanted or follows):
        _check_definition(statement, [*wanted, LAST_ID] if follows else wanted)
    if not (wanted or follows or dated):
        return SETTLED
    texts = [_compared(token) for token in tokens]
    gaps = (
        [gap for gap in _gaps(tokens, texts) if gap.kind != LAST_ID or wanted[LAST_ID]]
        if wanted
        else []
    )
    if Counter(gap.kind for gap in gaps) != wanted or (gaps and _stays_open(sql, gaps)):
        raise Forbidden(_PLAINLY)
    if definition:
        gaps = [Gap("text", gap.start, gap.end, text=MARKS[gap.kind]) for gap in gaps]
    if dated and _evaluated(statement):
        gaps += [Gap("text", at, at, text=text) for at, text in guards(tokens, texts, calls)]
    named = names(statement, sql, tokens, texts, [gap.start for gap in gaps])
    gaps += [Gap("text", at, at, text=text) for at, text in named]
    gaps.sort(key=lambda gap: (gap.start, gap.end))
    return Unsettled(tuple(gaps), follows, dated)


def asks_for(function: str, tree: Any) -> bool:
    """Whether a part of a statement calls this function."""
    return any(name_of(node.get("func_name")) == function for node in nodes(tree))


def _stays_open(sql: str, gaps: list[Gap]) -> bool:
    """Whether the statement would still ask for the present or for chance. Equal numbers do not
    rule that out: a name that looks like a call can make up for a call that was missed (F241)."""
    trees = own_parser().parse_raw(edited(sql, [(gap.start, gap.end, "(0)") for gap in gaps]))
    chance = asks_for("random", trees) or asks_for("randomblob", trees)
    return not trees or chance or _presents(trees) > 0


def _check_definition(statement: Node, wanted: Iterable[str]) -> None:
    """Raises :class:`Forbidden` unless all that a definition wants is the present, in places that
    only writes evaluate."""
    for what in wanted:
        if what not in MARKS:
            raise Forbidden(
                f"{what}() in a definition would differ from copy to copy of the database: give "
                "the value in the statement that writes"
            )
    defaults = [node.get("default_expr") for node in nodes(statement)]
    if statement["type"] != "CreateTriggerStmt" and _presents(defaults) != _presents(statement):
        raise Forbidden(
            "a definition can use the present time only in a DEFAULT or a trigger: elsewhere it "
            "would differ from copy to copy of the database"
        )


def _presents(tree: Any) -> int:
    """How often it asks for the present."""
    count = 0
    for node in nodes(tree):
        name = name_of(node.get("func_name"))
        count += node.get("literal_type") == "CURRENT" or name in CLOCKS
        count += _times(name, _arguments(node))[0] if name in TIMES else 0
    return count


def _evaluated(statement: Node) -> bool:
    """Whether the data could give the present to a function of time in the statement. In an index,
    a generated column and a CHECK, SQLite itself refuses that. Raises :class:`Forbidden` for a
    default where it is possible: a default needs no data."""
    for node in nodes(statement):
        if node["type"] == "ColumnConstraint" and node["default_expr"] is not None:
            for call in nodes(node["default_expr"]):
                name = name_of(call.get("func_name"))
                if name in TIMES and _times(name, _arguments(call))[1]:
                    raise Forbidden(f"{name}() in a default takes plain texts and numbers")
    return (
        statement["type"] not in ("CreateIndexStmt", "AlterTableStmt")
        and statement.get("as_select", 1) is not None
    )


def _check_trigger(trigger: Node) -> None:
    """A trigger can see what happened before on its connection, and a copy that was started later
    sees something else. Raises :class:`Forbidden` when a trigger asks for that."""
    if any((name_of(one.get("table_name")) or "").startswith(STATISTICS) for one in nodes(trigger)):
        raise Forbidden("a trigger cannot use the tables of ANALYZE")  # F266
    before = [trigger["when_expr"]]
    for step in trigger["body"]["children"]:
        before.append(step)
        if step["type"] in CHANGES:  # a SELECT leaves the count as it was (F242)
            break
    if asks_for("changes", before):
        raise Forbidden(
            "changes() in a trigger tells of an earlier INSERT, UPDATE or DELETE in the same "
            "trigger, and there is none"
        )
    if trigger["timing"] == "AFTER" and trigger["event"]["event_type"] == "INSERT":
        return
    if asks_for(LAST_ID, trigger):
        raise Forbidden(
            f"{LAST_ID}() in a trigger is certain AFTER INSERT alone: write new.rowid or old.rowid"
        )


Edit = tuple[int, int, str]
"""A place in a statement's UTF-8 text, from its beginning to its end, and what to put there."""


def settled_now(sql: str, open_: Unsettled, args: Collection[Any], *, first: bool) -> str:
    """The text for rqlited, with the values of this moment. ``args``: the statement's arguments.
    ``first``: it is the first statement of its transaction. Raises :class:`Forbidden`."""
    if open_.follows and first:
        raise Forbidden(
            f"{LAST_ID}() tells of an earlier statement of the same transaction, and there is none"
        )
    return edited(sql, edits_now(open_, args))


def edits_now(open_: Unsettled, args: Collection[Any]) -> list[Edit]:
    """What to put into a statement with these arguments at this moment. Raises
    :class:`Forbidden`."""
    if open_.dated and any(isinstance(value, str) and value.lower() in _PRESENT for value in args):
        raise Forbidden(
            "write 'now' in the statement, not in its arguments: a write has to be the "
            "same on every copy"
        )
    return edits(open_.gaps, datetime.now(UTC), os.urandom) if open_.gaps else []


def edits(gaps: Iterable[Gap], moment: datetime, entropy: Entropy) -> list[Edit]:
    """What to put into the gaps. ``moment``: the present, in UTC."""
    return [(gap.start, gap.end, _literal(gap, moment, entropy)) for gap in gaps]


def edited(sql: str, changes: Iterable[Edit]) -> str:
    """The text with these changes, which do not overlap and are in their order."""
    raw = sql.encode()
    parts: list[bytes] = []
    end = 0
    for start, stop, text in changes:
        parts += (raw[end:start], text.encode())
        end = stop
    return b"".join((*parts, raw[end:])).decode() if parts else sql


def _literal(gap: Gap, moment: datetime, entropy: Entropy) -> str:
    if gap.kind == "random":
        return f"({int.from_bytes(entropy(8), 'big', signed=True)})"
    if gap.kind == "text":
        return gap.text
    if gap.kind == LAST_ID:
        return KEPT
    if gap.kind == "randomblob":
        return f"x'{entropy(gap.size).hex()}'"
    return literal(gap.kind, moment)


def _arguments(call: Node) -> list[Node]:
    return call["args"]["children"] if call["args"] else []


def _times(name: str, given: list[Node]) -> tuple[int, bool]:
    """How often a call asks for the present, and whether a parameter or a column could ask for it
    too. Raises :class:`Forbidden`."""
    first, times = {"strftime": (1, 1), "timediff": (0, 2)}.get(name, (0, 1))
    if len(given) <= first:
        if name in _LATER:
            raise Forbidden(f"{name}() without a time is not allowed in a write: give it 'now'")
        return 1, False
    now, loose = 0, False
    for i, argument in enumerate(given[first:]):
        text = _text(argument)
        if text is None:
            loose = loose or argument["type"] != "Literal" or argument["literal_type"] == "BLOB"
            if _present_texts(argument) > 0:
                raise Forbidden(_PLAINLY)
        elif text == "now" and i < times:
            now += 1
        elif text in _PRESENT and (text not in ("subsec", "subsecond") or i < times):
            raise Forbidden(
                f"{text!r} is not allowed here in a write: copies of the database would differ"
            )
    return now, loose


def _present_texts(argument: Node) -> int:
    """How many texts in an expression mean the present, and are not given straight to a function of
    time. Those that are get settled with that function."""
    count = 0
    for inner in nodes(argument):
        count += _text(inner) in _PRESENT
        if name_of(inner.get("func_name")) in TIMES:
            count -= sum(_text(one) == "now" for one in _arguments(inner))
    return count


def _text(argument: Node) -> str | None:
    """The text of a literal, in lower case. SQLite also takes an unknown column in double quotes
    for a text (the parser has removed the quotes)."""
    if argument["type"] == "Literal" and argument["literal_type"] == "STRING":
        return name_of(argument["source"])
    if argument["type"] == "ColumnRef" and argument["table"] is None:
        column = name_of(argument["column"])
        return column if column in _PRESENT else None
    return None


def _check_ordering(term: Node) -> None:
    for node in nodes(term):
        if node["type"] == "FunctionCall" and name_of(node["func_name"]) in (
            "random",
            "randomblob",
        ):
            raise Forbidden(
                "random() in ORDER BY is not allowed in a write: copies of the "
                "database would differ"
            )


def _compared(token: Node) -> str:
    """A token in the form in which SQLite compares it. The name of a function has no quotes."""
    text = _lower(token["text"])
    if text[0] in '"`[' and (name := name_of(text)) in _CALLED:
        return str(name)
    return text


def _gaps(tokens: list[Node], texts: list[str]) -> list[Gap]:
    """Find the calls among the tokens. The caller compares their number with the tree, to see
    whether one is missing. ``texts``: the tokens in the form in which they are compared."""
    found: list[Gap] = []
    for i, token in enumerate(tokens):
        before, after = texts[max(0, i - 4) : i], texts[i + 1 : i + 4]
        start, end = token["offset"], token["offset"] + token["length"]
        if texts[i] in CLOCKS and token["category"] == "keyword":
            found.append(Gap(texts[i], start, end))
        elif texts[i] in ("random", LAST_ID) and after[:2] == ["(", ")"]:
            found.append(Gap(texts[i], start, _end(tokens[i + 2])))
        elif texts[i] == "randomblob" and after[:1] == ["("] and after[2:] == [")"]:
            if (
                not after[1].isdecimal()
                or not 0 < len(after[1]) < 5
                or int(after[1]) > RANDOM_BYTES
            ):
                raise Forbidden(
                    f"in a write, randomblob() needs a plain size of at most {RANDOM_BYTES}"
                )
            found.append(Gap("randomblob", start, _end(tokens[i + 3]), max(1, int(after[1]))))
        elif texts[i] == "'now'" and (
            (before[-1:] == ["("] and before[-2:-1] and before[-2] in TIMES)
            or (before[-1:] == [","] and before[1:2] == ["("] and before[0] in _LATER)
        ):
            found.append(Gap("now", start, end))
        elif texts[i] == ")" and before[-1:] == ["("] and before[-2:-1] and before[-2] in TIMES:
            found.append(Gap("now", start, start))
    return found


def _end(token: Node) -> int:
    return token["offset"] + token["length"]


def _lower(text: str) -> str:
    return text.lower()
