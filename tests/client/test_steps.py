"""Open transactions in the hands of programs that do not wait, or do not give up (F312, F313)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.client import AsyncClient, Conflict, dbapi
from runtime.client.awaiting import AsyncDatabase
from runtime.client.errors import (
    MayHaveCommitted,
    Problem,
    Refused,
    SQLError,
    Timeout,
    TorporError,
    Unreachable,
)
from tests.client.users import users

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("rqlited_path")]

ADD = "UPDATE t SET n = n + 1"


@asynccontextmanager
async def counter(directory: Path) -> AsyncIterator[tuple[AsyncClient, AsyncDatabase]]:
    async with (
        users(directory) as world,
        AsyncClient("one", [world.address], world.keys["one"]) as client,
    ):
        database = client.database("users")
        await database.execute("CREATE TABLE t (k UNIQUE, n)")
        await database.execute("INSERT INTO t VALUES ('k', 0)")
        yield client, database


async def count(database: AsyncDatabase) -> Any:
    return (await database.query("SELECT n FROM t")).scalar()


def failing(client: AsyncClient, error: TorporError, *, sent: bool) -> Callable[..., Any]:
    """A way to the gateway that loses each request, or each answer."""
    carry_out = client.carry_out

    async def lossy(call: Any) -> None:
        if sent:
            await carry_out(call)
        raise error

    return lossy


async def test_F313_statements_that_are_sent_at_once_commit_together(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        async with database.begin() as transaction, trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(transaction.execute, ADD)
        assert await count(database) == 3


async def test_F313_a_statement_without_an_answer_never_commits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with counter(tmp_path) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        with monkeypatch.context() as late, pytest.raises(Timeout):  # noqa: PT012
            lossy = failing(client, Timeout(Problem("timeout", "")), sent=True)
            late.setattr(client, "carry_out", lossy)
            await transaction.execute(ADD)
        with pytest.raises(Conflict, match="no answer"):
            await transaction.execute(ADD)
        for _ in range(2):
            with pytest.raises(Conflict, match="no answer"):
                await transaction.commit()
        assert await count(database) == 0


@pytest.mark.parametrize(("kind", "sent"), [(Unreachable, False), (MayHaveCommitted, True)])
async def test_F313_a_commit_that_has_failed_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: type[TorporError], sent: bool
) -> None:
    async with counter(tmp_path) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(kind):  # noqa: PT012
            cut.setattr(client, "carry_out", failing(client, kind(Problem("", "")), sent=sent))
            await transaction.commit()
        if sent:  # "run it again" would do it twice
            with pytest.raises(MayHaveCommitted):
                await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(kind):  # noqa: PT012
            nowhere = failing(client, Unreachable(Problem("", "")), sent=False)
            cut.setattr(client, "carry_out", nowhere)
            await transaction.commit()
        await transaction.commit()
        assert await count(database) == 1


async def test_F313_a_constraint_that_the_first_statement_violates_counts(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        transaction = database.begin()
        with pytest.raises(SQLError, match="UNIQUE"):
            await transaction.execute("INSERT INTO t VALUES ('k', 1)")
        await database.execute("DELETE FROM t")
        await transaction.execute("INSERT INTO t VALUES ('since k is there', 1)")
        with pytest.raises(Conflict):
            await transaction.commit()


async def test_F313_what_a_trigger_raises_in_the_first_statement_counts(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        await database.execute(
            "CREATE TRIGGER g BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'kept'); END"
        )
        transaction = database.begin()
        with pytest.raises(SQLError, match="kept"):
            await transaction.execute("DELETE FROM t")
        await database.execute(ADD)
        assert (await transaction.query("SELECT n FROM t")).rows == ((0,),), (
            "its state is as it was"
        )
        await transaction.rollback()


async def test_F313_a_write_whose_rows_are_refused_does_not_commit(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        await database.execute("CREATE TABLE times (at DATETIME)")
        transaction = database.begin()
        await transaction.execute(ADD)
        with pytest.raises(Refused, match="value-not-exact"):
            await transaction.execute("INSERT INTO times VALUES ('0001-01-01') RETURNING at")
        with pytest.raises(Refused, match="and then failed"):
            await transaction.commit()


async def test_F313_a_second_commit_after_a_conflict_fails_too(tmp_path: Path) -> None:
    def story(address: str) -> None:
        with closing(dbapi.connect(address)) as one, dbapi.connect(address) as other:
            one.cursor().execute("CREATE TABLE t (n)").execute("INSERT INTO t VALUES (0)")
            one.commit()
            one.cursor().execute("SELECT n FROM t").execute(ADD)
            other.cursor().execute(ADD)
            other.commit()
            for _ in range(2):
                with pytest.raises(dbapi.OperationalError):
                    one.commit()
            assert one.cursor().execute(ADD).execute("SELECT n FROM t").fetchall() == [(2,)]
            one.commit()

    async with users(tmp_path) as world:
        host = world.address.removeprefix("http://")
        await trio.to_thread.run_sync(story, f"torpor://{world.keys['one']}@{host}/one/users")


@pytest.mark.parametrize(
    "insert",
    [
        "INSERT INTO people VALUES (NULL, ?) ON CONFLICT DO NOTHING RETURNING id",
        "INSERT OR IGNORE INTO people (mail) SELECT ? RETURNING id",
    ],
)
async def test_F312_two_are_not_both_told_the_same_new_id(tmp_path: Path, insert: str) -> None:
    async with counter(tmp_path) as (_, database):
        await database.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, mail)")
        ann, bob = database.begin(), database.begin()
        assert (await ann.query(insert, ["ann"])).rows == (await bob.query(insert, ["bob"])).rows
        await ann.commit()
        with pytest.raises(Conflict):
            await bob.commit()


async def test_F312_an_upsert_has_to_meet_the_same_row_again(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        await database.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, mail, n)")
        await database.execute("CREATE UNIQUE INDEX mails ON people (lower(mail))")
        await database.execute("INSERT INTO people VALUES (1, 'ann', 0)")
        transaction = database.begin()
        await transaction.execute(
            "INSERT INTO people VALUES (NULL, 'Ann', 0) ON CONFLICT DO UPDATE SET n = 1 RETURNING id"
        )
        await database.execute("UPDATE people SET mail = 'bob'")
        with pytest.raises(Conflict):
            await transaction.commit()
