"""The client's open transactions stay correct when a program sends statements concurrently, or
continues after an error."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.client.users import users
from tests.gateway.gateway_world import World
from torpor import AsyncClient, AsyncTransaction, Conflict
from torpor.awaiting import AsyncDatabase
from torpor.errors import (
    MayHaveCommitted,
    Problem,
    SQLError,
    SQLRefused,
    Timeout,
    TorporError,
    Unreachable,
)

pytestmark = pytest.mark.real

ADD = "UPDATE t SET n = n + 1"
LOST = MayHaveCommitted(Problem("broken", "", may_have_committed=True))


@asynccontextmanager
async def counter(world: World) -> AsyncIterator[tuple[AsyncClient, AsyncDatabase]]:
    async with AsyncClient("one", [world.address], world.keys["one"]) as client:
        database = client.database("users")
        await database.execute("CREATE TABLE t (k UNIQUE, n)")
        await database.execute("INSERT INTO t VALUES ('k', 0)")
        yield client, database


async def count(database: AsyncDatabase) -> Any:
    return (await database.query("SELECT n FROM t")).scalar()


def failing(client: AsyncClient, error: TorporError, *, sent: bool) -> Callable[..., Any]:
    """A way to the gateway that loses each request, or each answer."""
    request = client.request

    async def lossy(call: Any, _timeout: float | None) -> None:
        if sent:
            await request(call)
        raise error

    return lossy


async def test_statements_that_are_sent_at_once_commit_together(empty: World) -> None:
    async with counter(empty) as (_, database):
        async with database.begin() as transaction, trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(transaction.execute, ADD)
        assert await count(database) == 3


async def test_transaction_cannot_commit_after_a_statement_got_no_response(
    empty: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client cannot know whether that statement has run, so a commit could store a write that
    the application saw fail."""
    async with counter(empty) as (client, database):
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
async def test_a_commit_that_has_failed_can_be_repeated(
    empty: World, monkeypatch: pytest.MonkeyPatch, kind: type[TorporError], sent: bool
) -> None:
    error = kind(Problem("", "", may_have_committed=sent))
    async with counter(empty) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(kind):  # noqa: PT012
            cut.setattr(client, "request", failing(client, error, sent=sent))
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


async def test_a_commit_whose_response_is_lost_is_repeated(
    empty: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_one(call: Any, _timeout: float | None) -> None:
        monkeypatch.undo()
        await client.request(call)
        raise LOST

    async with counter(empty) as (client, database):
        async with database.begin() as transaction:
            await transaction.execute(ADD)
            monkeypatch.setattr(client, "request", lose_one)
        assert await count(database) == 1


async def test_a_transaction_that_sqlite_has_rolled_back_runs_nothing_more(
    empty: World,
) -> None:
    async with counter(empty) as (_, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        for ending in ("COMMIT", f"ROLLBACK; {ADD}"):
            with pytest.raises(SQLRefused):
                await transaction.execute(ending)
        with pytest.raises(SQLError, match="UNIQUE"):
            await transaction.execute("INSERT OR ROLLBACK INTO t VALUES ('k', 1)")
        with pytest.raises(Conflict, match="UNIQUE"):
            await transaction.execute(ADD)
        with pytest.raises(Conflict, match="UNIQUE"):
            await transaction.commit()
        assert await count(database) == 0


async def test_read_only_transaction_fails_when_its_worker_dies(tmp_path: Path) -> None:
    async with (
        users(tmp_path) as world,
        AsyncClient("one", [world.address], world.keys["one"]) as client,
    ):
        transaction = client.database("users").begin()
        await transaction.query("SELECT 1")
        (worker,) = world.workers()
        worker.kill()
        with pytest.raises(Conflict):
            await transaction.query("SELECT 1")


async def test_a_transaction_can_switch_foreign_keys_off_and_a_failed_commit_ends_it(
    empty: World,
) -> None:
    orphan = "INSERT INTO c VALUES ('nobody')"
    async with counter(empty) as (_, database):
        await database.execute("CREATE TABLE c (k REFERENCES t (k) DEFERRABLE INITIALLY DEFERRED)")
        transaction = database.begin()
        await transaction.execute(orphan)
        with pytest.raises(SQLError, match="FOREIGN KEY"):
            await transaction.commit()
        with pytest.raises(Conflict):
            await transaction.execute("DELETE FROM c")
        async with database.begin() as transaction:
            await transaction.run(["PRAGMA foreign_keys = OFF", orphan])
        assert (await database.query("SELECT k FROM c")).rows == (("nobody",),)


async def test_a_commit_whose_outcome_is_no_longer_stored_is_not_a_conflict(
    empty: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    forgotten = MayHaveCommitted(Problem("transaction-gone", "", may_have_committed=True))
    async with counter(empty) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        monkeypatch.setattr(client, "request", failing(client, forgotten, sent=True))
        with pytest.raises(MayHaveCommitted):
            await transaction.commit()


async def test_a_rollback_after_a_lost_commit_is_an_error(
    empty: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with counter(empty) as (client, database):
        transaction = database.begin()
        await transaction.execute(ADD)
        with monkeypatch.context() as cut, pytest.raises(MayHaveCommitted):  # noqa: PT012
            lossy = failing(client, LOST, sent=True)
            cut.setattr(client, "request", lossy)
            await transaction.commit()
        with pytest.raises(MayHaveCommitted):
            await transaction.rollback()


async def test_failed_first_statement_leaves_the_transaction_open_with_its_write_lock(
    empty: World,
) -> None:
    async with counter(empty) as (_, database):
        transaction = database.begin()
        with pytest.raises(SQLError, match="UNIQUE"):
            await transaction.execute("INSERT INTO t VALUES ('k', 1)")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(database.execute, "DELETE FROM t")  # waits for the write lock
            await trio.sleep(0.3)
            await transaction.execute("INSERT INTO t VALUES ('since k is there', 1)")
            await transaction.commit()
        assert (await database.query("SELECT * FROM t")).rows == ()


async def test_a_write_after_an_outdated_read_ends_the_transaction(empty: World) -> None:
    async with counter(empty) as (_, database):
        transaction = database.begin()
        await transaction.query("SELECT n FROM t")
        await database.execute(ADD)
        for _ in range(2):
            with pytest.raises(Conflict):
                await transaction.execute(ADD)
        with pytest.raises(Conflict):
            await transaction.commit()
        assert await count(database) == 1


async def test_atomically_waits_for_the_write_lock_instead_of_failing(empty: World) -> None:
    async def increment(transaction: AsyncTransaction) -> None:
        ((n,),) = await transaction.query("SELECT n + 1 FROM t")
        await transaction.execute("UPDATE t SET n = ?", [n])

    async def ten_times() -> None:
        for _ in range(10):
            await database.atomically(increment, tries=1)

    async with counter(empty) as (_, database):
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(ten_times)
        assert await count(database) == 80
