"""libSQL's vector indexes: ``CREATE INDEX i ON t (libsql_vector_idx(v))``, and ``vector_top_k``.

libSQL keeps a graph for approximate search. Here ``vector_top_k`` scans the table, so its result is
exact, and the index only has to check each vector that is written. It is an ordinary index on an
expression whose value is always NULL. An SQL function cannot see the type of its argument's column,
so the stored definition has it as a last argument, such as ``'column=F32_BLOB(3)'``. Plain SQLite
cannot create such an index, so a dump has a *placeholder*: an empty partial index whose condition
quotes the original statement.

The texts of errors are libSQL's (``libsql-sqlite3/src/vectorIndex.c``), since programs match them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import apsw
from attrs import frozen

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted, unquoted
from runtime.sandbox.vectors.values import MAX_DIMENSIONS, Format, Vector

MARKER: Final = "libsql_vector_idx"
"""The SQL function that marks an index as a vector index."""
SEARCH: Final = "vector_top_k"
"""The table-valued function that searches a vector index."""
_COLUMN: Final = "column="
_FORMATS: Final = {
    **Format.__members__,
    **{f"F{kind.name.removeprefix('FLOAT')}_BLOB": kind for kind in Format},
}
_TYPE: Final = re.compile(r"\s*(\w+)\s*\(\s*([0-9]{1,5})\s*\)\s*")
_OPTION: Final = re.compile(
    r"type=diskann|metric=(?:cos|cosine|l2)|compress_neighbors=float(?:1bit|8|16|b16|32)"
    r"|alpha=[0-9.e+-]+|(?:search_l|insert_l|max_neighbors)=0*[1-9][0-9]*",
    re.IGNORECASE,
)
"""Matches the options that libSQL accepts for a vector index. All but ``metric`` tune libSQL's
graph, and have no effect here."""
_ARGUMENTS: Final = 3
"""The number of arguments of :data:`SEARCH`. They are the hidden columns of its virtual table, and
come before the column ``id``."""


@frozen
class Definition:
    """The parts of a CREATE INDEX statement for a vector index."""

    table: str
    column: str
    options: tuple[str, ...]
    """The arguments of :data:`MARKER` after the column, such as ``metric=l2``. The argument with
    the column's type, which Torpor adds, is not among them."""
    head: str
    """The statement's text up to and including the last option, or the column if there is no
    option."""
    tail: str
    """The statement's text from the parenthesis that closes the arguments of :data:`MARKER` to its
    end."""
    condition: str
    """The WHERE condition of a partial index, or an empty string."""

    @classmethod
    def read(cls, sql: str) -> Definition | None:
        """Parse a statement. Returns None unless it creates a vector index. Raises
        :class:`apsw.SQLError` for one that libSQL would reject."""
        if not _may_be_vector_index(sql):
            return None
        spans = [*lexer.spans(sql)]
        tokens = [sql[slice(*span)] for span in spans]
        names = [unquoted(token).lower() for token in tokens]
        calls = [at for at, name in enumerate(names[:-1]) if (name, names[at + 1]) == (MARKER, "(")]
        if not calls:
            return None
        # These will be the indexes of the call's first and last argument.
        call = last = calls[0] + 2
        options = list[str]()
        while (
            tokens[last + 1 : last + 2] == [","] and "".join(tokens[last + 2 : last + 3])[:1] == "'"
        ):
            last += 2
            options.append(unquoted(tokens[last]))
        if tokens.index("(") != call - 3 or tokens[last + 1 : last + 3] != [")", ")"]:
            raise _error(f"must contain exactly one column wrapped into the {MARKER} function")
        closing = last + 1
        if options and options[-1].startswith(_COLUMN):
            last, options = last - 2, options[:-1]
        has_condition = names[closing + 2 : closing + 3] == ["where"]
        return cls(
            table=unquoted(tokens[call - 4]),
            column=unquoted(tokens[call]),
            options=tuple(options),
            head=sql[: spans[last][1]],
            tail=sql[spans[closing][0] :],
            condition=sql[spans[closing + 2][1] : spans[-1][1]] if has_condition else "",
        )

    def column_type(self, db: Any) -> str:
        """Return the declared type of the column. Raises :class:`apsw.SQLError`."""
        described = "SELECT type FROM pragma_table_xinfo(?, 'main') WHERE name = ? COLLATE NOCASE"
        if not (rows := db.execute(described, (self.table, self.column)).fetchall()):
            raise apsw.SQLError(f"no such column: {self.table}.{self.column}")
        return rows[0][0]

    def key(self, db: Any) -> str:
        """Return the name by which ``vector_top_k`` identifies a row: that of the row id, or of the
        primary key of a table without row ids. Raises :class:`apsw.SQLError`."""
        primary = db.execute(
            "SELECT name FROM pragma_index_info(?, 'main')", (self.table,)
        ).fetchall()
        columns = db.execute("SELECT lower(name) FROM pragma_table_xinfo(?, 'main')", (self.table,))
        taken = {name for (name,) in columns}
        rowids = [name for name in lexer.ROWIDS if name not in taken]
        keys = [name for (name,) in primary] or rowids[:1]
        if len(keys) != 1:
            raise _error("unsupported for tables without ROWID and composite primary key")
        return keys[0]


def _may_be_vector_index(sql: str) -> bool:
    return "index" in lexer.words(sql, 3)[1:] and MARKER in sql.lower()


def _error(text: str) -> apsw.SQLError:
    return apsw.SQLError(f"vector index: {text}")


def as_stored(db: Any, sql: str) -> str:
    """Return the statement to run for a client's CREATE statement. A vector index, or its
    placeholder from a dump, is validated and gets the column's type as a last argument. Any other
    statement is returned unchanged. Raises :class:`apsw.Error`."""
    if (definition := Definition.read(_original(sql))) is None:
        return sql
    for option in definition.options:
        if not _OPTION.fullmatch(option):
            raise _error(f"invalid vector index parameter '{option}': invalid parameter")
    _shape(declared := definition.column_type(db))
    definition.key(db)
    return f"{definition.head}, {literal(_COLUMN + declared)}{definition.tail}"


def as_dumped(sql: str) -> str:
    """Return the statement for a dump. A vector index becomes a placeholder, which any SQLite can
    load, and which :func:`as_stored` turns into the index again."""
    if (definition := Definition.read(sql)) is None:
        return sql
    columns_at = next(at for at, until in lexer.spans(sql) if sql[at:until] == "(")
    original = literal(definition.head + definition.tail)
    return f"{sql[:columns_at]}({quoted(definition.column)}) WHERE NULL = {original}"


def _original(sql: str) -> str:
    """Return the statement that a placeholder quotes. Any other statement is returned as it is.

    The quoted text is untrusted, and the caller has validated only the placeholder. So the text
    counts only if it is one statement whose placeholder is exactly this one."""
    if not _may_be_vector_index(sql):
        return sql
    *_, last = lexer.tokens(sql)
    (original, _), *more = lexer.split(unquoted(last), 1)
    return original if not more and as_dumped(original) == sql else sql


@lru_cache(16)
def _shape(declared: str) -> tuple[Format, int]:
    """Return the format and the dimensions of a type such as ``F32_BLOB(3)``."""
    match = _TYPE.fullmatch(declared.upper())
    if match is None or match[1] not in _FORMATS or not 0 < int(match[2]) <= MAX_DIMENSIONS:
        raise _error(f"unexpected vector column type: {declared}")
    return _FORMATS[match[1]], int(match[2])


def _check(value: Any, declared: str, operation: str) -> None:
    """Raise :class:`apsw.SQLError` unless a value is a vector that fits a column's type."""
    vector = Vector.of(value)
    kind, dimensions = _shape(declared)
    if vector.dimensions != dimensions:
        detail = f"dimensions are different: {vector.dimensions} != {dimensions}"
    elif vector.format is not kind:
        detail = f"vector type differs from column type: {vector.format:d} != {kind:d}"
    else:
        return
    raise apsw.SQLError(f"vector index({operation}): {detail}")


def _marker(value: Any, *options: Any) -> Any:
    """Implement :data:`MARKER`. In an index, it checks that ``value`` fits the column's type, and
    returns NULL. Outside an index it returns ``value``, as in libSQL."""
    last = options[-1] if options else None
    if not (isinstance(last, str) and last.startswith(_COLUMN)):
        return value
    if value is not None:
        _check(value, last.removeprefix(_COLUMN), "insert")
    return None


def _nearest(db: Any, name: Any, vector: Any, count: Any) -> list[Any]:
    """Return the keys of the ``count`` rows of an index that are nearest to a vector, in order."""
    if not isinstance(count, int | float) or count < 0 or count % 1:
        raise apsw.SQLError(
            "vector index(search): third parameter (k) must be a non-negative integer"
        )
    definitions = db.execute(
        "SELECT sql FROM main.sqlite_schema WHERE type = 'index' AND name = ? COLLATE NOCASE",
        (str(name).removeprefix("main."),),
    ).fetchall()
    if (definition := Definition.read(definitions[0][0] or "") if definitions else None) is None:
        raise apsw.SQLError(f"vector index(search): index not found: {name}")
    _check(vector, definition.column_type(db), "search")
    metric = "l2" if "metric=l2" in map(str.lower, definition.options) else "cos"
    column = quoted(definition.column)
    rows = db.execute(
        f"SELECT {quoted(definition.key(db))} FROM main.{quoted(definition.table)} "
        f"WHERE {column} NOT NULL AND ({definition.condition or 'true'}) "
        f"ORDER BY vector_distance_{metric}({column}, ?) NULLS LAST LIMIT ?",
        (vector, int(count)),
    )
    return [key for (key,) in rows]


class _Search:
    """Implements :data:`SEARCH` with apsw's interface for virtual tables. This one class serves as
    the module, the table and the cursor, and each scan gets an instance of its own."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._arguments: Sequence[Any] = ()
        self._keys: list[Any] = []
        self._at = 0

    def Connect(self, *_: Any) -> tuple[str, _Search]:
        return "CREATE TABLE x (idx HIDDEN, vector HIDDEN, k HIDDEN, id)", self

    def BestIndexObject(self, plan: Any) -> bool:
        """Accept only a plan that provides all three arguments."""
        constrained = set[int]()
        usable = dict[int, int]()
        for at in range(plan.nConstraint):
            column = plan.get_aConstraint_iColumn(at)
            is_equality = plan.get_aConstraint_op(at) == apsw.SQLITE_INDEX_CONSTRAINT_EQ
            if is_equality and 0 <= column < _ARGUMENTS:
                constrained.add(column)
                if plan.get_aConstraint_usable(at):
                    usable[column] = at
        if len(constrained) < _ARGUMENTS:
            raise apsw.SQLError(
                f"vector index(search): got {len(constrained)} parameters, expected 3"
            )
        for column, at in usable.items():
            plan.set_aConstraintUsage_argvIndex(at, column + 1)
            plan.set_aConstraintUsage_omit(at, True)
        # With this cost it is the outer loop of a join, so the table is scanned once, and the rows
        # come in the order of their distance.
        plan.estimatedCost = 1.0
        plan.estimatedRows = 100
        return len(usable) == _ARGUMENTS

    def Open(self) -> _Search:
        return _Search(self._db)

    def Filter(self, _number: int, _name: str | None, arguments: Sequence[Any]) -> None:
        if arguments != self._arguments:  # A join may repeat the same search for each of its rows.
            self._keys = _nearest(self._db, *arguments)
        self._arguments = arguments
        self._at = 0

    def Eof(self) -> bool:
        return self._at >= len(self._keys)

    def Next(self) -> None:
        self._at += 1

    def Column(self, number: int) -> Any:
        return self._arguments[number] if number < _ARGUMENTS else self._keys[self._at]

    def Rowid(self) -> int:
        key = self._keys[self._at]
        return key if isinstance(key, int) else self._at

    def Close(self) -> None:
        pass

    Disconnect = Close


def add_functions(db: Any) -> None:
    """Register the function :data:`MARKER` and the table-valued function :data:`SEARCH` with a
    connection."""
    db.create_scalar_function(MARKER, _marker, deterministic=True, flags=apsw.SQLITE_INNOCUOUS)
    db.create_module(
        SEARCH, _Search(db), use_bestindex_object=True, eponymous_only=True, read_only=True
    )
