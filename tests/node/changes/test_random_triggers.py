"""Reverts under random triggers that write a virtual table, and constraints that are added later.

A revert either fails, or leaves what plain SQLite has if the wrong write has changed only the rows
that were left out. With the usual triggers, the virtual table must not be the reason for a failure.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from random import Random
from typing import Any, NamedTuple

import pytest
from hypothesis import event, given, note
from hypothesis import strategies as st

from tests.common.sql.database import plain
from tests.node.changes.logged import Logged, Rejected, logged


class Index(NamedTuple):
    """The virtual table ``v``. In the statements, ``{0}`` stands for a row of ``d``."""

    module: str
    add: str = "INSERT INTO v (rowid, a, b) SELECT {0}.rowid, {0}.a, {0}.b WHERE 1"
    remove: str = "DELETE FROM v WHERE rowid = {0}.rowid"
    select: str = "SELECT d.id, v.a, v.b FROM v LEFT JOIN d ON d.rowid = v.rowid"
    edit: str = ""
    """How the program itself changes the document of the row with an id, if it can."""


EDIT = "UPDATE v SET b = {value} WHERE rowid = (SELECT rowid FROM d WHERE id = {id})"
FORGET = "INSERT INTO v (v, rowid, a, b) SELECT 'delete', {0}.rowid, {0}.a, {0}.b WHERE 1"
WORDS = "SELECT id, term, col FROM words LEFT JOIN d ON d.rowid = doc"
INDEXES = [
    Index("fts5(a, b)", edit=EDIT),
    Index("fts4(a, b)", edit=EDIT),
    Index("fts5(a, b, content=d)", remove=FORGET, select=WORDS),
    Index("fts5(a, b, content='', columnsize=0, detail=none)", remove=FORGET, select=WORDS),
    Index("fts5(a, b, content='', contentless_delete=1)", select=WORDS),
    Index("fts5(a, b UNINDEXED, content='', contentless_delete=1, contentless_unindexed=1)"),
    Index(
        "fts5(id UNINDEXED, a, b)",
        add="INSERT INTO v SELECT {0}.id, {0}.a, {0}.b WHERE 1",
        remove="DELETE FROM v WHERE id = {0}.id",
        select="SELECT * FROM v",
        edit="UPDATE v SET b = {value} WHERE id = {id}",
    ),
    Index(
        "vec0(a float[1], b integer, chunk_size=8)",
        add="INSERT INTO v (rowid, a, b) SELECT {0}.rowid, json_array({0}.a), {0}.b WHERE 1",
        edit=EDIT,
    ),
    Index(
        "rtree(id, a, top, +b)",
        add="INSERT INTO v SELECT {0}.id, {0}.a, {0}.a, {0}.b WHERE 1",
        remove="DELETE FROM v WHERE id = {0}.id",
        select="SELECT * FROM v",
    ),
]
USUAL_UPDATES = [
    "UPDATE ON d BEGIN {remove}; {add}; END",
    "UPDATE OF a, b ON d BEGIN {remove}; {add}; END",
]
ODD_UPDATES = [
    "UPDATE ON d BEGIN {remove}; END",
    "UPDATE ON d BEGIN {remove} AND new.c % 2; END",
    "UPDATE ON d BEGIN {remove}; {add} AND new.c % 2; END",
    "UPDATE OF c ON d BEGIN {remove}; {add}; END",
    "UPDATE ON d WHEN new.a > old.a BEGIN {remove}; {add}; END",
]
ROWS = 6


def random_schema(chance: Random, index: Index, *, is_usual: bool) -> str:
    update = chance.choice(USUAL_UPDATES + ([] if is_usual else ODD_UPDATES))
    script = f"""CREATE TABLE d (id {chance.choice(["INTEGER", "INT"])} PRIMARY KEY, a, b, c);
        CREATE VIRTUAL TABLE v USING {index.module};
        CREATE VIRTUAL TABLE words USING fts5vocab(v, instance);
        CREATE TRIGGER added AFTER INSERT ON d BEGIN {{add}}; END;
        CREATE TRIGGER removed AFTER DELETE ON d BEGIN {{remove}}; END;
        CREATE TRIGGER updated AFTER {update};
        INSERT INTO d VALUES {", ".join(str((n, n, 10 + n, 20 + n)) for n in range(2, ROWS))}"""
    return script.format(add=index.add.format("new"), remove=index.remove.format("old"))


def random_write(chance: Random, row: int, values: Iterator[int], edit: str) -> str:
    """Return a statement for one row. All values are new, so a write never sets a value again."""
    a, b, c = itertools.islice(values, 3)
    return chance.choice(
        [
            f"INSERT INTO d VALUES ({row}, {a}, {b}, {c}) ON CONFLICT DO NOTHING",
            f"DELETE FROM d WHERE id = {row}",
            f"UPDATE d SET {chance.choice('abc')} = {a} WHERE id = {row}",
            edit.format(value=a, id=row) or f"UPDATE d SET a = {a}, b = {b} WHERE id = {row}",
        ]
    )


def read(index: Index, select: Callable[[str], Iterable[Any]]) -> list[list[str]]:
    return [sorted(map(repr, select(sql))) for sql in ("SELECT * FROM d", index.select)]


def write_all(db: Logged, statements: Iterable[str]) -> list[str]:
    """Return the statements that have changed something. A revert cannot know of the others."""
    effective: list[str] = []
    for sql in statements:
        effect = db.effects[db.write(sql)]
        if db.error is None and (effect.tables or effect.virtual or effect.schema):
            effective.append(sql)
    return effective


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_revert_of_a_virtual_table_agrees_with_sqlite_or_fails(seed: int) -> None:
    chance, values = Random(seed), itertools.count(100)
    index = chance.choice(INDEXES)
    # An index is corrupt once it has forgotten words that it did not have.
    is_usual = index.remove == FORGET or chance.random() < 0.4
    edit = "" if is_usual else index.edit

    def writes(count: int) -> dict[int, str]:
        rows = chance.sample(range(1, ROWS + 1), count)
        return {row: random_write(chance, row, values, edit) for row in rows}

    with logged() as db, closing(plain()) as oracle:
        schema = random_schema(chance, index, is_usual=is_usual)
        earlier = write_all(db, [schema, *writes(3).values()])
        assert earlier[0] == schema
        wrong = writes(chance.randint(1, 4))
        target = db.write(";".join(wrong.values()))
        assert db.error is None
        check = f"ALTER TABLE d ADD CONSTRAINT later CHECK (a != {chance.randint(1, ROWS)})"
        later = write_all(db, [*writes(chance.randint(0, 4)).values(), check])
        skip = chance.random() < 0.6
        batch = range(target - 1, target + 2) if chance.random() < 0.25 else None
        note(f"{';'.join(earlier)}\n{wrong=}\n{later=}\n{skip=}, {batch=}")
        try:
            reverted = db.revert(target, skip=skip, batch=batch)
        except Rejected as rejected:
            check_rejection(rejected, is_usual=is_usual, skip=skip)
            return
        event("rows were left out" if reverted.skipped else "reverted")
        left_out = {row.key["id"] for row in reverted.skipped}
        oracle.execute(";".join([*earlier, *(wrong[row] for row in left_out), *later])).fetchall()
        assert read(index, db.select) == read(index, oracle.execute)
        assert db.select("PRAGMA integrity_check") == [("ok",)]


def check_rejection(rejected: Rejected, *, is_usual: bool, skip: bool) -> None:
    if "other requests at its position" in str(rejected):
        return
    assert rejected.type == "conflict"
    if "skip the conflicts" in str(rejected):
        assert not skip
    else:
        assert not is_usual, rejected
