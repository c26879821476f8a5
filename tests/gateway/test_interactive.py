"""Transactions that stay open between requests, as a client sees them (R21): real workers and a real
rqlited."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from attrs import evolve

from runtime.gateway.interactive.open_ones import WHOLE_S, Token
from runtime.settings.file import SettingsError
from runtime.settings.load import load
from tests.gateway.gateway_world import World, databases, kind_of, one_database, post
from tests.gateway.transactions_world import Tx, rows

pytestmark = pytest.mark.real

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INT NOT NULL DEFAULT 0 CHECK (age < 100))",
    "CREATE TABLE log (what TEXT)",
    "INSERT INTO t(id, name) VALUES (1, 'Ada'), (2, 'Bob')",
)


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[World]:
    async with one_database(tmp_path, *SCHEMA) as world:
        yield world


async def test_R21_own_writes_are_seen_and_others_see_them_after_the_commit(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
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
        tx = Tx(client)
        await tx.do("DELETE FROM t")
        await tx.do("CREATE TABLE new (x)")
        assert (await tx.end("rollback")).json() == {"success": True}
        assert await rows(client, "SELECT count(*) FROM t") == [[2]]
        assert kind_of(await tx.send("SELECT 1")) == "transaction-gone"
        assert (await tx.end("rollback")).json() == {"success": True}


@pytest.mark.parametrize(
    ("told", "change"),
    [
        ("SELECT name FROM t WHERE id = 1", "UPDATE t SET name = 'Eve' WHERE id = 1"),
        ("SELECT count(*) FROM t WHERE age > 5", "INSERT INTO t(name, age) VALUES ('Eve', 6)"),
        ("UPDATE t SET age = 1 WHERE age = 0", "DELETE FROM t WHERE id = 2"),
        ("INSERT INTO t(name) VALUES ('Eve')", "INSERT INTO t(name) VALUES ('Eve')"),
        ("DELETE FROM t WHERE id = 1 RETURNING name", "UPDATE t SET name = 'Eve' WHERE id = 1"),
        ("PRAGMA table_info(log)", "ALTER TABLE log ADD COLUMN more"),
    ],
)
async def test_R21_a_commit_fails_when_its_client_would_be_told_something_else(
    served: World, told: str, change: str
) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do(told)
        await tx.do("INSERT INTO log VALUES ('so')")
        assert (await post(client, "exec", sql=change)).status_code == 200
        answer = await tx.end("commit")
        assert kind_of(answer) == "conflict"
        assert told in answer.json()["detail"]
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_R21_what_nobody_has_changed_commits_beside_other_writes(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("SELECT name FROM t WHERE id = 1")
        await tx.do("UPDATE t SET age = age + 1 WHERE id = 1")
        await post(client, "exec", sql="UPDATE t SET age = age + 10")
        await tx.commit()
        assert await rows(client, "SELECT age FROM t") == [[11], [10]]


async def test_R21_savepoints_and_errors_are_part_of_it(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("SAVEPOINT one")
        taken = await tx.send("INSERT INTO t(name) VALUES ('Ada')")
        assert kind_of(taken) == "sql-error"
        assert "UNIQUE constraint failed: t.name" in taken.json()["detail"]
        await tx.do("INSERT INTO log VALUES ('undone')")
        await tx.do("ROLLBACK TO one")
        assert kind_of(await tx.send("SELECT * FROM nothing")) == "sql-error"
        await tx.do("INSERT INTO log VALUES ('done')")
        await tx.commit()
        assert await rows(client, "SELECT what FROM log") == [["done"]]


async def test_R21_an_error_that_would_not_come_again_is_a_conflict(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("SELECT 1")
        assert kind_of(await tx.send("INSERT INTO t(name) VALUES ('Ada')")) == "sql-error"
        await tx.do("INSERT INTO log VALUES ('because Ada is there')")
        await post(client, "exec", sql="DELETE FROM t WHERE name = 'Ada'")
        assert kind_of(await tx.end("commit")) == "conflict"
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_F196_repeated_steps_and_commits_have_one_effect(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("INSERT INTO log VALUES ('a')")
        tx.steps -= 1
        again = await tx.send("INSERT INTO log VALUES ('a')")
        assert again.json()["results"][0]["rows_affected"] == 1
        await tx.commit()
        await tx.commit()
        assert (await tx.end("outcome")).json() == {"committed": True}
        assert await rows(client, "SELECT what FROM log") == [["a"]]


async def test_R21_a_commit_may_bring_last_statements(served: World) -> None:
    async def commit(tx: Tx, *queries: str) -> httpx.Response:
        body = {"transaction": tx.token, "queries": queries}
        return await client.post("/v1/transaction/commit", json=body)

    async with served.client() as client:
        tx, failing = Tx(client), Tx(client)
        await tx.do("SELECT name FROM t")
        for _ in range(2):
            assert (await commit(tx, "INSERT INTO log VALUES ('a')")).json() == {"committed": True}
        await failing.do("INSERT INTO log VALUES ('b')")
        assert kind_of(await commit(failing, "INSERT INTO t(name) VALUES ('Ada')")) == "sql-error"
        assert kind_of(await failing.end("commit")) == "transaction-gone"
        assert await rows(client, "SELECT what FROM log") == [["a"]]


async def test_F196_who_has_heard_no_can_rely_on_it(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("INSERT INTO log VALUES ('a')")
        assert (await tx.end("outcome")).json() == {"committed": False}
        assert kind_of(await tx.end("commit")) == "transaction-gone"
        assert await rows(client, "SELECT count(*) FROM log") == [[0]]


async def test_F196_no_outcome_is_forgotten_while_its_transaction_can_commit(served: World) -> None:
    with pytest.raises(SettingsError, match="idempotency_ttl"):
        load(None, [f"gateway.idempotency_ttl={2 * WHOLE_S:g}s"])
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("SELECT 1")
        old = Token.read(tx.token)
        tx.token = str(evolve(old, id=f"{old.began - 86_400:x}-{24 * '0'}"))
        assert (await tx.end("commit")).json()["may_have_committed"] is True


async def test_R36_nobody_else_can_use_it(served: World) -> None:
    async with served.client() as client, served.client("two") as other:
        tx = Tx(client)
        await tx.do("INSERT INTO log VALUES ('a')")
        assert kind_of(await Tx(other, tx.token).send("SELECT 1")) == "transaction-gone"
        await tx.commit()


async def test_F195_P36_it_survives_that_rqlited_folds_its_log(served: World) -> None:
    async with served.client() as client:
        early, during = Tx(client), Tx(client)
        await early.do("INSERT INTO log VALUES ('a')")
        async with served.host.folds.announced(databases[served.keeper.urls["one", "users"]]):
            await during.do("INSERT INTO log VALUES ('b')")
            await _fold(served, client)
        for tx in (early, during):
            assert await tx.do("SELECT name FROM t") == [["Ada"], ["Bob"]]
            await tx.end("rollback")


async def test_F195_without_a_warning_it_is_over(served: World) -> None:
    async with served.client() as client:
        tx = Tx(client)
        await tx.do("INSERT INTO log VALUES ('a')")
        await _fold(served, client)
        assert kind_of(await tx.send("SELECT name FROM t")) == "transaction-gone"


async def _fold(served: World, client: httpx.AsyncClient) -> None:
    """Write before and after a snapshot."""
    await post(client, "exec", sql="INSERT INTO t(id, name) VALUES (9, 'late')")
    async with httpx.AsyncClient() as http:
        url = served.keeper.urls["one", "users"]
        assert (await http.post(f"{url}/snapshot")).status_code == 200
    await post(client, "exec", sql="UPDATE t SET name = 'later' WHERE id = 9")
