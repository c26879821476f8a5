"""Which functions a statement calls. The server's version of SQLite gives the expected values."""

from __future__ import annotations

from contextlib import closing

import apsw
import pytest

from torpor.dbapi_functions import called

NAMES = ("lower", "like", "glob", "regexp", "match", "->", "->>", "current_date", "log")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT LoWeR /* ' */ -- \"\n ('a')",
        "SELECT \"lower\"('a')",
        "SELECT [lower]('a'), `log`(2)",
        "SELECT 'it''s'||lower('a')",
        "SELECT 1. + lower('a')",
        "SELECT 'a' NOT LIKE 'b' ESCAPE '!'",
        "SELECT 'a'GLOB'b', 'a' regexp 'b', 'a' MATCH 'b'",
        "SELECT ?1LIKE'a'",
        "SELECT 1 WHERE 1. LIKE 'a'",
        "SELECT '{}'->'a'",
        "SELECT '{}'->>'a'",
        "SELECT current_date",
        "SELECT 'lower(a) LIKE', \"like\", lower -- glob\n FROM log",
        "INSERT INTO log (lower) VALUES (1)",
        "INSERT INTO main.log (lower) VALUES (lower('a'))",
        "CREATE TABLE IF NOT EXISTS log (a REFERENCES log (a))",
    ],
)
def test_the_functions_that_sqlite_calls_are_found_in_the_text(sql: str) -> None:
    calls = set[str]()
    with closing(apsw.Connection("")) as db:
        db.execute('CREATE TABLE log (lower, "like"); INSERT INTO log VALUES (1, 2)')
        for name in NAMES:
            for count in (0, 1, 2, 3):
                db.create_scalar_function(name, lambda *_, name=name: calls.add(name), count)
        db.execute(sql, ["a"] * sql.count("?")).fetchall()
    assert {name.lower() for name in called(sql)}.intersection(NAMES) == calls
