"""The worker splits and classifies texts as SQLite does."""

from __future__ import annotations

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.common.sql import lexer
from tests.common.sql.database import plain

STATEMENTS = [
    "SELECT ';', \"a\", [a], `a` FROM t /* ; */",
    "VALUES ('it''s; -- not a comment')",
    "WITH x(a) AS (SELECT 1), \"insert\" AS MATERIALIZED (SELECT ')') SELECT * FROM x",
    "WITH x AS (SELECT (1)) REPLACE INTO t SELECT * FROM x",
    "with recursive x(a) as (values (1)) delete from t -- ;\n",
    "UPDATE t SET a = 4 / 2 - 1",
    "CREATE TRIGGER IF NOT EXISTS g AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; DELETE FROM t; /**/ end",
    "EXPLAIN QUERY PLAN SELECT 1",
    "PRAGMA main.user_version = -1",
    "PRAGMA table_info(t)",
]
BETWEEN = [";", " ; ", ";;", "; -- c\n", ";/* c */", ";\ufeff", ";\r\n"]


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(STATEMENTS), st.sampled_from(BETWEEN)), min_size=1))
def test_texts_are_split_and_classified_as_by_sqlite(parts: list[tuple[str, str]]) -> None:
    script = "".join(sql + between for sql, between in parts)
    writes: list[bool] = []
    with closing(plain()) as connection:
        connection.execute("CREATE TABLE t (a)")
        cursor = connection.cursor()
        cursor.exec_trace = lambda traced, *_: (
            (traced.has_vdbe and writes.append(not traced.is_readonly)) or True
        )
        cursor.execute(script).fetchall()
    found = lexer.split(script, 1000)
    assert [sql.strip() for sql, _ in found] == [sql.strip() for sql, _ in parts]
    # A definition that is there already writes nothing.
    for (_, verb), write in zip(found, writes, strict=True):
        assert (verb in lexer.WRITES) == write or verb == "create"


@pytest.mark.parametrize(
    ("sql", "verb"),
    [
        ("CREATE UNIQUE INDEX IF NOT EXISTS temp.i ON t (v)", "create temp"),
        ('CREATE TABLE "temp".t (v)', "create temp"),
        ("CREATE VIEW v AS SELECT temp.x FROM readings temp", "create"),
    ],
)
def test_object_is_temporary_only_if_its_own_name_has_the_temp_schema(sql: str, verb: str) -> None:
    assert lexer.verb(sql) == verb
