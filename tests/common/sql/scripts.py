"""Scripts for the differential test: known differences of earlier versions, and random ones.

Neither side may depend on the time or on random numbers, since the two cannot share those."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Any

from tests.common.sql.database import Step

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
END_OF_DAY = "'2024-12-31 23:59:59.999999'"
"""rqlited's SQLite 3.45 would round this to the next day."""
CATALOGUE = ["SELECT rowid, * FROM sqlite_schema", "SELECT * FROM pragma_table_list ORDER BY schema, name", "PRAGMA page_count", "PRAGMA freelist_count", "PRAGMA page_size", "PRAGMA auto_vacuum", "PRAGMA schema_version"]

COUNTER = ["CREATE TABLE counter AS SELECT 0 AS n", "CREATE TABLE twin AS SELECT 0 AS n"]
"""A counter whose value is the greater of two rows on different pages. So one increment can be lost
to another without a conflict between the checksums of their pages."""
VALUE = "SELECT max(counter.n, twin.n) AS n FROM counter, twin"
INCREMENT = f"UPDATE counter SET n = ({VALUE}) + 1"
INCREMENT_TWIN = f"UPDATE twin SET n = ({VALUE}) + 1"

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
    "foreign keys": [*FAMILY, "PRAGMA foreign_keys = ON", "PRAGMA foreign_keys", "INSERT INTO c VALUES (3,7)", "UPDATE p SET id = 5 WHERE id = 2", "DELETE FROM p WHERE id = 1", "SELECT * FROM c", "DELETE FROM p", "DROP TABLE p", "SELECT * FROM c"],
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
    "the catalogue": [*CATALOGUE, T, ROWS, *CATALOGUE, "SELECT * FROM state", "DELETE FROM pages", "DROP TABLE sqlite_torpor", "CREATE TABLE pages(n UNIQUE)", "CREATE TABLE _torpor_migrations(n)", "ALTER TABLE t RENAME TO state", *CATALOGUE, "DROP TABLE pages", *CATALOGUE, "VACUUM", *CATALOGUE],
    "definitions that need a recent SQLite": [T, ROWS, "CREATE INDEX i ON t(floor(v))", "CREATE VIEW w AS SELECT 1_000", "SELECT * FROM w", "ALTER TABLE t ADD g AS (concat_ws(v, 1, 2))", "CREATE TABLE x(d CHECK (iif(d, 1)), week AS (strftime('%G-%V', d)) STORED, day AS (date(d)) STORED)", f"INSERT INTO x VALUES ({END_OF_DAY})", "CREATE INDEX j ON x(date(d)) WHERE date(d) < '2025'", "SELECT * FROM x WHERE date(d) < '2025'", "CREATE TABLE u(j, last AS (j ->> -1) STORED)", "INSERT INTO u VALUES ('[1, 2]') RETURNING last", "CREATE TABLE y(rowid, _rowid_, oid)", "INSERT INTO y VALUES (1, 1, 1), (1, 1, 2)", "DELETE FROM y WHERE oid = 1", ALL],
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

REGRESSIONS: dict[str, list[Step]] = {
    "triggers fire once beside a new index": ["CREATE TABLE docs(id INTEGER PRIMARY KEY, data, state)", "CREATE TABLE account AS SELECT 100 AS credits", "CREATE VIRTUAL TABLE search USING fts5(data, content=docs, content_rowid=id)", "CREATE TRIGGER charge AFTER INSERT ON docs BEGIN UPDATE account SET credits = credits - 1; INSERT INTO search(rowid, data) VALUES (new.id, new.data); END", "INSERT INTO docs(data) VALUES (json_object('k', 1)), (json_object('k', 2)), (json_object('k', 3))", "BEGIN", "CREATE INDEX by_k ON docs(json_extract(data, '$.k'))", "UPDATE docs SET state = 'new'", "COMMIT", "SELECT credits FROM account", "INSERT INTO search(search, rank) VALUES ('integrity-check', 1)"],
    "a unique generated column": ["CREATE TABLE days(at, day AS (date(at)) UNIQUE)", "INSERT INTO days VALUES ('2025-01-01 10:00:00'), ('2024-12-31 10:00:00')", f"UPDATE days SET at = {END_OF_DAY} WHERE rowid = 2", "SELECT * FROM days"],
    "defaults of added columns": ["CREATE TABLE roles(id INTEGER PRIMARY KEY, old)", "INSERT INTO roles VALUES (1, 1)", "ALTER TABLE roles ADD mask INTEGER NOT NULL DEFAULT 0xFFFFFFFF", "ALTER TABLE roles ADD weight DEFAULT 4.0", "CREATE INDEX by_mask ON roles(mask)", "SELECT id FROM roles WHERE mask = 0xFFFFFFFF", "ALTER TABLE roles DROP COLUMN old", "SELECT *, mask & 1 FROM roles"],
    "a large change reads a decimal": ["CREATE TABLE places(data, lat)", f"""{COUNT.format(10_001)} INSERT INTO places(data) SELECT '{{"lat": 81.4087733}}' FROM n""", "UPDATE places SET lat = json_extract(data, '$.lat') * 1_000", "SELECT DISTINCT lat FROM places"],
    "row ids with a gap": ["CREATE TABLE notes(body)", "INSERT INTO notes VALUES ('a'), ('b')", "DELETE FROM notes WHERE body = 'a'"],
}
"""The replicas, a fork or an export once had other contents than SQLite after these. They can run
in one database."""
# fmt: on

_TABLES = ["t0", "t1", "t2", "t3"]
*_PARENTS, _DROPPED = _TABLES
"""No foreign key references the table that is dropped and created again. Torpor rejects that if it
leaves orphans, which is a deliberate difference from SQLite (``test_drop_table.py``)."""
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
        refers = f"REFERENCES {self.one(*_PARENTS)}(k) ON DELETE {action} ON UPDATE CASCADE"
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
            [f"DROP TABLE {_DROPPED}", self.table(_DROPPED)],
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

    def trigger(self, t: str, n: int) -> str:
        one = self.one
        when = f"{one('BEFORE', 'AFTER', 'AFTER')} {one('INSERT', 'UPDATE', 'DELETE')}"
        body = one(self.change(), self.change(), "SELECT RAISE(IGNORE)")
        return f"CREATE TRIGGER g{n} {when} ON {t} WHEN (SELECT count(*) FROM {t}) % 3 BEGIN {body}; END"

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
            choices: list[list[Step]] = [
                [(insert + returning, values)],
                [(upsert + returning, values[:3])],
                [self.change() + returning],
                [read],
                [one(*_CONTROL)],
                [self.trigger(t, n)],
                self.definition(t, n),
            ]
            script += r.choices(choices, [22, 8, 30, 12, 14, 3, 9])[0]
        return script


class Workload(Generator):
    """Statements without arguments or settings, so that any kind of request can have them. Besides
    the small tables there is ``big``, which fills a file of about ``size`` bytes."""

    _COLUMNS = "(id INTEGER PRIMARY KEY, data, state, body)"
    _DEPENDENTS = (
        "CREATE INDEX by_state ON big(state)",
        "CREATE TRIGGER charge AFTER INSERT ON big BEGIN UPDATE account SET credits = credits - 1; END",
    )

    def __init__(self, seed: int, size: int) -> None:
        super().__init__(seed)
        self.rows = size // 2150
        self.numbers = count(1)

    def schema(self) -> list[str]:
        return [
            *map(self.table, _TABLES),
            "CREATE VIRTUAL TABLE f USING fts5(x)",
            "CREATE TABLE account AS SELECT 0 AS credits",
            f"CREATE TABLE big {self._COLUMNS}",
            *self._DEPENDENTS,
            self.fill(),
        ]

    def body(self, key: str) -> str:
        """Texts of up to 12 kB, so some overflow. Each differs throughout from all others."""
        seed = f"({key} * {self.random.randrange(10**6, 10**7)} % 99991)"
        words = f"iif({seed} % 5, {seed} % 200, {seed} % 1500)"
        return f"replace(printf('%.*c', {words}, 'x'), 'x', printf('%07d ', {seed}))"

    def fill(self) -> str:
        values = f"i, json_object('k', i % 97 / 7.0), 0, {self.body('i')}"
        return f"{COUNT.format(self.rows)} INSERT OR IGNORE INTO big(id, data, state, body) SELECT {values} FROM n"

    def large_change(self) -> list[str]:
        first = self.random.randrange(self.rows)
        some = self.one(
            f"id BETWEEN {first} AND {first + self.rows // 4}",
            f"id % 17 = {self.digit()}",
            f"id = {first}",
        )
        return self.one(
            [self.fill()],
            [f"DELETE FROM big WHERE {some}"],
            [f"DELETE FROM big WHERE {some}", self.fill()],
            [f"UPDATE big SET body = {self.body('id')} WHERE {some}"],
            [f"UPDATE big SET state = state + 1, data = json_set(data, '$.k', id) WHERE {some}"],
            ["SAVEPOINT undone", f"UPDATE big SET body = id WHERE {some}", "ROLLBACK TO undone", "RELEASE undone"],
            # This fails at the end, when SQLite has spilled the other rows.
            [f"UPDATE big SET body = upper(hex(id)), id = iif(id < {self.rows - 3}, id, 'x')"],
            ["SELECT sum(length(body) * id) FROM (SELECT * FROM big ORDER BY id DESC LIMIT -1)"],
        )  # fmt: skip

    def large_definition(self) -> list[str]:
        n = self.digit() % 2
        key = self.one("json_extract(data, '$.k')", "substr(body, 1, 200)", "state * 1.1, id")
        return self.one(
            [f"DROP INDEX IF EXISTS by{n}", f"CREATE INDEX by{n} ON big({key})"],
            [f"ALTER TABLE big ADD c{n} DEFAULT {self.one('0xFFFFFFFF', '4.0')}"],
            [f"ALTER TABLE big ADD c{n} AS (length(body))", f"CREATE INDEX on{n} ON big(c{n})"],
            [f"DROP INDEX IF EXISTS on{n}", f"ALTER TABLE big DROP c{n}"],
            ["DROP TABLE IF EXISTS part", "CREATE TABLE part AS SELECT * FROM big WHERE id % 20 = 0"],
            [
                "SAVEPOINT rebuild",
                f"CREATE TABLE rebuilt {self._COLUMNS}",
                "INSERT INTO rebuilt SELECT id, data, state, body FROM big",
                "DROP TABLE big",
                "ALTER TABLE rebuilt RENAME TO big",
                *self._DEPENDENTS,
                "RELEASE rebuild",
            ],
            ["ANALYZE"],
            ["VACUUM"],
        )  # fmt: skip

    def small_change(self) -> list[str]:
        values = f"{self.random.randint(0, 12)}, {self.digit()}, {self.expression('7')}"
        insert = f"INSERT OR IGNORE INTO {self.one(*_TABLES)}(k, a, b) VALUES ({values})"
        return [self.one(insert, self.change())]

    def small_definition(self) -> list[str]:
        t, n = self.one(*_TABLES), next(self.numbers)
        steps = [*map(str, self.definition(t, n))]
        if steps[0].startswith("PRAGMA foreign_keys"):
            return [self.trigger(t, n)]
        return steps

    def statements(self, *, large: bool) -> list[str]:
        """A few changes and a definition, in any order. Changes of the small tables often fail, so
        none comes with the large ones, which it would roll back."""
        row = f"{self.random.randrange(self.rows)}, '{{}}', 1, {self.body('1')}"
        parts = [[f"REPLACE INTO big(id, data, state, body) VALUES ({row})"]]
        if large:
            parts += [self.large_change(), self.large_definition()]
        else:
            parts += [self.small_change(), self.small_change(), self.small_definition()]
        self.random.shuffle(parts)
        return [sql for part in parts for sql in part]
