"""What a client was told in an open transaction is told again when it commits, or nothing happens
(R21). Each case here once committed something else, or did not commit at all."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.gateway.interactive.transaction import is_savepoint
from tests.gateway.gateway_world import gateway, kind_of, one_database, post, rqliteds
from tests.gateway.transactions_world import Tx, rows

pytestmark = pytest.mark.real

OVERWRITTEN = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INT)",
    "CREATE TABLE p (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, name TEXT)",
    "CREATE TABLE kv (k UNIQUE, v)",
)
WRITES = (
    ("t", "REPLACE INTO t(name) VALUES ('mine')"),
    ("t", "INSERT INTO t(name, age) VALUES ('mine', 9) ON CONFLICT DO UPDATE SET name = 'mine'"),
    ("p", "INSERT INTO p(name) VALUES ('mine')"),
    ("kv", "REPLACE INTO kv(k, v) VALUES ('mine', 1) RETURNING k"),
)


async def test_R21_a_commit_overwrites_no_row_of_others(tmp_path: Path) -> None:
    lost: list[str] = []
    async with one_database(tmp_path, *OVERWRITTEN) as world, world.client() as client:
        for table, write in WRITES:
            column = "k" if table == "kv" else "name"
            assert (await post(client, "exec", sql=f"DELETE FROM {table}")).status_code == 200
            tx = Tx(client)
            await tx.do(write)
            other = f"INSERT INTO {table}({column}) VALUES ('acknowledged')"
            assert (await post(client, "exec", sql=other)).status_code == 200
            await tx.end("commit")
            if ["acknowledged"] not in await rows(client, f"SELECT {column} FROM {table}"):
                lost.append(write)
    assert not lost


SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INT, mail TEXT UNIQUE)",
    "CREATE TABLE jobs (id INTEGER PRIMARY KEY, state TEXT)",
    "CREATE TABLE r (id INT, n INT)",
    "CREATE TABLE log (what)",
    "CREATE TABLE shop (open INT)",
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, what)",
    (
        "CREATE TRIGGER c BEFORE INSERT ON orders WHEN (SELECT open FROM shop) = 0 "
        "BEGIN SELECT RAISE(IGNORE); END"
    ),
    "CREATE TABLE stock (n INT)",
    "CREATE TRIGGER s AFTER UPDATE ON stock WHEN new.n < 0 BEGIN UPDATE stock SET n = 0; END",
    "CREATE TABLE sums (k UNIQUE, n, at DEFAULT CURRENT_TIMESTAMP)",
    "CREATE TRIGGER z AFTER UPDATE ON sums WHEN new.n >= 10 BEGIN UPDATE sums SET n = 0; END",
    "CREATE TABLE queue (what)",
    "CREATE VIRTUAL TABLE docs USING fts5(body)",
)
TABLES = ("t", "jobs", "r", "log", "shop", "orders", "stock", "sums", "queue", "docs")
FRESH = (
    *(f"DELETE FROM {table}" for table in TABLES),
    "INSERT INTO t(id, name, age) VALUES (1, 'Ada', 0), (2, 'Bob', 6)",
    "INSERT INTO jobs VALUES (1, 'new'), (2, 'new')",
    "INSERT INTO r VALUES (1, 1), (2, 2)",
    "INSERT INTO log VALUES (1e20)",
    "INSERT INTO shop VALUES (1)",
    "INSERT INTO stock VALUES (1)",
    "INSERT INTO sums(k, n) VALUES ('x', 5)",
    "INSERT INTO queue VALUES ('first'), ('second')",
    "INSERT INTO docs(rowid, body) VALUES (1, 'cat one'), (2, 'cat two')",
)
TAKE = (
    "UPDATE jobs SET state = 'taken' WHERE id = (SELECT min(id) FROM jobs WHERE state = 'new') "
    "RETURNING id"
)
NOTE = "INSERT INTO log VALUES ('noted')"
CASES = {
    "two clients take the same job, and the second job is lost": ([TAKE], TAKE),
    "another row is deleted than told": (
        ["DELETE FROM t WHERE age = 0 RETURNING name"],
        "UPDATE t SET age = 6 - age",
    ),
    "one row was told to be inserted, none is": (
        ["INSERT INTO orders(what) VALUES ('x')"],
        "UPDATE shop SET open = 0",
    ),
    "an upsert tells an id that no row has": (
        ["INSERT INTO t(name) VALUES ('Eve') ON CONFLICT(name) DO UPDATE SET age = 1"],
        "INSERT INTO t(id, name) VALUES (77, 'Eve')",
    ),
    "last_insert_rowid() is that of somebody else's row": (
        ["INSERT INTO log VALUES ('mine')", "SELECT last_insert_rowid()"],
        "INSERT INTO log VALUES ('of somebody else')",
    ),
    "the order of rows": (
        ["SELECT t.* FROM t JOIN r ON t.id = r.id ORDER BY r.n", NOTE],
        "UPDATE r SET n = 3 - n",
    ),
    "large reals": (["SELECT what FROM log", NOTE], "UPDATE log SET what = 1e30"),
    "the last item is sold twice, and a trigger hides it": (
        ["UPDATE stock SET n = n - 1 RETURNING n"],
        "UPDATE stock SET n = n - 1",
    ),
    "an upsert returns another sum, and a trigger hides it": (
        ["INSERT INTO sums(k) VALUES ('x') ON CONFLICT(k) DO UPDATE SET n = n + 5 RETURNING n"],
        "UPDATE sums SET n = 9",
    ),
    "the first of two new ids is that of somebody else's row": (
        ["INSERT INTO jobs VALUES (NULL, 'a'), (1000, 'b') RETURNING id"],
        "INSERT INTO jobs(state) VALUES ('of somebody else')",
    ),
    "another one of two rows is ignored, so the last id is wrong": (
        ["INSERT OR IGNORE INTO t(name) VALUES ('Eve'), ('Bob')"],
        "UPDATE t SET name = 'Eve' WHERE name = 'Bob'",
    ),
    "the order of rows by a column that * does not show": (
        ["SELECT * FROM queue ORDER BY rowid", NOTE],
        "UPDATE queue SET rowid = 10 - rowid",
    ),
    "the order of what a full-text search finds": (
        ["SELECT * FROM docs WHERE docs MATCH 'cat' ORDER BY rank", NOTE],
        "UPDATE docs SET rowid = 10 - rowid",
    ),
}


async def test_R21_what_was_told_is_told_again(tmp_path: Path) -> None:
    broken: list[str] = []
    async with one_database(tmp_path, *SCHEMA) as world, world.client() as client:
        for name, (steps, others) in CASES.items():
            for sql in FRESH:
                assert (await post(client, "exec", sql=sql)).status_code == 200, sql
            tx = Tx(client)
            for sql in steps:
                await tx.send(sql)
            await post(client, "exec", sql=others)
            if (await tx.end("commit")).status_code == 200:
                broken.append(name)
    assert not broken


OF_ONE = (
    "CREATE TABLE log (what)",
    "CREATE TABLE _q (x)",
    "CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT)",
    "INSERT INTO people(name) VALUES ('Zoe'), ('Ada')",
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INT DEFAULT 0)",
    "CREATE TABLE d (id INTEGER PRIMARY KEY, name TEXT, rev INT DEFAULT 0)",
    (
        "CREATE TRIGGER rev AFTER UPDATE OF name ON d "
        "BEGIN UPDATE d SET rev = rev + 1 WHERE id = new.id; END"
    ),
    "INSERT INTO d(name) VALUES ('x'), ('y')",
    "CREATE TABLE s (id INTEGER PRIMARY KEY, name TEXT)",
    (
        "CREATE TRIGGER twice AFTER INSERT ON s WHEN new.name <> 'copy' "
        "BEGIN INSERT INTO s(name) VALUES ('copy'); END"
    ),
)
WRITE = "INSERT INTO log VALUES (1)"
ALONE = {
    # First: the table of the idempotency keys must not be there yet.
    "who reads sqlite_master": ["SELECT name FROM sqlite_master WHERE type = 'table'", WRITE],
    "LIMIT without ORDER BY": ["SELECT name FROM people LIMIT 1", WRITE],
    "an UPDATE of the id itself": ["UPDATE d SET id = id + 10 WHERE id = 2 RETURNING id, name"],
    "FROM that begins nothing": [
        "UPDATE d SET rev = name IS DISTINCT FROM 'x' WHERE id = 1 RETURNING rev"
    ],
    "rows that another table chooses": [
        {
            "sql": "WITH p AS (SELECT ? AS n) UPDATE d AS e SET rev = ? FROM people, p "
            "WHERE people.id = e.id AND p.n = ? RETURNING rev + ?",
            "args": [1, 2, 1, 3],
        }
    ],
    "RETURNING beside an AFTER trigger": ["UPDATE d SET name = 'z' WHERE id = 1 RETURNING rev"],
    "an upsert beside a trigger": [
        "INSERT INTO d(id, name) VALUES (1, 'u'), (50, 'v') ON CONFLICT DO UPDATE SET name = 'w' RETURNING id"
    ],
    "RETURNING of a row that two VALUES hit": [
        (
            "INSERT INTO t(name) VALUES ('x'), ('x') ON CONFLICT(name) DO UPDATE SET age = age + 1 "
            "RETURNING age"
        )
    ],
    "RETURNING with a subquery": ["UPDATE d SET rev = rev + 1 RETURNING (SELECT sum(rev) FROM d)"],
    "a table called _q": ["SELECT x FROM _q", WRITE],
    "two rows into a table whose trigger inserts one": ["INSERT INTO s(name) VALUES ('a'), ('b')"],
}


async def test_R21_who_is_alone_commits(tmp_path: Path) -> None:
    broken: list[str] = []
    async with one_database(tmp_path, *OF_ONE) as world, world.client() as client:
        for name, steps in ALONE.items():
            tx = Tx(client)
            answers = [await tx.send(sql) for sql in steps]
            if tx.token:
                answers.append(await tx.end("commit"))
            wrong = [a.json()["detail"][:150] for a in answers if a.status_code != 200]
            if wrong:
                broken.append(f"{name}: {wrong[0]}")
        named = "WITH a AS (SELECT (1) replace) UPDATE t SET name = 'x'"
        answer = await post(client, "exec", sql=named)
        if answer.status_code != 200:
            broken.append(f"a column called replace, in an ordinary write: {answer.text[:90]}")
    assert not broken, "\n".join(broken)


IDS = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)",
    "CREATE TABLE log (what)",
    "CREATE TABLE refs (id)",
    "INSERT INTO log VALUES (1), (2)",
)
INSERTS = {
    "INSERT INTO t(name) SELECT 'x'": "SELECT max(id) FROM t",
    "INSERT INTO t(rowid, name) VALUES (50, 'x')": "SELECT max(id) FROM t",
    "INSERT INTO log VALUES ('x')": "SELECT max(rowid) FROM log",
}


async def test_R21_the_last_id_is_that_of_the_last_row(tmp_path: Path) -> None:
    broken: list[str] = []
    async with one_database(tmp_path, *IDS) as world, world.client() as client:
        for insert, last in INSERTS.items():
            await post(client, "exec", sql="DELETE FROM refs")
            tx = Tx(client)
            await tx.do(insert)
            await tx.do("INSERT INTO refs VALUES (last_insert_rowid())")
            await tx.commit()
            found, right = await rows(client, "SELECT id FROM refs"), await rows(client, last)
            if found != right:
                broken.append(f"{insert}: {found} instead of {right}")
    assert not broken, "\n".join(broken)


async def test_R21_a_rolled_back_id_does_not_stop_the_inserts_of_others(tmp_path: Path) -> None:
    async with one_database(tmp_path, *IDS) as world, world.client() as client:
        beside, greedy, other = Tx(client), Tx(client), Tx(client)
        await beside.do("SELECT 1")  # any transaction that stays open
        await greedy.do("INSERT INTO t(id, name) VALUES (9223372036854775807, 'x')")
        await greedy.send("INSERT INTO t(name) VALUES ('y')")
        await greedy.end("rollback")
        assert await other.do("INSERT INTO t(name) VALUES ('z')")


async def test_R21_an_imported_copy_is_read_as_a_member_reads_it_that_starts_later(
    tmp_path: Path,
) -> None:
    """ANALYZE has an influence on which row comes first. The file brings what it had found."""
    pairs = ",".join(f"(1,{5000 - n})" for n in range(3000))
    with rqliteds(tmp_path, "a", "b") as running:
        urls = {("one", name): running[name].url for name in "ab"}
        for one in running.values():
            await one.ready()
        async with gateway(urls) as world, world.client() as client:
            for sql in (
                "CREATE TABLE jobs (id INTEGER PRIMARY KEY, state INT, due INT)",
                "CREATE INDEX by_state ON jobs(state)",
                "CREATE INDEX by_due ON jobs(due)",
                f"INSERT INTO jobs(state, due) VALUES {pairs}",
                "ANALYZE",
            ):
                answer = await post(client, "exec", database="a", sql=sql)
                assert answer.status_code == 200, answer.text
            file = (await client.get("/v1/database/export?database=a")).content
            answer = await client.post("/v1/database/import?database=b", content=file)
            assert answer.status_code == 200, answer.text
            tx = Tx(client, database="b")
            await tx.do("SELECT id, due FROM jobs WHERE state = 1 AND due > 0 LIMIT 1")
            await tx.do("INSERT INTO jobs(state) VALUES (2)")
            await tx.commit()


async def test_R21_functions_that_rqlited_lacks_are_refused_before_the_commit(
    tmp_path: Path,
) -> None:
    async with one_database(tmp_path, "CREATE TABLE t (a)") as world, world.client() as client:
        tx = Tx(client)
        assert "no such function: sqrt" in (await tx.send("SELECT sqrt(4)")).text
        await tx.do("INSERT INTO t VALUES (2)")
        await tx.commit()


async def test_R21_too_many_rows_do_not_end_the_transaction(tmp_path: Path) -> None:
    many = f"json_each('{[1] * 400}')"
    async with one_database(tmp_path, "CREATE TABLE t (a)") as world, world.client() as client:
        tx = Tx(client)
        await tx.do("INSERT INTO t VALUES (1)")
        refused = await tx.send(f"INSERT INTO t SELECT 1 FROM {many} a, {many} b RETURNING a")
        assert kind_of(refused) == "too-many-rows"
        assert await tx.do("SELECT count(*) FROM t") == [[1]]


async def test_R21_answers_have_a_limit_together(tmp_path: Path) -> None:
    async with one_database(tmp_path) as world, world.client() as client:
        tx = Tx(client)
        await tx.do("SELECT 1")
        large = 10 * ["SELECT hex(zeroblob(3500000)) AS a"]
        assert kind_of(await tx.send(*large)) == "result-too-large"
        assert (await tx.end("rollback")).status_code == 200


def test_F121_blanks_after_a_savepoint_take_no_time() -> None:
    """They once took a worker minutes. Such a test ends by its timeout."""
    assert not is_savepoint(f"SAVEPOINT a{2_000_000 * ' '}x")
    assert is_savepoint('  rollback  TRANSACTION to savepoint "a b" ; ')
    assert is_savepoint("RELEASE a")


async def test_F220_an_autoincrement_id_is_never_used_again(tmp_path: Path) -> None:
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a)"
    insert = "INSERT INTO t(a) VALUES (1)"
    async with one_database(tmp_path, schema) as world, world.client() as client:
        five = [Tx(client) for _ in range(5)]
        assert [(await tx.do(insert))[1] for tx in five] == [1, 2, 3, 4, 5]
        await post(client, "transaction", queries=[insert, "DELETE FROM t"])
        for n in (4, 2, 1, 3):  # these have passed each other, which is no conflict
            await five[n].commit()
        assert kind_of(await five[0].end("commit")) == "conflict"
        assert await rows(client, "SELECT id FROM t") == [[2], [3], [4], [5]]


async def test_F115_a_trigger_from_an_open_transaction_takes_no_text_for_the_present(
    tmp_path: Path,
) -> None:
    async with one_database(tmp_path, "CREATE TABLE t (a, b)") as world, world.client() as client:
        tx = Tx(client)
        await tx.do("CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET b = julianday(a); END")
        await tx.commit()
        await post(client, "exec", sql="INSERT INTO t VALUES ('now', 1)")
        assert await rows(client, "SELECT b FROM t") == [[None]]


async def test_F196_the_commit_of_reads_may_be_repeated(tmp_path: Path) -> None:
    async with one_database(tmp_path) as world, world.client() as client:
        committed, given_up = Tx(client), Tx(client)
        for tx, how in ((committed, "commit"), (given_up, "rollback")):
            await tx.do("SELECT 1")
            await tx.end(how)
        await committed.commit()
        assert kind_of(await given_up.end("commit")) == "transaction-gone"
