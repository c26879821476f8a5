"""Random writes on odd schemas with few keys, beside plain SQLite.

Every inserted row has a new value in its column ``serial_no``. That shows when a key names another row,
which the product has to find out by other means.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

import apsw
import pytest
from hypothesis import given, note
from hypothesis import strategies as st

from runtime.node.changes.feed import changes_of
from runtime.sandbox.session import effects
from tests.common.sql.database import plain
from tests.node.changes.logged import Logged, Rejected, logged

TYPES = [
    "",
    "INT",
    "INTEGER",
    "REAL",
    "TEXT",
    "NUMERIC",
    "BLOB",
    "TEXT COLLATE NOCASE",
    "COLLATE RTRIM",
]
ODD = [
    "0",
    "-1",
    "1.0",
    "2.5",
    "'1'",
    "'A'",
    "'a '",
    "''",
    "x'00'",
    "x''",
    "NULL",
    "9007199254740993",
    "1e18",
    "9e999",
]
VALUES = [*["1", "2", "3", "'a'"] * 4, *ODD]

Key = tuple[str, tuple[Any, ...]]
"""A table, and the ``repr`` of each value of a row's key."""


class State(NamedTuple):
    rows: dict[Key, dict[str, str]]
    """The ``repr`` of each value, so that 1 and 1.0 differ."""
    rowids: dict[Key, int]
    parents: dict[Key, str]
    """For each child, ``serial_no`` of its parent."""


class Schema(NamedTuple):
    script: str
    keys: dict[str, list[str]]
    has_foreign_key: bool
    has_trigger: bool


def random_schema(chance: Random) -> Schema:
    keys, script, has_foreign_key = dict[str, list[str]](), list[str](), False
    for table in "pq":
        columns = [
            f"{name} {chance.choice(TYPES)}{chance.choice([''] * 5 + [' UNIQUE'])}"
            for name in "abc"
        ]
        key, constraints = chance.choice([[], ["a"], ["a"], ["b", "a"]]), list[str]()
        if key == ["a"] and chance.random() < 0.5:
            columns[0] = f"a INTEGER PRIMARY KEY{chance.choice(['', '', ' DESC'])}"
        elif key:
            endings = ["", "", " DESC"] + [" COLLATE NOCASE"] * (table == "q")
            constraints = [f"PRIMARY KEY ({', '.join(k + chance.choice(endings) for k in key)})"]
        if table == "q" and keys["p"] == ["a"] and chance.random() < 0.6:
            action = chance.choice(["CASCADE", "SET NULL"])
            columns[2], has_foreign_key = (
                f"c REFERENCES p ON UPDATE CASCADE ON DELETE {action}",
                True,
            )
        columns += [
            "serial_no",
            *chance.choice([[], [], [], ["g REAL AS (length(b)) STORED"], ["g AS (length(b))"]]),
        ]
        chance.shuffle(columns)
        ending = " WITHOUT ROWID" if key and chance.random() < 0.4 else ""
        script.append(f"CREATE TABLE {table} ({', '.join(columns + constraints)}){ending}")
        keys[table] = key or ["rowid"]
    if has_trigger := chance.random() < 0.3:
        event = chance.choice(["INSERT", "DELETE", "UPDATE"])
        script.append(
            f"CREATE TRIGGER t AFTER {event} ON p BEGIN UPDATE q SET b = 2 WHERE b = 1; END"
        )
    return Schema(";".join(script), keys, has_foreign_key, has_trigger)


def random_statement(chance: Random, serial: Iterator[int]) -> str:
    def value() -> str:
        return chance.choice(VALUES)

    table, column = chance.choice("pq"), chance.choice("abc")
    clause = chance.choice(["", " OR REPLACE", " OR IGNORE", " OR FAIL"])
    where = chance.choice(["", *[f" WHERE {chance.choice('abc')} {op} {value()}" for op in "==>"]])
    rows = (
        f"({value()}, {value()}, {value()}, {next(serial)})" for _ in range(chance.randint(1, 3))
    )
    insert = f"INSERT{clause} INTO {table} (a, b, c, serial_no) VALUES {', '.join(rows)}"
    weights = {
        insert: 30,
        f"{insert} ON CONFLICT DO UPDATE SET c = excluded.c": 8,
        f"UPDATE{clause} {table} SET {column} = {value()}{where}": 30,
        f"UPDATE{clause} {table} SET a = b, b = a{where}": 5,
        f"DELETE FROM {table}{where}": 12,
        f"SAVEPOINT s; DELETE FROM {table}; {insert}; ROLLBACK TO s; RELEASE s": 4,
        f"ALTER TABLE {table} ADD x{next(serial)} {chance.choice(TYPES)} DEFAULT {value()}": 2,
        "VACUUM": 0.5,
    }
    return chance.choices([*weights], [*weights.values()])[0]


def read(schema: Schema, select: Callable[[str], Iterable[Any]]) -> State:
    state, keys = State({}, {}, {}), dict[str, Key]()
    for table, key in schema.keys.items():
        names = [name for (name,) in select(f"SELECT name FROM pragma_table_info('{table}')")]
        ((without_rowid,),) = select(f"SELECT wr FROM pragma_table_list('{table}')")
        terms = ", ".join(["0" if without_rowid else "rowid", *key, *names])
        for rowid, *values in select(f"SELECT {terms} FROM {table}"):
            of_key = values[: len(key)]
            at = table, tuple(map(repr, of_key + [rowid] * (None in of_key)))
            state.rows[at] = dict(zip(names, map(repr, values[len(key) :]), strict=True))
            state.rowids[at], keys[state.rows[at]["serial_no"]] = rowid, at
    joined = "SELECT q.serial_no, p.serial_no FROM q JOIN p ON p.a = +q.c"
    for child, parent in select(joined) if schema.has_foreign_key else ():
        state.parents[keys[repr(child)]] = repr(parent)
    return state


def changed_cells(before: State, after: State) -> set[tuple[Key, str]]:
    """Return the columns in which two states differ, ignoring the defaults of added ones. All
    columns of a row differ if it was inserted, deleted or replaced."""
    cells: set[tuple[Key, str]] = set()
    for at in before.rows.keys() | after.rows.keys():
        old, new = before.rows.get(at, {}), after.rows.get(at, {})
        is_same_row = old.get("serial_no") == new.get("serial_no")
        columns = old.keys() & new.keys() if is_same_row else old.keys() | new.keys()
        cells |= {(at, c) for c in columns if not is_same_row or old[c] != new[c]}
    return cells


def check_feed(db: Logged, schema: Schema, before: State, after: State) -> None:
    """A mirror that applies the last write's changes has the same rows as the database."""
    mirror = dict(before.rows)
    for change in db.changes():
        if change.op == "reload":
            mirror = {at: row for at, row in mirror.items() if change.table not in (None, at[0])}
            mirror |= {at: row for at, row in after.rows.items() if change.table in (None, at[0])}
            continue
        assert change.table is not None
        at = change.table, tuple(map(repr, (change.key or {}).values()))
        old = mirror.pop(at, {})
        assert old.items() >= {c: repr(v) for c, v in (change.old or {}).items()}.items()
        if change.op != "delete":
            mirror[at] = old | {c: repr(v) for c, v in (change.row or {}).items()}
    assert mirror == after.rows


class Step(NamedTuple):
    index: int
    before: State
    after: State
    is_plain: bool
    """Its rows were recorded, and none of its statements was rolled back. Otherwise a revert may
    take an updated row for a replaced one."""


def loosely(at: Key) -> str:
    """Return a text that is the same for all keys that some collation or affinity finds equal."""
    return repr(at).lower().replace(" ", "").replace(".0", "").replace("1e+18", str(10**18))


def has_conflict(schema: Schema, wrong: Step, later: list[Step]) -> bool:
    """Return whether a later write may be in the way of a revert, apart from unique indexes."""
    own = {(loosely(at), column) for at, column in changed_cells(wrong.before, wrong.after)}
    own_rows = {at for at, _ in own}
    for step in later:
        for at, column in changed_cells(step.before, step.after):
            by_row = (
                schema.has_trigger or not (wrong.is_plain and step.is_plain) or column[0] == "x"
            )
            if (loosely(at), column) in own or (by_row and loosely(at) in own_rows):
                return True
            is_reference = column == ("a" if at[0] == "p" else "c") or not (
                step.is_plain and wrong.is_plain
            )
            if schema.has_foreign_key and is_reference:
                return True
    return False


def check_rejection(rejected: Rejected, *, skip: bool, is_expected: bool) -> None:
    assert rejected.type == "conflict"
    if "altered or dropped" not in str(rejected):  # VACUUM may have renumbered its rows.
        assert not skip
        assert is_expected or "UNIQUE" in str(rejected), rejected


def check_late_revert(
    db: Logged, schema: Schema, wrong: Step, later: list[Step], *, skip: bool
) -> bool:
    """Return whether the revert has changed the database."""
    last = (later or [wrong])[-1].after
    try:
        reverted = db.revert(wrong.index, skip=skip)
    except Rejected as rejected:
        check_rejection(rejected, skip=skip, is_expected=has_conflict(schema, wrong, later))
        return False
    now = read(schema, db.select)
    check_feed(db, schema, last, now)
    undone = changed_cells(last, now)
    overwritten = {cell for step in later for cell in changed_cells(step.before, step.after)}
    # A row with NULL in its key is known by its row id, which may be a new one.
    if not reverted.renumbered:
        assert not undone & overwritten
        own = changed_cells(wrong.before, wrong.after)
        original = {cell for cell in undone if cell[1] in {c for at, c in own if at == cell[0]}}
        assert all(column[0] == "x" for _, column in undone - original)
        assert reverted.skipped_rows or original == own
        for at, column in original:
            assert now.rows.get(at, {}).get(column) == wrong.before.rows.get(at, {}).get(column)
        for at, parent in now.parents.items():
            expected = (
                wrong.before.parents.get(at)
                if (at, "c") in own and not reverted.skipped_rows
                else None
            )
            assert parent == (expected or parent)
            assert parent in (wrong.before.parents.get(at), last.parents.get(at))
    assert db.select("PRAGMA foreign_key_check") == []
    return bool(undone) or bool(db.effects[-1].tables)


@pytest.mark.slow
@given(st.integers(0, 2**32), st.sampled_from([0, 2, 10_000, 10_000]))
def test_feed_dry_runs_and_reverts_agree_with_sqlite(seed: int, recorded: int) -> None:
    """With few ``recorded`` rows, reverts compare past states."""
    chance, serial = Random(seed), itertools.count(100)
    schema = random_schema(chance)
    with patch.object(effects, "_EVENTS", recorded), logged() as db, closing(plain()) as oracle:
        note(schema.script)
        db.write(schema.script)
        oracle.execute(schema.script)
        state, steps = read(schema, db.select), list[Step]()
        for _ in range(20):
            count = chance.choice([1, 1, 2, 3])
            note(sql := "; ".join(random_statement(chance, serial) for _ in range(count)))
            preview = db.dry_run(sql)
            index, saved = db.write(sql), oracle.serialize("main")
            effect = db.effects[index]
            if not (effect.reload or effect.schema):
                assert preview.changes == changes_of(effect)
            with suppress(apsw.Error):
                oracle.execute(sql)
            oracle.execute("ROLLBACK" if oracle.in_transaction else "")
            after = read(schema, db.select)
            assert after == read(schema, oracle.execute)
            check_feed(db, schema, state, after)
            if effect.tables and not effect.schema and chance.random() < 0.1:
                note("-- revert that")
                db.revert(index)
                assert read(schema, db.select) == state
                check_feed(db, schema, after, state)
                oracle.deserialize("main", saved)
                continue
            is_plain = not (effect.reload or db.error or "ROLLBACK" in sql)
            steps.append(Step(index, state, after, is_plain))
            state = after

        for place in chance.sample(range(len(steps)), len(steps)):
            effect = db.effects[steps[place].index]
            if effect.tables and not effect.schema:
                skip = chance.random() < 0.2
                note(f"-- revert write {steps[place].index}, {skip=}")
                if check_late_revert(db, schema, steps[place], steps[place + 1 :], skip=skip):
                    break
