"""TPC-H for ``python -m tests.bench app``. The repository has neither its data nor its queries.

The packages of ``configs/lock/tpch.txt`` are installed when the benchmark runs. tpchgen-cli makes
the data, and DuckDB's extension has the schema and the 22 queries. They get a directory of their
own, because the extension needs another DuckDB than the tests do."""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import apsw
import psycopg
from attrs import frozen

from tests.bench.systems import HERE, output_of

_KEYS: Final = {
    "customer": "c_custkey",
    "lineitem": "l_orderkey, l_linenumber",
    "nation": "n_nationkey",
    "orders": "o_orderkey",
    "part": "p_partkey",
    "partsupp": "ps_partkey, ps_suppkey",
    "region": "r_regionkey",
    "supplier": "s_suppkey",
}
_INDEXES: Final = (
    "customer (c_nationkey)",
    "lineitem (l_partkey, l_suppkey)",
    "lineitem (l_suppkey)",
    "orders (o_custkey)",
    "orders (o_orderdate)",
    "partsupp (ps_suppkey)",
)
_REWRITES: Final = (
    (r"\bDECIMAL\(15,2\)", "DOUBLE PRECISION"),
    (r"\bBIGINT\b", "INTEGER"),
    (r"\b(DATE|VARCHAR)\b", "TEXT"),
    (r"CAST\(('[-0-9]+') AS date\)", r"\1"),
    (r"\bdate ('[-0-9]+')", r"\1"),
    (r"extract\(year FROM (\w+)\)", r"substr(\1, 1, 4)"),
    (r"substring\((\w+) FROM 1 FOR 2\)", r"substr(\1, 1, 2)"),
    (r"count\(o_orderkey\)", r"\g<0> AS c_count"),
    (r"c_orders \(c_custkey,\s+c_count\)", "c_orders"),
)
"""Turn DuckDB's SQL into SQL that both SQLite and PostgreSQL run. Dates become ISO texts."""
_DESCRIBE: Final = """
import json, pathlib, sys
sys.path.insert(0, sys.argv[1])
import duckdb
(extension,) = pathlib.Path(sys.argv[1]).rglob("tpch.duckdb_extension")
db = duckdb.connect()
db.execute(f"LOAD '{extension}'; CALL dbgen(sf = 0)")
tables = dict(db.execute("SELECT table_name, sql FROM duckdb_tables()").fetchall())
print(json.dumps([tables, dict(db.execute("FROM tpch_queries()").fetchall())]))
"""


@frozen
class Tpch:
    """``directory`` has a file of rows for each table. ``tables`` has the CREATE TABLE of each, and
    ``queries`` has the names ``Q1`` to ``Q22``."""

    directory: Path
    tables: dict[str, str]
    queries: dict[str, str]

    def load_sqlite(self, path: Path) -> None:
        """Create a SQLite file with all tables, indexes and statistics."""
        db: Any = apsw.Connection(str(path))
        with closing(db), db:
            for name, create in self.tables.items():
                db.execute(create)
                marks = ", ".join("?" for _ in db.execute(f"PRAGMA table_info({name})"))
                db.executemany(f"INSERT INTO {name} VALUES ({marks})", self._rows(name))
            db.execute(f"{_create_indexes()} ANALYZE")

    def load_postgres(self, address: str) -> None:
        """Create the same in the database at this URL."""
        with psycopg.connect(address, autocommit=True) as db:
            for name, create in self.tables.items():
                db.execute(create.encode())
                with db.cursor().copy(f"COPY {name} FROM STDIN".encode()) as copy:
                    for row in self._rows(name):
                        copy.write_row(row)
            db.execute(_create_indexes().encode())
            db.execute("VACUUM ANALYZE")

    def _rows(self, table: str) -> Iterator[list[str]]:
        with (self.directory / f"{table}.tbl").open() as lines:
            for line in lines:
                yield line.split("|")[:-1]


def _create_indexes() -> str:
    return "".join(f"CREATE INDEX i{number} ON {index};" for number, index in enumerate(_INDEXES))


def _portable(sql: str) -> str:
    for pattern, replacement in _REWRITES:
        sql = re.sub(pattern, replacement, sql)
    return sql


async def generated(directory: Path, scale: float) -> Tpch:
    """Install the packages and generate the data in ``directory``. At a ``scale`` of 0.1, the SQLite
    file has 144 MB. Raises :class:`BenchFailed`."""
    packages = directory / "packages"
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable]
    locked = ["--no-deps", "--require-hashes", "--requirement", HERE / "configs/lock/tpch.txt"]
    await output_of("the installation of TPC-H", *install, "--target", packages, *locked)
    generator = packages / "bin/tpchgen-cli"
    await output_of("tpchgen-cli", generator, "--scale-factor", scale, "--output-dir", directory)
    described = await output_of("DuckDB", sys.executable, "-c", _DESCRIBE, packages)
    tables, queries = json.loads(described)
    return Tpch(
        directory,
        {
            name: f"{_portable(create).removesuffix(');')}, PRIMARY KEY ({_KEYS[name]}))"
            for name, create in tables.items()
        },
        {f"Q{number}": _portable(sql) for number, sql in queries.items()},
    )


def same_rows(
    rows: Sequence[Sequence[Any]], expected: Sequence[Sequence[Any]], tolerance: float
) -> bool:
    """Return whether two answers have the same rows in the same order. ``tolerance`` is the relative
    difference that is allowed between floating-point numbers."""
    if [len(row) for row in rows] != [len(row) for row in expected]:
        return False
    return all(
        math.isclose(value, other, rel_tol=tolerance)
        if isinstance(value, float) and isinstance(other, float)
        else value == other
        for row, expected_row in zip(rows, expected, strict=True)
        for value, other in zip(row, expected_row, strict=True)
    )
