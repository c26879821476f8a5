"""Rules for the parts of a statement, applied to the tree from SQLite's grammar.

These rules hold (F82, F85, F90):

- A node, function, pragma, module or table function is refused when
  :mod:`runtime.gateway.sql.allowed` does not list it. So is every schema except ``main``, and every
  name of Torpor's own tables. (SQLAlchemy asks which tables ``temp`` has. The pragmas for that are
  answered, and there are none.)
- The arguments of a module are hidden SQL: ``content='pragma_database_list'`` would read a table
  without a visible table reference. So only plain columns and known options are allowed.
- A write is refused when a common table expression in it refers to itself, because without a limit
  it never ends. SQLite recurses even without the word RECURSIVE, so the reference decides, not the
  word. A write that joins three sources or more without any condition is refused as well. (No rule
  finds every write that takes for ever. These are the ones that people write by mistake.)
- A statement that is answered with an error must not have changed anything (F116). So FAIL is not
  allowed in any statement or definition.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, cast

from runtime.gateway.sql import allowed

Node = dict[str, Any]

STATISTICS: Final = "sqlite_stat"
"""The tables that ANALYZE fills have names that begin like this."""
OURS: Final = "_torpor_"
"""The gateway's own tables in a database have names with this prefix, and are hidden."""
FREE_SOURCES: Final = 3
"""So many sources in one FROM of a write, without a condition that joins them, are a mistake or an
attack: three tables of a thousand rows each make 10⁹ rows."""

_CONFLICTS: Final = {
    "InsertStmt": "conflict_action",
    "UpdateStmt": "conflict_action",
    "ColumnConstraint": "onconf",
    "TableConstraint": "onconf",
    "RaiseExpr": "raise_type",
}
"""Nodes that decide what happens to the earlier rows when one fails, and the field that says it."""
_LIST: Final = {"type", "count", "children"}
"""The fields of a node that is only a list of other nodes."""
_QUOTED: Final = r"""'(?:[^']|'')*+'|"(?:[^"]|"")*+"|`(?:[^`]|``)*+`|\[[^\]]*\]"""
"""It never goes back: a run of quotes could be cut into texts in more ways than can be tried."""
_DOUBLED: Final = re.compile(r"""(['"`])\1+""")
_MODULE_ARGUMENT: Final = re.compile(rf"(?:{_QUOTED}|\((?:{_QUOTED}|[^()'\"`\[])*\)|[^,'\"`\[()])+")
_COLUMN: Final = re.compile(rf"\+?(?:\w+|{_QUOTED})(?:\s+\w+)*(?:\s*\(\s*\d+(?:\s*,\s*\d+)?\s*\))?")
_OPTION: Final = re.compile(rf"(\w+)\s*=\s*((?:\w+|{_QUOTED})(?:\s+(?:\w+|{_QUOTED}))*)")
_OPTION_VALUE: Final = re.compile(rf"\w+|{_QUOTED}")

_parsers = threading.local()


class Forbidden(Exception):
    """A statement that is valid SQL but not allowed here. The text is for the client."""


def own_parser() -> Any:
    """The parser of this thread."""
    parser = getattr(_parsers, "one", None)
    if parser is None:
        import syntaqlite  # takes 80 ms, and a worker never needs it

        parser = _parsers.one = syntaqlite.Syntaqlite()
    return parser


def check(node: Node) -> None:
    """Check one node of any statement. Raises :class:`Forbidden`."""
    if node.keys() == _LIST:
        return
    kind = node["type"]
    if kind not in allowed.NODES:
        raise Forbidden(f"{words(kind)} is not allowed")
    schema = name_of(node.get("schema"))
    if schema not in (None, "main") and not (schema == "temp" and kind == "PragmaStmt"):
        raise Forbidden(f"the schema {schema!r} is not allowed: a database has 'main' alone")
    if node.get("temporary", "NONE") != "NONE":
        raise Forbidden(
            "temporary tables, views and triggers are not allowed: they would vanish "
            "with the next sleep"
        )
    if kind != "Literal":
        for value in node.values():
            if isinstance(value, str) and OURS in value[: len(OURS) + 1].lower():
                _check_own(name_of(value) or "")
    if kind in _CONFLICTS and node[_CONFLICTS[kind]] == "FAIL":
        raise Forbidden(
            "FAIL would keep the rows before the one that fails, though the answer is "
            "an error: write ABORT"
        )
    if "func_name" in node:
        _check_function(name_of(node["func_name"]))
    if kind == "TableRef":
        _check_table(name_of(node["table_name"]) or "", called=bool(node["has_parens"]))
    elif kind == "PragmaStmt":
        _check_pragma(node)
    elif kind == "VacuumStmt" and node["filename"] is not None:
        raise Forbidden("VACUUM INTO is not allowed")
    elif kind == "CreateVirtualTableStmt":
        _check_module(name_of(node["module_name"]) or "", node["module_args"] or "")


def unending(statement: Node) -> str | None:
    """Why a statement will probably never end, or None (F90). This also covers later statements
    that use a view or trigger which it defines.

    There are two reasons: a table expression that refers to itself, and a product of tables. One
    walk through the tree finds them at any depth."""
    inside: Counter[str | None] = Counter()
    todo: list[Any] = [statement]
    while todo:
        item = todo.pop()
        if isinstance(item, tuple):
            inside[cast("tuple[str]", item)[0]] -= 1
        elif isinstance(item, list):
            todo.extend(cast("list[Any]", item))
        elif isinstance(item, dict):
            node = cast("Node", item)
            if node["type"] == "CteDefinition":
                name = name_of(node["cte_name"])
                inside[name] += 1
                todo.append((name,))
            elif (
                node["type"] == "TableRef"
                and node["schema"] is None
                and inside[name_of(node["table_name"])]
            ):
                name = name_of(node["table_name"])
                return f"a recursive table expression ({name!r})"
            elif node.get("from_clause") and node["where_clause"] is None:
                free = _free(node["from_clause"]) + (node["type"] == "UpdateStmt")
                if free >= FREE_SOURCES - 1:
                    return f"a join of {free + 1} sources without a condition"
            todo.extend(filter(None, node.values()))
    return None


def nodes(root: Any) -> Iterator[Node]:
    """Every node of a tree, without recursion."""
    todo: list[Any] = [root]
    while todo:
        item = todo.pop()
        if isinstance(item, dict):
            node = cast("Node", item)
            yield node
            todo.extend(filter(None, node.values()))
        elif isinstance(item, list):
            todo.extend(cast("list[Any]", item))


def name_of(value: Any) -> str | None:
    """An identifier in the form in which SQLite compares it: without quotes, in lower case. The
    parser has removed some quotes, but leaves doubled ones inside as they are. So a run of quotes
    counts as one, and two spellings of one name are never taken for two names."""
    if isinstance(value, dict):
        value = cast("Node", value).get("source")
    if not isinstance(value, str):
        return None
    if len(value) >= 2 and value[0] + value[-1] in ('""', "``", "[]", "''"):
        value = value[1:-1]
    return _DOUBLED.sub(r"\1", value).lower()


def words(kind: str) -> str:
    """A node's type in words for a reader: ``AttachStmt`` becomes ATTACH."""
    known = {
        "TransactionStmt": "BEGIN, COMMIT or ROLLBACK",
        "SavepointStmt": "SAVEPOINT or RELEASE",
    }
    return known.get(kind, kind.removesuffix("Stmt").upper())


def _check_own(name: str) -> None:
    if name.startswith(OURS):
        raise Forbidden(f"names that begin with {OURS} are the gateway's own")


def _check_function(name: str | None) -> None:
    if name not in allowed.FUNCTIONS:
        raise Forbidden(f"the function {name!r} is not allowed")


def _check_table(name: str, *, called: bool = False) -> None:
    listed = name in allowed.TABLE_FUNCTIONS
    hidden = name in allowed.HIDDEN_TABLES or name.startswith("pragma_")
    system = name.startswith("sqlite_") and name not in allowed.SYSTEM_TABLES
    if (hidden or system) and not listed:
        raise Forbidden(f"the table {name!r} is not allowed")
    if called and not listed:
        raise Forbidden(
            f"the table function {name!r} is not allowed (full-text tables are asked with MATCH)"
        )


def _check_pragma(node: Node) -> None:
    name = name_of(node["pragma_name"]) or ""
    bare = node["pragma_form"] == "BARE"
    if name in allowed.PRAGMAS_WITH_ARGUMENT or (bare and name in allowed.PRAGMAS_BARE):
        return
    raise Forbidden(f"PRAGMA {name}{'' if bare else ' with a value'} is not allowed")


def _check_module(module: str, arguments: str) -> None:
    if module not in allowed.MODULES:
        raise Forbidden(f"the module {module!r} is not allowed")
    options = allowed.MODULES[module]
    end = 0
    while end < len(arguments):
        found = _MODULE_ARGUMENT.match(arguments, end)
        if found is None or arguments[found.end() : found.end() + 1] not in ("", ","):
            raise Forbidden(f"an argument of {module!r} is not understood")
        _check_module_argument(module, options, found.group().strip())
        end = found.end() + 1


def _check_module_argument(module: str, options: frozenset[str], argument: str) -> None:
    option = _OPTION.fullmatch(argument)
    if option is None:
        if not _COLUMN.fullmatch(argument):
            raise Forbidden(f"the argument {argument!r} of {module!r} is not understood")
        return
    key, value = option[1].lower(), option[2]
    if key not in options or (key != "tokenize" and not _OPTION_VALUE.fullmatch(value)):
        raise Forbidden(f"the option {argument!r} of {module!r} is not allowed")
    if key == "content":
        source = name_of(value) or ""
        _check_own(source)
        _check_table(source)


def _free(source: Node) -> int:
    """How many joins in a FROM have no condition: no ON, no USING, no NATURAL, and no function of
    another source's column."""
    free, todo = 0, [source]
    while todo:
        item = todo.pop()
        if item["type"] == "JoinClause":
            free += (
                item["on_expr"] is None
                and item["using_columns"] is None
                and not _modified(item, "NATURAL")
            )
            todo += [item["left"], item["right"]]
        elif item["type"] == "ParenTableSource":
            todo.append(item["source"])
        elif item["type"] == "TableRef" and item["has_parens"]:
            free -= 1
    return free


def _modified(join: Node, word: str) -> bool:
    return join["modifiers"] is not None and any(
        m["kind"] == word for m in join["modifiers"]["children"]
    )
