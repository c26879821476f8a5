"""Open transactions in the hands of programs that do not wait, or do not give up (F312, F313)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.client.users import users
from torpor import AlreadyCommitted, AsyncClient, AsyncTransaction, Conflict
from torpor.awaiting import AsyncDatabase
from torpor.errors import (
    MayHaveCommitted,
    Problem,
    SQLError,
    Timeout,
    TorporError,
    Unreachable,
)

pytestmark = pytest.mark.real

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
    request = client.request

    async def lossy(call: Any) -> None:
        if sent:
            await request(call)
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
            late.setattr(client, "request", lossy)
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
            cut.setattr(client, "request", failing(client, kind(Problem("", "")), sent=sent))
            await transaction.commit()
        if sent:  # "run it again" would do it twice
            with pytest.raises(MayHaveCommitted):
                await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(kind):  # noqa: PT012
            nowhere = failing(client, Unreachable(Problem("", "")), sent=False)
            cut.setattr(client, "request", nowhere)
            await transaction.commit()
        await transaction.commit()
        assert await count(database) == 1


async def test_a_rollback_after_a_lost_commit_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with counter(tmp_path) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(MayHaveCommitted):  # noqa: PT012
            lossy = failing(client, MayHaveCommitted(Problem("", "")), sent=True)
            cut.setattr(client, "request", lossy)
            await transaction.commit()
        with pytest.raises(AlreadyCommitted):
            await transaction.rollback()


async def test_F313_a_first_statement_fails_inside_the_transaction(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        transaction = database.begin()
        with pytest.raises(SQLError, match="UNIQUE"):
            await transaction.execute("INSERT INTO t VALUES ('k', 1)")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(database.execute, "DELETE FROM t")  # waits for the write lock
            await trio.sleep(0.3)
            await transaction.execute("INSERT INTO t VALUES ('since k is there', 1)")
            await transaction.commit()
        assert (await database.query("SELECT * FROM t")).rows == ()


async def test_a_write_after_an_outdated_read_ends_the_transaction(tmp_path: Path) -> None:
    async with counter(tmp_path) as (_, database):
        transaction = database.begin()
        await transaction.query("SELECT n FROM t")
        await database.execute(ADD)
        for _ in range(2):
            with pytest.raises(Conflict):
                await transaction.execute(ADD)
        with pytest.raises(Conflict):
            await transaction.commit()
        assert await count(database) == 1


async def test_atomically_waits_for_the_write_lock_instead_of_failing(tmp_path: Path) -> None:
    async def increment(transaction: AsyncTransaction) -> None:
        ((n,),) = await transaction.query("SELECT n + 1 FROM t")
        await transaction.execute("UPDATE t SET n = ?", [n])

    async def ten_times() -> None:
        for _ in range(10):
            await database.atomically(increment, tries=1)

    async with counter(tmp_path) as (_, database):
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(ten_times)
        assert await count(database) == 80
