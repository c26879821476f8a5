"""A SQLite file with everything that an import could get wrong."""

from __future__ import annotations

import math
import random
import sqlite3
import struct
from contextlib import closing
from pathlib import Path
from typing import Any

SCHEMA = """
    PRAGMA page_size = 1024;
    PRAGMA user_version = 7;
    PRAGMA application_id = -5;
    CREATE TABLE child (a REFERENCES parent);
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    INSERT INTO child VALUES (5), (6);
    INSERT INTO parent VALUES (5);
    CREATE TABLE "with ""quotes"" and 'more'" ("a b", [select] DEFAULT 'x''y', c AS ("a b" + 1),
        d INT AS (2) STORED);
    INSERT INTO "with ""quotes"" and 'more'" VALUES (1, 2), (NULL, '''');
    CREATE TABLE keyed (a TEXT, b ANY, PRIMARY KEY (a, b)) STRICT, WITHOUT ROWID;
    INSERT INTO keyed VALUES ('1', '1'), ('1', 1), ('1', x'31');
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    INSERT INTO counted(v) VALUES ('a'), ('b'), ('c');
    DELETE FROM counted WHERE id > 1;
    CREATE TABLE descending (id INTEGER PRIMARY KEY DESC, v);
    INSERT INTO descending(rowid, id, v) VALUES (9, 1, 'a'), (3, 2, 'b');
    CREATE TABLE hidden (rowid, _rowid_ TEXT);
    INSERT INTO hidden(oid, rowid, _rowid_) VALUES (70, 'a', 'b'), (-7, 'c', 'd');
    CREATE TABLE texts (body);
    INSERT INTO texts(rowid, body) VALUES (40, 'forty words'), (2, 'two words');
    CREATE VIRTUAL TABLE outside USING fts5(body, content='texts');
    INSERT INTO outside(outside) VALUES ('rebuild');
    CREATE VIRTUAL TABLE inside USING fts5(body, prefix='2 3');
    CREATE VIRTUAL TABLE bare USING fts5(body, content='');
    CREATE VIRTUAL TABLE older USING fts4(body);
    CREATE VIRTUAL TABLE boxes USING rtree(id, a, b, c, d, e, f, g, h, i, j);
    CREATE INDEX "the ""v"" ones" ON counted(v) WHERE v > '';
    CREATE UNIQUE INDEX expression ON counted(lower(v));
    CREATE VIEW seen AS SELECT v FROM counted;
    CREATE TRIGGER first AFTER INSERT ON counted BEGIN INSERT INTO child VALUES (new.v); END;
    CREATE TRIGGER second INSTEAD OF INSERT ON seen BEGIN
        INSERT INTO counted(v) VALUES (new.v); END;
    CREATE TABLE vals (v);
"""
VALUES: list[object] = [
    None,
    2**63 - 1,
    -(2**63),
    0.0,
    -0.0,
    1e17,
    5e-324,
    math.inf,
    -math.inf,
    7.744977,
    b"",
    b"\0'\xff",
    "",
    'it\'s "quoted"',
    "a\0b",
    "\x01\t\r\n\x1b\x7f\u2028\ufffd\ufeff",
    "INSERT INTO t VALUES (1) RETURNING a; -- EXPLAIN random()",
    "grüße 🦊",
]


def the_file(directory: Path) -> bytes:
    chance = random.Random(1)
    with closing(sqlite3.connect(directory / "given.db")) as made:
        made.executescript(SCHEMA)
        reals = [struct.unpack("d", chance.randbytes(8))[0] for _ in range(5_000)]
        values = [*VALUES, *reals, *(round(chance.random() * 1000, 5) for _ in range(5_000))]
        made.executemany("INSERT INTO vals VALUES (?)", [(value,) for value in values])
        made.execute("INSERT INTO vals VALUES (CAST(x'61ff62' AS TEXT))")
        for table in ("inside", "bare", "older"):
            words = [(n, f"word{n} in {table}") for n in range(1, 500)]
            made.executemany(f"INSERT INTO {table}(rowid, body) VALUES (?, ?)", words)
        made.executemany(
            f"INSERT INTO boxes VALUES (?{10 * ', ?'})", [(n, *10 * [n]) for n in range(500)]
        )
        made.execute("ANALYZE")
        # Some builds of SQLite have this table. An import leaves it out, with a warning.
        made.execute("DROP TABLE IF EXISTS sqlite_stat4")
        made.commit()
    return (directory / "given.db").read_bytes()


def _marked(text: bytes) -> tuple[str, bytes]:
    return "text", text


def contents(file: Path) -> dict[str, Any]:
    """Everything in a database that a client can see, down to the bits of its values."""
    with closing(sqlite3.connect(file)) as opened:
        found: dict[str, Any] = {
            "schema": sorted(opened.execute("SELECT type, name, tbl_name, sql FROM sqlite_schema"))
        }
        kinds = {
            name: (kind, wr) for _, name, kind, _, wr, _ in opened.execute("PRAGMA table_list")
        }
        opened.text_factory = _marked
        for name, (kind, without_rowid) in kinds.items():
            if kind in ("table", "shadow") and not name.startswith(
                ("sqlite_schema", "sqlite_temp_schema")
            ):
                rowid = "" if without_rowid else "oid, "
                quoted = name.replace('"', '""')
                found[name] = sorted(map(repr, opened.execute(f'SELECT {rowid}* FROM "{quoted}"')))
        for pragma in ("user_version", "application_id", "integrity_check"):
            found[pragma] = opened.execute(f"PRAGMA {pragma}").fetchall()
        return found
