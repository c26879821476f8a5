"""libSQL's vector functions and indexes, beside a local libSQL database."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import libsql
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.common.pages.replica import Sandbox, replica_with_sandbox, request, rows_of
from tests.common.sql.database import plain
from tests.common.sql.movies import MOVIES

CONVERTERS = ("vector", "vector32", "vector64", "vector1bit", "vector8", "vector16", "vectorb16")
LIBSQL: Any = libsql.connect(":memory:")
OURS = plain()

elements = st.integers(-99_999, 99_999).map(lambda number: number / 997)
vectors = st.lists(elements, min_size=2, max_size=20, unique=True)


def both(sql: str, *arguments: Any) -> tuple[Any, Any]:
    return OURS.execute(sql, arguments).get, LIBSQL.execute(sql, arguments).fetchone()[0]


@pytest.mark.slow
@given(vectors, st.sampled_from(CONVERTERS), st.sampled_from(CONVERTERS))
def test_vectors_are_converted_as_in_libsql(vector: list[float], first: str, second: str) -> None:
    # libSQL does not initialize the padding of a blob, so each side also reads the other's.
    ours, theirs = both(f"SELECT {second}({first}(?))", json.dumps(vector))
    assert len(ours) == len(theirs)
    exact = {*both("SELECT vector64(?)", ours), *both("SELECT vector64(?)", theirs)}
    assert len(exact) == 1
    ours, theirs = both("SELECT vector_extract(?)", ours)
    assert ours == theirs


@pytest.mark.slow
@given(vectors, vectors, st.sampled_from(CONVERTERS), st.sampled_from(["cos", "l2"]))
def test_distances_are_those_of_libsql(
    first: list[float], second: list[float], converter: str, metric: str
) -> None:
    metric = "cos" if converter == "vector1bit" else metric
    texts = (json.dumps(vector) for vector in zip(*zip(first, second, strict=False), strict=True))
    ours, theirs = both(f"SELECT vector_distance_{metric}({converter}(?), {converter}(?))", *texts)
    assert ours == pytest.approx(theirs, rel=1e-5, abs=1e-5)


@pytest.mark.parametrize(
    "expression",
    [
        "vector('[]')",
        "vector(' [ 1e3 , -.5, +2. ] ')",
        "vector16('[1e9, -1e9, 65519, 1e-9]')",
        "vector_extract('[1e20, 0.00001, 1234565, 1e39]')",
        "vector_extract(vector8('[2, 2]'))",
        "vector_distance_cos('[0, 0]', '[1, 2]')",
        "libsql_vector_idx(x'00', 'metric=l2')",
    ],
)
def test_unusual_values_give_the_results_of_libsql(expression: str) -> None:
    ours, theirs = both(f"SELECT {expression}")
    assert ours == theirs


@pytest.mark.parametrize(
    "expression",
    [
        *(f"vector({value})" for value in ("NULL", "1", "1.5", "x'000009'")),
        *(f"vector('{text}')" for text in ("1", "[1", "[1] 2", "[1,,2]", "[nan]", "[1_0]")),
        "vector_distance_cos('[1]', '[1,2]')",
        "vector_distance_cos('[1]', vector64('[1]'))",
        "vector_distance_l2(vector1bit('[1]'), vector1bit('[1]'))",
    ],
)
def test_invalid_values_give_the_errors_of_libsql(expression: str) -> None:
    with pytest.raises(apsw.SQLError) as ours:
        OURS.execute(f"SELECT {expression}")
    with pytest.raises(ValueError, match="vector") as theirs:
        LIBSQL.execute(f"SELECT {expression}").fetchall()
    assert str(ours.value) in str(theirs.value)


@pytest.fixture
def movies(tmp_path: Path) -> Iterator[tuple[Sandbox, Any]]:
    """A session of Torpor and a connection of libSQL, which both have :data:`MOVIES`."""
    with (
        replica_with_sandbox(tmp_path / "db") as (_, sandbox),
        closing(libsql.connect(":memory:", isolation_level=None)) as oracle,
    ):
        for sql in MOVIES:
            oracle.execute(sql)
        assert sandbox.write(request(*MOVIES)).outcomes[0].error is None
        yield sandbox, oracle


def test_search_finds_the_nearest_rows_by_libsqls_distances(movies: tuple[Sandbox, Any]) -> None:
    """libSQL's own search is approximate and random, and misses rows even in this table."""
    sandbox, oracle = movies
    joined = "SELECT title FROM vector_top_k({}) JOIN movies ON movies.rowid = id".format
    nearest = "SELECT title FROM movies WHERE e NOT NULL {} ORDER BY vector_distance_{}".format
    searches = {
        joined("'by_angle', '[2,0.1,0]', 3"): nearest("", "cos(e, '[2,0.1,0]') LIMIT 3"),
        joined("'main.by_length', vector('[2,0,1]'), 2.0"): nearest("", "l2(e, '[2,0,1]') LIMIT 2"),
        joined("'recent', '[1,0,0]', 9"): nearest("AND year > 2000", "cos(e, '[1,0,0]')"),
        joined("'recent', '[1,0,0]', 0"): "SELECT 1 WHERE false",
        "SELECT * FROM vector_top_k('of_keyed', vector64('[1,9]'), 1)": "SELECT 'y'",
    }
    for change in (
        "DELETE FROM movies WHERE false",
        "DELETE FROM movies WHERE title = 'b'",
        "UPDATE movies SET e = '[3,1,1]' WHERE year > 2020",
    ):
        oracle.execute(change)
        assert sandbox.write(request(change)).outcomes[0].error is None
        for search, exact in searches.items():
            assert rows_of(sandbox.read(search)) == oracle.execute(exact).fetchall(), search


@pytest.mark.parametrize(
    ("sql", "text"),
    [
        (
            "INSERT INTO movies (e) VALUES ('[1,2,3]'), ('[1,2]')",
            "dimensions are different: 2 != 3",
        ),
        ("UPDATE movies SET e = vector64('[1,2,3]')", "type differs from column type: 2 != 1"),
        ("SELECT * FROM vector_top_k('by_angle', '[1]', 1)", "dimensions are different: 1 != 3"),
        ("SELECT * FROM vector_top_k('by_angle', '[1,2,3]', -1)", "non-negative integer"),
        ("SELECT * FROM vector_top_k('by_angle', '[1,2,3]')", "got 2 parameters, expected 3"),
        ("SELECT * FROM vector_top_k('none', '[1,2,3]', 1)", "vector index(search)"),
        ("CREATE INDEX i ON movies (libsql_vector_idx(title))", "unexpected vector column type"),
        ("CREATE INDEX i ON movies (libsql_vector_idx(e), year)", "exactly one column"),
        ("CREATE INDEX i ON movies (libsql_vector_idx(e, 'metric=dot'))", "invalid parameter"),
    ],
)
def test_invalid_use_of_an_index_gives_the_error_of_libsql(
    movies: tuple[Sandbox, Any], sql: str, text: str
) -> None:
    sandbox, oracle = movies
    with pytest.raises(ValueError, match="vector") as theirs:
        oracle.execute(sql).fetchall()
    ours = sandbox.write(request(sql)).outcomes[0].error
    assert ours is not None
    assert text in ours.detail
    assert text in str(theirs.value)
    assert rows_of(sandbox.read("SELECT count(*) FROM movies")) == [(5,)]


def test_search_can_take_its_vector_from_another_table(movies: tuple[Sandbox, Any]) -> None:
    sandbox, _ = movies  # libSQL crashes on this
    sql = "SELECT title, id FROM movies, vector_top_k('by_angle', e, 1) WHERE year < 2020"
    assert rows_of(sandbox.read(sql)) == [("a", 1), ("b", 2), ("c", 3)]


def test_index_follows_changes_of_its_table(movies: tuple[Sandbox, Any]) -> None:
    sandbox, _ = movies
    changes = request(
        "DELETE FROM movies",
        "ALTER TABLE movies RENAME TO films",
        "ALTER TABLE films ALTER COLUMN e TO v F32_BLOB(2)",
        "INSERT INTO films (v) VALUES ('[1,0]'), ('[0,1]')",
        "SELECT id FROM vector_top_k('by_angle', '[1,5]', 1)",
    )
    assert rows_of(sandbox.write(changes)) == [(2,)]
    assert rows_of(sandbox.read("PRAGMA integrity_check")) == [("ok",)]
