"""Scripts for the differential test: known differences of earlier versions, and random ones.

Neither side may depend on the time or on random numbers, since the two cannot share those."""

from __future__ import annotations

from random import Random
from typing import Any

from tests.sql.database import Step

# fmt: off
T = "CREATE TABLE t(id INTEGER PRIMARY KEY, v)"
ROWS = "INSERT INTO t(v) VALUES (1),(2),(3)"
ALL = "SELECT * FROM t"
FAMILY = [
    "CREATE TABLE p(id INTEGER PRIMARY KEY, n)",
    "CREATE TABLE c(id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO p VALUES (1,'a'),(2,'b')",
    "INSERT INTO c VALUES (1,1),(2,2)",
]
REBUILD = ["CREATE TABLE q(id INTEGER PRIMARY KEY, n NOT NULL)", "INSERT INTO q SELECT * FROM p", "DROP TABLE p", "ALTER TABLE q RENAME TO p"]
COUNT = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"

STATELESS: dict[str, list[Step]] = {
    "columns after DROP COLUMN": ["CREATE TABLE t(id, old, hash, name)", "INSERT INTO t VALUES (1,'x','HASH','Ada')", ALL, "ALTER TABLE t DROP COLUMN old", ALL, ALL, ALL, "ALTER TABLE t ADD b DEFAULT 2", ALL, "ALTER TABLE t RENAME hash TO h", ALL, 'ALTER TABLE main."t" DROP [name] -- c', ALL],
    "pragmas see a new schema": [T, ALL, "CREATE TABLE c(p REFERENCES t)", "PRAGMA foreign_key_list(c)", "CREATE INDEX i ON t(v)", "PRAGMA index_info(i)", "PRAGMA index_list(t)", "EXPLAIN QUERY PLAN SELECT id FROM t WHERE v = 1", "SELECT * FROM pragma_table_info('t')"],
    "reals": [T, "INSERT INTO t(v) VALUES (1.0),(-0.0),(1e22),(7.744977),(9e999),(-9e999),(NULL),(1.2345678901234568e18)", ("INSERT INTO t(v) VALUES (?),(?),(?)", [float("inf"), 5e-324, 2.0]), ALL, "SELECT avg(id) FROM t WHERE id IN (1, 3)"],
    "bytes": [T, "INSERT INTO t(v) VALUES (x'6869'),(x''),(jsonb('[1]'))", ("INSERT INTO t(v) VALUES (?)", [b"\0\xff"]), ALL, "SELECT max(v), CAST('a' AS BLOB), zeroblob(0) FROM t"],
    "texts": [T, "INSERT INTO t(v) VALUES ('a'||char(0)||'b'),(CAST(x'ff' AS TEXT)),(''),('x''41''')", "SELECT typeof(v), hex(v) FROM t", "CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID", "INSERT INTO w SELECT v, id FROM t", "DELETE FROM w WHERE v = 2", "CREATE TABLE copy AS SELECT * FROM t"],
    "declared types": ["CREATE TABLE t(d DATE, e DATETIME, f TIMESTAMP, b BOOLEAN)", "INSERT INTO t VALUES ('2020-01-01',631152000000,1700000000123456,-1),('soon','',NULL,2)", ALL],
    "returning": [T, ROWS, "WITH k(n) AS (VALUES (2)) UPDATE t SET (v) = (9) WHERE id IN (SELECT n FROM k UNION SELECT 3) RETURNING *", "INSERT INTO `main`.`t` (`v`) VALUES (1) RETURNING\n`id` AS [key], rowid", "DELETE FROM t WHERE id = (SELECT min(id) FROM t) RETURNING v", "UPDATE t SET v = 0 WHERE 0 RETURNING id"],
    "random values differ by row": ["CREATE TABLE t(id TEXT PRIMARY KEY DEFAULT (lower(hex(randomblob(16)))), v) WITHOUT ROWID", ROWS, "UPDATE t SET v = hex(randomblob(16))", "SELECT count(DISTINCT id), count(DISTINCT v) FROM t", "DELETE FROM t"],
    "the current time": ["CREATE TABLE t(v, a DEFAULT CURRENT_TIMESTAMP, b DEFAULT (CAST(unixepoch('subsecond') * 1000 AS INTEGER)))", "CREATE VIEW w AS SELECT v FROM t WHERE a <= datetime('now', 'localtime', '+1 day')", ("INSERT INTO t(v) VALUES (length(date(?)))", ["now"]), "SELECT * FROM w", "PRAGMA table_info(t)", "DELETE FROM t"],
    "math": ["CREATE TABLE log(v DEFAULT (sqrt(4)), w)", "CREATE INDEX i ON log(v)", "CREATE TABLE c(a REFERENCES log(v))", "CREATE VIEW r AS SELECT floor(v) FROM log", "INSERT INTO log(w) VALUES (pow(2, 0.5))", "ALTER TABLE log DROP w", "SELECT * FROM r", "CREATE TABLE s AS SELECT ln(v) FROM log"],
    "foreign keys": [*FAMILY, "PRAGMA foreign_keys = ON", "PRAGMA foreign_keys", "INSERT INTO c VALUES (3,7)", "UPDATE p SET id = 5 WHERE id = 2", "DELETE FROM p WHERE id = 1", "SELECT * FROM c", "DROP TABLE p", "SELECT * FROM c"],
    "header": ["PRAGMA user_version = 7", "PRAGMA main.application_id(-3)", "PRAGMA user_version", "PRAGMA application_id"],
    "start-up pragmas": ["PRAGMA synchronous = NORMAL", "PRAGMA busy_timeout = 5000", "PRAGMA cache_size = -2000", "PRAGMA temp_store = MEMORY", "PRAGMA encoding = 'UTF-8'", "PRAGMA optimize", "PRAGMA no_such_pragma = 1"],
    "recursion and joins in writes": [T, f"{COUNT.format(20)} INSERT INTO t(v) SELECT i FROM n", "INSERT INTO t(v) SELECT a.v FROM t a, t b, t c WHERE a.v = 1", f"{COUNT.format(5)} DELETE FROM t WHERE id IN n", "SELECT sum(v) FROM t"],
    "conflict clauses": ["CREATE TABLE t(v UNIQUE, w UNIQUE ON CONFLICT IGNORE)", "INSERT OR FAIL INTO t(v) VALUES (1),(2),(1),(3)", "INSERT INTO t VALUES (5,1),(6,1)", "UPDATE OR REPLACE t SET v = 2 WHERE v = 1", "INSERT INTO t(v) VALUES (2) ON CONFLICT DO UPDATE SET v = 9", ALL],
    "names": ["CREATE TABLE completion(a)", "INSERT INTO completion VALUES (1)", 'CREATE TABLE "a""b;"("x;" PRIMARY KEY, rowid)', 'INSERT INTO "a""b;" VALUES (\';\', 4)', 'DELETE FROM "a""b;"', "SELECT a, a FROM completion", "CREATE TABLE json_each(a)", "INSERT INTO json_each VALUES (1),(2)"],
    "parameters": [T, ("SELECT :_id, @a, $b", {"_id": 1, "a": "x", "b": None, "unused": 2}), ("INSERT INTO t VALUES (?2, ?1)", ["a", 4]), ("INSERT INTO t VALUES (?, ?)", [1, 2, 3]), ("SELECT ?", []), ALL],
    "sequences": ["CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, v)", ROWS, "UPDATE t SET id = 50 WHERE id = 3", "DELETE FROM t WHERE id = 50", ROWS, "ALTER TABLE t RENAME TO u", "UPDATE sqlite_sequence SET seq = 90", "INSERT INTO u(v) VALUES (0)", "SELECT * FROM sqlite_sequence"],
    "full text": [T, "CREATE VIRTUAL TABLE f USING fts5(v, content=t, content_rowid=id)", "CREATE TRIGGER a AFTER INSERT ON t BEGIN INSERT INTO f(rowid, v) VALUES (new.id, new.v); END", "INSERT INTO t(v) VALUES ('red fox'),('red hen')", "SELECT rowid, highlight(f, 0, '[', ']') FROM f('fox')", "CREATE VIRTUAL TABLE words USING fts5vocab(f, row)", "SELECT * FROM words", "ALTER TABLE f RENAME TO g", "INSERT INTO t(v) VALUES ('x')", "SELECT count(*) FROM g('red')"],
    "r-tree": ["CREATE VIRTUAL TABLE r USING rtree(id, a, b)", f"{COUNT.format(200)} INSERT INTO r SELECT i, i, i + 1 FROM n", "DELETE FROM r WHERE id % 3 = 0", "SELECT id FROM r WHERE a < 9"],
    "vectors": ["CREATE VIRTUAL TABLE e USING vec0(v float[4], chunk_size=8)", "INSERT INTO e(rowid, v) VALUES (1,'[1,0,0,0]'),(2,'[0,1,0,0]')", "UPDATE e SET v = '[0,0,1,0]' WHERE rowid = 2", "SELECT rowid, distance FROM e WHERE v MATCH '[0,0,1,0.1]' AND k = 2", T, "ALTER TABLE t DROP v", "VACUUM", "DELETE FROM e WHERE rowid = 1", "SELECT count(*) FROM e", "DROP TABLE e"],
    "statistics": [T, ROWS, "CREATE INDEX i ON t(v)", "ANALYZE", "SELECT * FROM sqlite_stat1", ROWS, "ANALYZE t", "REINDEX", "DROP INDEX i", "SELECT * FROM sqlite_stat1"],
    "computed values": ["CREATE TABLE t(id INTEGER PRIMARY KEY, j TEXT, at, n REAL AS (j->>'n') STORED, v AS (date(at)))", """INSERT INTO t(j, at) VALUES ('{"n": 1}', '2024-01-02 10:00'), (NULL, 'x')""", "CREATE INDEX a ON t(j->>'$.n' DESC, lower(at) COLLATE NOCASE) WHERE json_valid(t.j) -- c", "CREATE UNIQUE INDEX b ON t(v)", "UPDATE t SET id = id + 5, j = '{\"n\": 2.5}'", "CREATE TABLE w(a, b, PRIMARY KEY (a COLLATE NOCASE, b)) WITHOUT ROWID", "CREATE INDEX c ON w(a || 'x', b * 1.5)", "INSERT INTO w VALUES ('a', 1), (x'ff', 2.0)", "UPDATE w SET a = upper(a)", ALL],
    "large changes": [T, f"{COUNT.format(30000)} INSERT INTO t(v) SELECT i FROM n", ("UPDATE t SET v = v * ?", [1.1]), "UPDATE t SET v = floor(v) WHERE id % 2", "DELETE FROM t WHERE id % 2", "VACUUM", "SELECT sum(v) FROM t"],
    "only a comment": ["-- nothing", "/* a */ ;; SELECT 1 ; -- b", "SELEKT 1", "SELECT 'a"],
}
"""These give the same with a request for each statement as in a session."""

STATEFUL: dict[str, list[Step]] = {
    "deferred foreign keys": [*FAMILY, "BEGIN", "PRAGMA defer_foreign_keys = ON", "INSERT INTO c VALUES (3,7)", "COMMIT", "INSERT INTO p VALUES (7,'x')", "COMMIT", "PRAGMA defer_foreign_keys", "INSERT INTO c VALUES (4,8)"],
    "a table is rebuilt": [*FAMILY, "PRAGMA foreign_keys = OFF", "BEGIN", *REBUILD, "PRAGMA foreign_key_check", "COMMIT", "PRAGMA foreign_keys = ON", "SELECT * FROM c"],
    "foreign_keys within a transaction": [*FAMILY, "BEGIN", "PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys", "INSERT INTO c VALUES (3,7)", "COMMIT"],
    "temporary tables": [T, "CREATE TEMP TABLE s(v)", "INSERT INTO s VALUES (4),(5)", "BEGIN", "DELETE FROM s WHERE v = 4", "INSERT INTO t(v) SELECT v FROM s", "COMMIT", "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO s VALUES (new.v); END", ROWS, "SELECT * FROM s", "CREATE TABLE temp.t(other)", "INSERT INTO t VALUES (1)", ALL],
    "counters": [T, ROWS, "SELECT changes(), last_insert_rowid(), total_changes()", "INSERT INTO t(v) VALUES (last_insert_rowid() + changes())", ALL],
    "errors within a transaction": ["CREATE TABLE t(id INTEGER PRIMARY KEY, v CHECK (v > 0))", "CREATE TRIGGER g BEFORE INSERT ON t WHEN new.v = 7 BEGIN SELECT RAISE(ABORT, 'seven'); END", "BEGIN", ROWS, "UPDATE t SET v = -1", "INSERT INTO t(v) VALUES (7)", "COMMIT", "BEGIN", ROWS, "INSERT OR ROLLBACK INTO t VALUES (1, 1)", "COMMIT", "ROLLBACK"],
    "savepoints": [T, "SAVEPOINT a", ROWS, 'SAVEPOINT "B"', "ALTER TABLE t ADD w", "DELETE FROM t", ALL, "ROLLBACK TO b", ALL, "VACUUM", "RELEASE SAVEPOINT A", ALL],
    "settings": [T, "PRAGMA case_sensitive_like = 1", "SELECT 'a' LIKE 'A'", "PRAGMA query_only = yes", ROWS, "PRAGMA query_only = 0", "PRAGMA recursive_triggers = ON", "CREATE TRIGGER g AFTER INSERT ON t WHEN new.v < 5 BEGIN INSERT INTO t(v) VALUES (new.v + 1); END", ROWS, "PRAGMA busy_timeout = 70", "PRAGMA busy_timeout"],
}
# fmt: on

_TABLES = ["t0", "t1", "t2", "t3"]
_TYPES = ["", "INTEGER", "REAL", "TEXT", "BLOB", "DATETIME", "BOOLEAN", "TEXT COLLATE NOCASE"]
_KEYS = [
    ("INTEGER PRIMARY KEY", ")"),
    ("INTEGER PRIMARY KEY AUTOINCREMENT", ")"),
    ("UNIQUE", ")"),
    ("", ")"),
    ("TEXT COLLATE NOCASE PRIMARY KEY DEFAULT 'a'", ") WITHOUT ROWID"),
    ("REAL PRIMARY KEY DEFAULT 0", ") WITHOUT ROWID"),
    ("DEFAULT 1 UNIQUE", ", PRIMARY KEY (b COLLATE NOCASE DESC, k)) WITHOUT ROWID"),
]
_TEXTS = ["a", "A", "b", "3", "red fox", "2020-01-01", "", "x\0y", "é'\""]
_CONTROL = [
    *("BEGIN", "BEGIN IMMEDIATE", "COMMIT", "COMMIT", "END", "ROLLBACK"),
    *(f"{word} {name}" for word in ("SAVEPOINT", "ROLLBACK TO", "RELEASE") for name in "xy"),
]


class Generator:
    """Tables of every kind, with triggers, cascades and full text, and statements that often fail."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.one = lambda *choices: self.random.choice(choices)

    def digit(self) -> int:
        return self.random.randint(0, 9)

    def value(self) -> Any:
        r = self.random
        real = r.random() * 10.0 ** r.randint(-300, 300)
        rare = (None, float(self.digit()), real, float("inf"), -(2**63), 2**53 + 1)
        return self.one(*rare, *[self.digit()] * 3, r.choice(_TEXTS), r.randbytes(r.randint(0, 3)))

    def expression(self, column: str) -> str:
        forms = ("{}", "{} + 1", "hex({}) || 'x'", "sqrt({})", "date({})", "9 - {}", "NULL", "1.0")
        return self.one(*forms, "last_insert_rowid()", str(self.digit())).format(column)

    def column(self) -> str:
        action = self.one("CASCADE", "SET NULL", "NO ACTION")
        refers = f"REFERENCES {self.one(*_TABLES)}(k) ON DELETE {action} ON UPDATE CASCADE"
        constraints = (
            "UNIQUE",
            "UNIQUE ON CONFLICT REPLACE",
            "NOT NULL DEFAULT 3",
            "CHECK (a IS NOT 4)",
        )
        deferred = f"{refers} DEFERRABLE INITIALLY DEFERRED"
        return f"{self.one(*_TYPES)} {self.one('', '', '', '', *constraints, refers, deferred)}"

    def table(self, name: str) -> str:
        key, end = self.one(*_KEYS)
        computed = self.one("", "", "g AS (typeof(a)) STORED, ", "g AS (length(b)), ")
        return f"CREATE TABLE {name}({computed}k {key}, a {self.column()}, b {self.column()}{end}"

    def change(self) -> str:
        t, how = (
            self.one(*_TABLES),
            self.one(*[""] * 6, *["OR REPLACE", "OR IGNORE", "OR FAIL"] * 2, "OR ROLLBACK"),
        )
        where = self.one(
            f"WHERE k = {self.digit()}", f"WHERE a < {self.digit()}", "WHERE k % 2", ""
        )
        return self.one(
            f"INSERT {how} INTO {t}(a, b) VALUES ({self.expression('3')}, {self.expression('2.5')})",
            f"UPDATE {how} {t} SET {self.one(*'kab')} = {self.expression(self.one(*'kab'))} {where}",
            f"UPDATE {how} {t} SET a = b, b = a {where}",
            f"DELETE FROM {t} {where or 'WHERE b IS NULL'}",
            f"INSERT INTO f(x) VALUES ({self.expression('5')})",
            "DELETE FROM f WHERE rowid % 3 = 0",
            f"INSERT {how} INTO {t}(a, b) SELECT {self.expression('a')}, b FROM {self.one(*_TABLES)} ORDER BY k, a, b LIMIT 3",
        )

    def definition(self, t: str, n: int) -> list[Step]:
        return self.one(
            [
                f"CREATE {self.one('', 'UNIQUE')} INDEX i{n} ON {t}({self.one('a', 'b, a', 'length(a)', 'a + 1')})"
            ],
            [f"ALTER TABLE {t} ADD c{n % 2} REAL DEFAULT {n}"],
            [f"ALTER TABLE {t} DROP c{n % 2}"],
            [f"DROP TABLE {t}", self.table(t)],
            [
                f"ALTER TABLE {t} RENAME TO moved",
                "INSERT INTO moved(a, b) VALUES (1, 2)",
                f"ALTER TABLE moved RENAME TO {t}",
            ],
            [
                "ALTER TABLE f RENAME TO g",
                "INSERT INTO g(x) VALUES ('6')",
                "ALTER TABLE g RENAME TO f",
            ],
            [f"CREATE TABLE copy{n} AS SELECT * FROM {t}"],
            [f"ANALYZE {t}"],
            [f"PRAGMA user_version = {n}"],
            [f"PRAGMA foreign_keys = {n % 2}", "PRAGMA foreign_keys = 1"][n % 2 :]
            if n % 3
            else ["PRAGMA foreign_keys = 0"],
            [f"DELETE FROM sqlite_sequence WHERE name = '{t}'"],
            ["INSERT INTO f(f) VALUES ('optimize')"],
            [f"DELETE FROM {t}"],
        )

    def script(self, length: int) -> list[Step]:
        r, one = self.random, self.one
        script: list[Step] = [
            *map(self.table, _TABLES),
            f"CREATE VIRTUAL TABLE f USING {one('fts5', 'fts5', 'fts4')}(x)",
        ]
        script += one([], ["CREATE TEMP TABLE s(k, a, b)"])
        for n in range(length):
            t, returning = one(*_TABLES), one("", "", " RETURNING *")
            values = [
                one(r.randint(0, 12), self.value()) if i % 3 == 0 else self.value()
                for i in range(6)
            ]
            insert = f"INSERT {one('', 'OR REPLACE', 'OR FAIL')} INTO {one(t, t, t, 's')}(k, a, b) VALUES (?, ?, ?), (?, ?, ?)"
            upsert = f"INSERT INTO {t}(k, a, b) VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET b = excluded.a"
            read = one(
                f"SELECT * FROM {t}",
                "SELECT rowid FROM f WHERE f MATCH '5 OR 6'",
                "SELECT * FROM sqlite_sequence ORDER BY name",
                f"REPLACE INTO {t}(k, a, b) SELECT * FROM s",
            )
            when = f"{one('BEFORE', 'AFTER', 'AFTER')} {one('INSERT', 'UPDATE', 'DELETE')}"
            body = one(self.change(), self.change(), "SELECT RAISE(IGNORE)")
            trigger = f"CREATE TRIGGER g{n} {when} ON {t} WHEN (SELECT count(*) FROM {t}) % 3 BEGIN {body}; END"
            choices: list[list[Step]] = [
                [(insert + returning, values)],
                [(upsert + returning, values[:3])],
                [self.change() + returning],
                [read],
                [one(*_CONTROL)],
                [trigger],
                self.definition(t, n),
            ]
            script += r.choices(choices, [22, 8, 30, 12, 14, 3, 9])[0]
        return script
