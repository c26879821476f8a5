"""Records the change set of a connection.

SQLite's preupdate hook gives only the keys of changed rows. The rows are read again after each
statement, so it does not matter what has failed or cascaded, or what a full-text index keeps in its
shadow tables. A definition is recorded as the difference of ``sqlite_schema``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, pairwise
from typing import Any, Final

import apsw
from attrs import evolve, frozen
from msgspec import Raw
from msgspec.msgpack import Ext

from runtime.gateway.session.errors import Aborted
from runtime.gateway.session.snapshot import Snapshot, vfs
from runtime.gateway.sql import lexer
from runtime.gateway.sql.definitions import computed_by_index
from runtime.gateway.sql.lexer import quoted
from runtime.gateway.sql.messages import (
    RAW_TEXT,
    RESERVED,
    Change,
    Computed,
    Definition,
    Header,
    Rows,
    Schema,
    Sequences,
    Statement,
    Text,
    encode,
)

Row = tuple[Any, ...]
Use = tuple[int, str | None, str | None]
"""The arguments of SQLite's authorizer callback: the action, and its two operands."""

LARGE_ROWS: Final = 10_000
LARGE_BYTES: Final = 4 << 20
"""A statement that changes more rows, or writes more bytes, travels as its text if it can."""
_TEXT_BYTES: Final = 64 << 10
_CHUNK: Final = 1_000
_KEY_BYTES: Final = 16
"""What a changed row counts at least towards the limit of a change set. This bounds the memory that
the keys of one statement take."""
_VIRTUAL, _STORED = 2, 3
"""Kinds of generated columns, as in ``PRAGMA table_xinfo``."""
_SEQUENCE: Final = "sqlite_sequence"
_STATISTICS: Final = ("sqlite_stat1", "sqlite_stat4")


@frozen
class _Table:
    """How the rows of a table are read and identified."""

    columns: list[str]
    """The stored ones, beginning with the row id if there is one."""
    key: list[tuple[str, str]]
    places: list[int] | None
    """Where the hook's values have the key; None: the key is the row id."""
    triggered: bool
    sql: str
    select: str
    where: str
    computed: list[str]
    """The expressions whose values rqlited computes and stores."""
    virtual: set[str]
    """The names of its virtual generated columns, in lower case."""


class Recorder:
    """``uses``: prepares a statement, and returns what it would use. ``max_bytes``: the largest
    change set."""

    def __init__(
        self,
        db: Any,
        snapshot: Snapshot,
        uses: Callable[[Statement], list[Use]],
        max_bytes: int,
    ) -> None:
        self._db, self._snapshot, self._uses, self._max_bytes = db, snapshot, uses, max_bytes
        self._changes: list[bytes] = []
        self.size = 0
        """Of the change set so far, in bytes."""
        self._committed = 0
        """This many changes belong to transactions that have ended."""
        self._savepoints: list[tuple[str, int]] = []
        self._tables: dict[str, _Table | None] = {}
        self._sequences: set[Row] | None = None
        self._schema: dict[int, Definition] = {}
        self._touched: dict[str, set[Any]] = {}
        self._rolled_back = False
        self._before = (0, 0)
        self.rows = 0
        """How many rows the current statement has changed."""
        self.tables: set[str] = set()
        """The tables of these rows, once it has run."""
        self.nested = False
        """Some of them were changed by a trigger or a foreign key."""
        self.inserted: int | None = None
        """The last row id that it has inserted itself."""
        self.privileged = False
        """The statement is Torpor's own, and may create and write a table with a reserved name."""
        db.preupdate_hook(self._on_change)
        db.set_rollback_hook(self._on_rollback)

    def take(self) -> list[Raw]:
        """The committed changes. Recording begins anew."""
        changes = self._changes[: self._committed]
        self._changes, self._savepoints, self._sequences = [], [], None
        self._committed = self.size = 0
        self._touched = {}
        return [*map(Raw, changes)]

    def schema_changed(self) -> None:
        """Forget what is known of the tables."""
        self._tables = {}

    def add(self, change: Change) -> None:
        """Record a change. Raises :class:`Aborted` if the change set becomes too large."""
        self._changes.append(encode(change))
        self.size += len(self._changes[-1])
        if self.size > self._max_bytes:
            raise self._too_large()

    def before(self, statement: Statement) -> None:
        """This statement is about to run."""
        self.rows, self.nested, self.inserted, self._rolled_back = 0, False, None, False
        if not self._snapshot.writable or statement.verb not in lexer.WRITES:
            return
        self._before = self._snapshot.written, vfs.clock_reads
        if self._sequences is None:
            self._sequences = self._read_sequences()
        if statement.verb in lexer.DDL:
            if self._db.in_transaction and statement.verb in ("alter", "drop"):
                # A savepoint makes full-text tables write what they buffer, under their old names.
                self._query("SAVEPOINT _torpor_; RELEASE _torpor_")
                self._record_rows()
            self._schema = self._read_schema()

    def after(self, statement: Statement, *, succeeded: bool, portable: bool) -> None:
        """It has run. ``portable``: no setting or temporary object of the connection can have
        influenced it. Raises :class:`Aborted`."""
        verb, self.tables = statement.verb, {*self._touched}
        if self._rolled_back:
            self._truncate(self._committed)
        elif verb == "rollback to" and succeeded:
            self._savepoint(statement)
        elif self._snapshot.writable:
            direct = _SEQUENCE in self._touched
            self._touched.pop(_SEQUENCE, None)
            if verb in lexer.DDL:
                self._record_schema(statement)
            elif verb == "pragma header":
                name: Any = lexer.pragma(statement.sql)[0]
                self.add(Header(name, self._query(f"PRAGMA main.{name}")[0][0]))
            tables = [*self._touched]
            if succeeded and portable and self._travels_as_text(statement):
                self._touched = {}
                self.add(Text(statement.sql, [*(statement.args or ())], self._db.changes()))
            self._record_rows()
            if verb in lexer.WRITES:
                self._record_sequences(None if direct else tables)
        if succeeded and verb in ("savepoint", "release"):
            self._savepoint(statement)
        self._touched = {}
        if not self._db.in_transaction:
            self._committed, self._savepoints = len(self._changes), []

    # SQLite's hooks.

    def _on_change(self, change: Any) -> None:
        if change.database_name != "main":
            return
        keys = self._touched.setdefault(change.table_name, set())
        old, new = change.rowid, change.rowid_new
        self.rows += 1
        if change.depth:
            self.nested = True
        elif change.opcode == apsw.SQLITE_INSERT:
            self.inserted = new
        if self.rows * _KEY_BYTES > self._max_bytes:
            return
        keys.add(old)
        keys.add(new)
        if not old and not new:  # so it is for every row of a table WITHOUT ROWID
            try:
                keys.update(filter(None, (change.old, change.new)))
            except (apsw.Error, UnicodeDecodeError):
                keys.add(...)  # the key is not known, so all rows are sent

    def _on_rollback(self) -> None:
        self._rolled_back = True

    # Transactions.

    def _truncate(self, length: int) -> None:
        self.size -= sum(map(len, self._changes[length:]))
        del self._changes[length:]
        self._sequences, self._tables = None, {}

    def _savepoint(self, statement: Statement) -> None:
        *_, last = lexer.tokens(statement.sql)
        name = lexer.unquoted(last).encode().lower().decode()  # SQLite folds only ASCII
        if statement.verb == "savepoint":
            self._savepoints.append((name, len(self._changes)))
            return
        found = max(n for n, (known, _) in enumerate(self._savepoints) if known == name)
        if statement.verb == "rollback to":
            self._truncate(self._savepoints[found][1])
            found += 1
        del self._savepoints[found:]

    # Rows.

    def _query(self, sql: str, args: Sequence[Any] = ()) -> list[Row]:
        return self._db.execute(sql, args).fetchall()

    def _too_large(self) -> Aborted:
        return Aborted(
            "limit-exceeded",
            f"the transaction changes more than {self._max_bytes} bytes of rows "
            "(gateway.max_change): change fewer rows at a time",
        )

    def _table(self, name: str) -> _Table | None:
        """None: the main schema has no such table with rows of its own."""
        if name not in self._tables:
            self._tables[name] = self._describe(name)
        return self._tables[name]

    def _describe(self, name: str) -> _Table | None:
        entries = self._query(
            "SELECT type, sql FROM main.sqlite_schema WHERE tbl_name = ? COLLATE NOCASE "
            "AND (type = 'trigger' OR rootpage AND sql NOT NULL)",
            (name,),
        )
        if "table" not in (kinds := dict[str, str](entries)):
            return None
        table = quoted(name)
        described = self._query(f"PRAGMA main.table_xinfo({table})")
        columns = [column[1] for column in described if not column[6]]
        # Only a table WITHOUT ROWID answers this: it is its own index.
        primary = [one for one in self._query(f"PRAGMA main.index_xinfo({table})") if one[5]]
        if primary:
            key, places = [(one[2], one[4]) for one in primary], [one[1] for one in primary]
        else:
            indexes = self._query(f"PRAGMA main.index_list({table})")
            aliased = not any(index[3] == "pk" for index in indexes)
            taken = {column[1].lower() for column in described}
            names = [column[1] for column in described if column[5] and aliased]
            names += [rowid for rowid in lexer.ROWIDS if rowid not in taken]
            if not names:
                detail = f"the columns rowid, _rowid_ and oid hide the row id of {name}: rename one"
                raise Aborted("sql-refused", detail)
            columns = [names[0], *(column for column in columns if column != names[0])]
            key, places = [(names[0], "BINARY")], None
        where = " AND ".join(f"{quoted(part)} = ? COLLATE {quoted(by)}" for part, by in key)
        select = f"SELECT {','.join(map(quoted, columns))} FROM main.{table}"
        computed = [quoted(column[1]) for column in described if column[6] == _STORED]
        virtual = {column[1].lower() for column in described if column[6] == _VIRTUAL}
        for kind, sql in entries:
            computed += computed_by_index(sql, virtual) if kind == "index" else ()
        triggered = "trigger" in kinds
        return _Table(
            columns, key, places, triggered, kinds["table"], select, where, computed, virtual
        )

    def _record_rows(self) -> None:
        touched, self._touched = self._touched, {}
        if touched and self.rows * _KEY_BYTES > self._max_bytes:
            raise self._too_large()
        for name, keys in touched.items():
            if (table := self._table(name)) is None:
                continue
            if ... in keys:
                self._record_table(name, table)
            elif table.places is None:
                ids = sorted(key for key in keys if type(key) is int)
                for at in range(0, len(ids), _CHUNK):
                    chunk = ids[at : at + _CHUNK]
                    rows = self._read(name, table, [(one,) for one in chunk])
                    self._add_rows(name, table, sorted({*chunk} - {row[0] for row in rows}), rows)
                    self._record_computed(name, table, [(one,) for one in chunk])
            else:
                self._record_by_key(name, table, table.places, keys)

    def _record_by_key(self, name: str, table: _Table, places: list[int], keys: set[Any]) -> None:
        deleted: list[Any] = []
        rows: list[Row] = []
        wanted = {tuple([one[n] for n in places]) for one in keys if type(one) is not int}
        for key in wanted:
            found = self._read(name, table, [key])
            rows += found
            deleted += () if found else key
        self._add_rows(name, table, deleted, rows)
        self._record_computed(name, table, [*wanted])

    def _record_table(self, name: str, table: _Table) -> None:
        self._add_rows(name, table, None, ())
        rows = self._read_exactly(name, table, [*map(quoted, table.columns)], None)
        while chunk := list(islice(rows, _CHUNK)):
            self._add_rows(name, table, [], chunk)
        self._record_computed(name, table, None)

    def _record_computed(self, name: str, table: _Table, keys: list[Row] | None) -> None:
        """For the rows with these keys, or all."""
        if table.computed and keys != []:
            key = [quoted(column) for column, _ in table.key]
            rows = self._read_exactly(name, table, [*key, *table.computed], keys)
            while values := [*chain.from_iterable(islice(rows, _CHUNK))]:
                self.add(Computed(name, table.key, table.computed, values))

    def _add_rows(
        self, name: str, table: _Table, deleted: list[Any] | None, rows: Iterable[Row]
    ) -> None:
        values = [*chain.from_iterable(rows)]
        self.add(Rows(name, table.triggered, table.key, deleted, table.columns, values))

    def _read(self, name: str, table: _Table, keys: list[Row]) -> list[Row]:
        try:
            return self._db.executemany(f"{table.select} WHERE {table.where}", keys).fetchall()
        except UnicodeDecodeError:
            return list(self._read_exactly(name, table, [*map(quoted, table.columns)], keys))

    def _read_exactly(
        self, name: str, table: _Table, columns: list[str], keys: list[Row] | None
    ) -> Iterator[Row]:
        """These expressions for the rows with these keys, or all. A text need not be UTF-8, so it
        is read as bytes."""
        values = ",".join(f"iif(typeof({c}) = 'text', CAST({c} AS BLOB), {c})" for c in columns)
        sql = f"SELECT {values} FROM main.{quoted(name)}"
        texts = ",".join(f"typeof({c}) = 'text'" for c in columns)
        # Two statements, since one might have more columns than SQLite allows.
        both = [
            self._db.execute(f"{select} NOT INDEXED")
            if keys is None
            else self._db.executemany(f"{select} WHERE {table.where}", keys)
            for select in (sql, f"SELECT {texts} FROM main.{quoted(name)}")
        ]
        try:
            for row, flags in zip(*both, strict=True):
                yield tuple([_text(v) if flag else v for v, flag in zip(row, flags, strict=True)])
        finally:
            for cursor in both:
                cursor.close(True)

    def _read_sequences(self) -> set[Row]:
        if self._table(_SEQUENCE) is None:
            return set()
        return {*self._query(f"SELECT rowid, name, seq FROM main.{_SEQUENCE}")}

    def _record_sequences(self, tables: list[str] | None) -> None:
        """The hook does not see what AUTOINCREMENT notes, so the small table is compared.
        ``tables``: those with changed rows; None: the statement has written sequences itself."""
        before, now = self._sequences or set(), self._read_sequences()
        self._sequences = now
        if tables is None:
            self.add(Sequences(None, sorted(now, key=lambda row: row[0])))
        elif self._table(_SEQUENCE) is not None:
            names = {row[1] for row in before ^ now} | {*filter(self._may_count, tables)}
            if not all(isinstance(name, str) for name in names):
                self._record_sequences(None)
            elif names:
                self.add(Sequences([*names], [row for row in now if row[1] in names]))

    def _may_count(self, name: str) -> bool:
        table = self._table(name)
        return table is not None and "AUTOINCREMENT" in table.sql.upper()

    # Definitions.

    def _read_schema(self) -> dict[int, Definition]:
        rows = self._query(
            "SELECT rowid, type, name, tbl_name, rootpage, sql FROM main.sqlite_schema"
        )
        return {row[0]: Definition(*row[1:]) for row in rows}

    def _record_schema(self, statement: Statement) -> None:
        before, now = self._schema, self._read_schema()
        self._schema, self._tables = {}, {}
        dropped = [one for row, one in before.items() if row not in now]
        created = [one for row, one in now.items() if row not in before]
        edited = [
            (before[row].name, one) for row, one in now.items() if before.get(row, one) != one
        ]
        for one in (*created, *(one for name, one in edited if name != one.name)):
            reserved = any(name.lower().startswith(RESERVED) for name in (one.name, one.table))
            if reserved and not self.privileged:
                raise Aborted("sql-refused", f"the name {one.name} is reserved for Torpor")
        analyzes = statement.verb in ("analyze", "pragma optimize")
        analyzes = analyzes and self._snapshot.written + self.rows > self._before[0]
        # New statistics count as a definition, so that other connections load them.
        if dropped or created or edited or analyzes:
            self.add(Schema(dropped, created, edited, _dropped_column(statement, edited)))
        # The hook sees neither CREATE TABLE … AS SELECT nor all of ANALYZE.
        whole = [one.name for one in created if one.type == "table" and one.name != _SEQUENCE]
        if statement.verb in ("analyze", "pragma optimize") or dropped:
            whole += _STATISTICS
        self._touched |= {name: {...} for name in whole}
        for one in created:
            table = self._table(one.table) if one.type == "index" and one.sql else None
            if table is not None and (own := computed_by_index(str(one.sql), table.virtual)):
                self._record_computed(one.table, evolve(table, computed=own), None)
        for _, one in edited:
            self._table(one.name)  # it may hide its row id now
        if not any(map(self._table, self._touched.keys() - whole)):
            self.rows = 0  # the rows of a dropped table need not be sent

    # Large changes.

    def _travels_as_text(self, statement: Statement) -> bool:
        """Whether a statement is large, and every replica would compute the same from its text. It
        has ended here, so it ends there."""
        written, clock_reads = self._before
        large = self.rows > LARGE_ROWS or self._snapshot.written - written > LARGE_BYTES
        if not large or statement.verb not in lexer.DML or vfs.clock_reads != clock_reads:
            return False
        args = statement.args or []
        if len(self._touched) != 1 or self.nested or isinstance(args, dict):
            return False
        if len(encode(statement)) > _TEXT_BYTES or not all(map(is_plain, args)):
            return False
        (name,) = self._touched
        table = self._table(name)
        if table is None or table.triggered or table.computed:
            return False
        words = [*map(str.lower, lexer.tokens(statement.sql))]
        defined = [*map(str.lower, lexer.tokens(table.sql))]
        # Versions of SQLite may round a decimal literal differently, and the authorizer does not
        # see the functions in a default.
        computed = ("default", "(") in pairwise(defined)
        if "returning" in words or computed or not all(map(is_exact, words)):
            return False
        uses = self._uses(statement)
        reads = any(action == apsw.SQLITE_READ for action, *_ in uses)
        if "conflict" in defined or depends_on_plan(statement.verb, words, reads=reads):
            return False
        for action, first, second in uses:
            if action == apsw.SQLITE_FUNCTION and str(second).lower() not in SAME_EVERYWHERE:
                return False
            if action in (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE):
                if first != name and not self._table(str(first)):
                    return False
            if action == apsw.SQLITE_READ and (
                str(first).startswith("sqlite_") or not self._table(str(first))
            ):
                return False
        # After the largest row id, SQLite chooses new ones at random.
        return table.places is not None or not self._read(name, table, [((1 << 63) - 1,)])


def _text(data: bytes) -> str | Ext:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return Ext(RAW_TEXT, data)


def _dropped_column(
    statement: Statement, edited: list[tuple[str, Definition]]
) -> tuple[str, str] | None:
    if statement.verb != "alter" or not edited:
        return None
    tokens = list(lexer.tokens(statement.sql))
    action = tokens[5 if tokens[3] == "." else 3].lower()
    return (edited[0][0], lexer.unquoted(tokens[-1])) if action == "drop" else None


SAME_EVERYWHERE: Final = frozenset(
    """
    abs char coalesce count hex ifnull instr json_extract length lower ltrim max min nullif
    octet_length replace rtrim sign substr substring trim typeof unhex unicode upper zeroblob
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
"""Deterministic functions that have not changed between rqlited's SQLite and ours."""
_GUIDE_THE_PLAN: Final = frozenset({"where", "order", "group", "distinct", "over", "min", "max"})
_EXPONENT: Final = re.compile(r"\d*e\d*|\d{19,}")
"""The token that has a number's exponent, or an integer that may be too large for 64 bits."""


def depends_on_plan(verb: str, words: list[str], *, reads: bool) -> bool:
    """Whether another query plan could give other rows, as that of an older SQLite. The order of a
    scan decides new row ids, who wins a conflict, and the value of a subquery with several rows.
    ``reads``: the statement reads a stored table."""
    if verb != "insert":
        resolves = {("or", "ignore"), ("or", "replace")} & {*pairwise(words)}
        return bool(resolves) or "select" in words or words.count("from") != (verb == "delete")
    if reads and (words.count("select") > 1 or not _GUIDE_THE_PLAN.isdisjoint(words)):
        return True
    # What remains has a choice only if it is a join.
    sources = [False]  # for each open parenthesis: whether a FROM clause has begun in it
    for word in words:
        if word == "join" or (sources[-1] and word in (",", "(")):
            return True
        if word == "(":
            sources.append(False)
        elif word == ")":
            sources.pop()
        elif word in ("from", "where", "select"):
            sources[-1] = word == "from"
    return False


def is_plain(value: Any) -> bool:
    return not isinstance(value, bytes) and value not in (math.inf, -math.inf)


def is_exact(token: str) -> bool:
    """Whether it is anything but a decimal number that no float represents exactly."""
    if _EXPONENT.fullmatch(token):
        return False
    whole, point, fraction = token.partition(".")
    if not point or not fraction.isdecimal() or not (whole or "0").isdecimal():
        return True
    return len(token) < 16 and int(fraction) % 5 ** len(fraction) == 0
