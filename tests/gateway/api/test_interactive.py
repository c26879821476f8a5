"""Transactions that stay open between requests, as a client sees them (R21): real workers and a real
rqlited."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

from runtime.common.settings.file import SettingsError
from runtime.common.settings.load import load
from runtime.gateway.routing.sessions import LONG_S, Token
from tests.gateway.gateway_world import World, one_database, post, prepare, rows
from tests.gateway.transaction import Transaction, failure_of

pytestmark = pytest.mark.real

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INT NOT NULL DEFAULT 0 CHECK (age < 100))",
    "CREATE TABLE log (what TEXT)",
    "INSERT INTO t(id, name) VALUES (1, 'Ada'), (2, 'Bob')",
)


@pytest.fixture
async def served(empty: World) -> World:
    await prepare(empty, *SCHEMA)
    return empty


async def test_R21_transaction_sees_its_own_writes_and_others_see_them_after_the_commit(
    served: World,
) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        assert await tx.do("SELECT count(*) FROM t") == [[2]]
        assert await tx.do("INSERT INTO t(name) VALUES (?), ('Dan')", "Cid") == (2, 4)
        assert await tx.do("UPDATE t SET age = age + 1 WHERE id > ?", 2) == (2, 0)
        assert await tx.do("SELECT name, age FROM t WHERE id > 2 ORDER BY id") == [
            ["Cid", 1],
            ["Dan", 1],
        ]
        assert await rows(client, "SELECT count(*) FROM t") == [[2]]
        await tx.commit()
        assert await rows(client, "SELECT name, age FROM t WHERE id > 2") == [
            ["Cid", 1],
            ["Dan", 1],
        ]


async def test_R21_a_rollback_leaves_nothing(served: World) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("DELETE FROM t")
        await tx.do("CREATE TABLE new (x)")
        await tx.do("ROLLBACK")
        assert await rows(client, "SELECT count(*) FROM t") == [[2]]
        assert failure_of(await tx.send("SELECT 1")) == "transaction-gone"


async def test_R21_the_first_write_fails_if_an_earlier_read_is_no_longer_true(
    served: World,
) -> None:
    async with served.client() as client:
        for read, change in (
            ("SELECT name FROM t WHERE id = 1", "UPDATE t SET name = 'Eve' WHERE id = 1"),
            ("SELECT count(*) FROM t WHERE age > 5", "INSERT INTO t(name, age) VALUES ('Fay', 6)"),
            ("PRAGMA table_info(log)", "ALTER TABLE log ADD COLUMN more"),
        ):
            tx = Transaction(client)
            await tx.do(read)
            assert (await post(client, "exec", sql=change)).status_code == 200
            assert failure_of(await tx.send("INSERT INTO log(what) VALUES ('so')")) == "conflict"
            assert failure_of(await tx.send("COMMIT")) == "transaction-gone"
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_R21_transaction_commits_beside_other_writes_if_its_reads_still_hold(
    served: World,
) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("SELECT name FROM t WHERE id = 1")
        await post(client, "exec", sql="UPDATE t SET age = age + 10")
        await tx.do("UPDATE t SET age = age + 1 WHERE id = 1")
        await tx.commit()
        assert await rows(client, "SELECT age FROM t") == [[11], [10]]


async def test_R21_transaction_supports_savepoints_and_continues_after_errors(
    served: World,
) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("SAVEPOINT one")
        taken = await tx.send("INSERT INTO t(name) VALUES ('Ada')")
        assert failure_of(taken) == "sql-error"
        assert "UNIQUE constraint failed: t.name" in taken.json()["error"]["detail"]
        await tx.do("INSERT INTO log VALUES ('undone')")
        await tx.do("ROLLBACK TO one")
        assert failure_of(await tx.send("SELECT * FROM nothing")) == "sql-error"
        await tx.do("INSERT INTO log VALUES ('done')")
        await tx.commit()
        assert await rows(client, "SELECT what FROM log") == [["done"]]


async def test_R21_first_write_conflicts_if_an_earlier_failed_read_would_now_succeed(
    served: World,
) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("SELECT count(*) FROM t")
        assert failure_of(await tx.send("SELECT * FROM later")) == "sql-error"
        await post(client, "exec", sql="CREATE TABLE later (a)")
        assert failure_of(await tx.send("INSERT INTO log VALUES ('it is missing')")) == "conflict"
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_repeated_steps_and_commits_have_one_effect(served: World) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("SELECT 1")
        await tx.do("INSERT INTO log VALUES ('a')")
        again = await tx.send("INSERT INTO log VALUES ('a')", again=True)
        assert again.json()["results"][-1]["rows_affected"] == 1
        assert failure_of(await tx.send("DELETE FROM log", again=True)) == "bad-request"
        await tx.commit()
        await tx.commit(again=True)
        assert await rows(client, "SELECT what FROM log") == [["a"]]


async def test_a_commit_that_arrives_after_the_close_fails(served: World) -> None:
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("INSERT INTO log VALUES ('a')")
        late = evolve(tx)
        tx.steps += 1  # that step is the commit, which is still in flight
        assert (await tx.send(close=True)).json()["session"] is None
        assert failure_of(await late.send("COMMIT")) == "transaction-gone"
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_idempotency_ttl_outlasts_transactions_and_an_older_commit_has_an_unknown_outcome(
    served: World,
) -> None:
    with pytest.raises(SettingsError, match="idempotency_ttl"):
        load(None, [f"gateway.idempotency_ttl={2 * LONG_S:g}s"])
    async with served.client() as client:
        tx = Transaction(client)
        await tx.do("SELECT 1")
        old = Token.of("users", tx.token or "")
        tx.token = str(evolve(old, id=f"{old.began - 86_400:x}-{32 * '0'}-{old.credential}"))
        assert (await tx.send("COMMIT")).json()["may_have_committed"] is True


async def test_P36_open_transaction_survives_a_snapshot_of_rqlited(tmp_path: Path) -> None:
    async with one_database(tmp_path, *SCHEMA) as world, world.client() as client:
        url = world.engine.urls["one", "users"]
        reader, writer = Transaction(client), Transaction(client)
        assert await reader.do("SELECT count(*) FROM log") == [[0]]
        await writer.do("INSERT INTO log VALUES ('a')")
        async with world.client("", base_url=url) as rqlited:
            assert (await rqlited.post("/snapshot")).status_code == 200
        assert await writer.do("SELECT name FROM t ORDER BY id") == [["Ada"], ["Bob"]]
        assert await reader.do("SELECT name FROM t ORDER BY id") == [["Ada"], ["Bob"]]
        await writer.commit()
        assert await rows(client, "SELECT what FROM log") == [["a"]]
        again = await reader.send("SELECT count(*) FROM log")
        if failure_of(again) is None:
            assert again.json()["results"][0]["rows"] == [[0]]
        else:
            assert failure_of(again) == "conflict", "its snapshot is gone, and its read is not true"


async def test_transaction_that_begins_on_an_empty_wal_survives_a_snapshot(tmp_path: Path) -> None:
    async with one_database(tmp_path, *SCHEMA) as world, world.client() as client:
        tx = Transaction(client)
        async with world.client("", base_url=world.engine.urls["one", "users"]) as rqlited:
            assert (await rqlited.post("/snapshot")).status_code == 200
            assert await tx.do("SELECT count(*) FROM t") == [[2]]
            await post(client, "exec", sql="INSERT INTO log VALUES ('meanwhile')")
            assert (await rqlited.post("/snapshot")).status_code == 200
        await tx.do("INSERT INTO log SELECT max(name) FROM t")
        await tx.commit()
        assert await rows(client, "SELECT what FROM log") == [["meanwhile"], ["Bob"]]
