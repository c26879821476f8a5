"""Normalized statements have no values, and are the same for requests that differ only in those."""

from __future__ import annotations

import re
from contextlib import closing, suppress

import apsw
import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.common.sql import lexer
from runtime.common.sql.messages import Statement
from runtime.common.sql.normalization import TEXT_BYTES, Normalized, normalized


def of(sql: str) -> Normalized:
    return normalized([Statement(text, verb) for text, verb in lexer.split(sql, 20_000)])


@pytest.mark.parametrize(
    ("sql", "text"),
    [
        ("select a\n  from t where b = 'it''s' and c=-1.5e+3", "SELECT a FROM t WHERE b = ? AND c=?"),
        ("SELECT x'5ec2e7', 0xC0FFEE, .5, 1.e3, 1_000, TRUE, NULL", "SELECT ?, ?, ?, ?, ?, ?, ?"),
        ("SELECT ?, ?7, :a, @b, $c::d(it's), 'secret'", "SELECT ?, ?, ?, ?, ?, ?"),
        ("SELECT /* secret */ a1 -- secret\nFROM t /* secret", "SELECT a1 FROM t"),
        ("SELECT 0x1e--secret\n, \ufeff7", "SELECT ? , ?"),
        ("DELETE FROM t WHERE a IS NOT NULL", "DELETE FROM t WHERE a IS NOT NULL"),
        ('SELECT "t"."a" AS "b" FROM "t" WHERE a = "secret"', 'SELECT "t"."a" AS "b" FROM "t" WHERE a = ?'),
        ('SELECT 1 IS DISTINCT /**/ FROM "secret"', "SELECT ? IS DISTINCT FROM ?"),
        ('UPDATE "t" SET "a" = "se""cret", [b] = `c`', 'UPDATE "t" SET "a" = ?, [b] = `c`'),
        ("SELECT a FROM t WHERE a IN (1, -2, 'x', NULL)", "SELECT a FROM t WHERE a IN (...)"),
        ("INSERT INTO t VALUES (1, 2),(3, 4), (5, 6)", "INSERT INTO t VALUES (...)"),
        ("INSERT INTO t VALUES (1, date()), (2, date())", "INSERT INTO t VALUES (?, date())"),
        ("CREATE TABLE t (a DEFAULT secret)", "CREATE"),
        ("PRAGMA journal_mode = secret", "PRAGMA"),
        ("EXPLAIN ATTACH secret AS a", "EXPLAIN"),
        ("secret", "?"),
        ("BEGIN; DELETE FROM t WHERE a = 1; DELETE FROM t WHERE a = 2; END", "BEGIN; DELETE FROM t WHERE a = ?; COMMIT"),
        ("SELECT [\x1b[2J\u202e]", "SELECT [\ufffd[2J\ufffd]"),
    ],
)  # fmt: skip
def test_a_normalized_text_has_names_and_no_values(sql: str, text: str) -> None:
    assert of(sql).text == text


def test_statement_shape_leaks_no_word_of_a_badly_quoted_value() -> None:
    shape = of("""SELECT "t".a, [b] FROM t WHERE name = 'O'Brien 7 Élan' OR c = secret""").shape
    assert shape == "SELECT _._, _ FROM _ WHERE _ = ?_ ? _?"


@pytest.mark.parametrize("row", ["(-1, NULL, x'00', 'a')", '("a")'])
def test_bulk_insert_has_the_same_id_wherever_its_text_is_truncated(row: str) -> None:
    texts = [f"INSERT INTO t VALUES{' ' * n}{', '.join([row] * 1000)}" for n in range(1, 30)]
    assert {of(sql) for sql in texts} == {of(f"INSERT INTO t VALUES {row}")}


def test_long_texts_are_cut_and_keep_their_own_ids() -> None:
    first, second = (of(f"SELECT {'é, ' * 1000} a FROM {table}") for table in "tu")
    assert (first.text == second.text, first.id == second.id) == (True, False)
    assert len(first.text.encode()) <= TEXT_BYTES


_PIECES = st.sampled_from([
    *"'\"`[](),.-+*/=?x1eta\n\0 ", "$a(", "--", "/*", "*/", " IS DISTINCT FROM ", " AS ", " FROM t",
    " IN ", "secret", "4711", "'secret'", '"secret"',
])  # fmt: skip


@given(st.lists(_PIECES, max_size=8).map("".join))
def test_normalized_text_contains_no_value_that_the_statement_returns(expression: str) -> None:
    sql = f"SELECT {expression}"
    with closing(apsw.Connection(":memory:")) as db, suppress(apsw.Error, ValueError):
        db.config(apsw.SQLITE_DBCONFIG_DQS_DML, 1)
        db.execute("CREATE TABLE t (a)")
        returned = re.findall("secret|4711", str(db.execute(sql).fetchall()))
        # The same word may also be an alias, which is a name.
        assert all(of(sql).text.count(value) < sql.count(value) for value in returned)
