"""A connection that threads, tasks or forked processes share never mixes up its users."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from tests.client.faults import in_child
from tests.client.shop import Shop
from torpor import Client, Refused, calls, dbapi

pytestmark = [
    pytest.mark.real,
    pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning"),
    pytest.mark.long,
]

INSERT = "INSERT INTO t VALUES (?, ?)"
COUNT = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 16000) SELECT x FROM c"
NUMBERS = [(x,) for x in range(1, 16_001)]


@pytest.fixture
def connection(shop: Shop) -> Iterator[dbapi.Connection]:
    with closing(dbapi.connect(shop.url)) as connection:
        yield connection


def rows(connection: dbapi.Connection, sql: str, *args: Any) -> list[Any]:
    return connection.execute(sql, args).fetchall()


def test_equal_steps_of_two_holders_of_a_token_are_not_taken_for_one(shop: Shop) -> None:
    step = partial(calls.session_step, "shop", state={}, consistency=None)
    token = shop.client.request(step(["BEGIN"], session=None, number=1)).session
    ours, theirs = (step([(INSERT, [1, "a"])], session=token, number=2) for _ in range(2))
    assert shop.client.request(ours) == shop.client.request(ours)
    with pytest.raises(Refused, match="another request"):
        shop.client.request(theirs)
    shop.client.request(step([], session=token, number=3, close=True))


# Forks.


def test_children_of_a_transaction_that_has_only_read_get_their_own_rows(shop: Shop) -> None:
    names = ["ada", "bob", "cy", "di"]
    shop.database.transaction([(INSERT, [job, name]) for job, name in enumerate(names)])
    engine = create_engine(shop.url)
    with Session(engine) as session:
        name_of = partial(session.scalar, text("SELECT part FROM t WHERE job = :job"))
        jobs = session.scalars(text("SELECT job FROM t")).all()
        outcomes = [in_child(partial(name_of, {"job": job}), session.close) for job in jobs]
        assert outcomes == [[name, None] for name in names]
        assert name_of({"job": 3}) == "di"
    engine.dispose()


@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
def test_child_can_neither_continue_nor_end_the_transaction_of_its_parent(
    shop: Shop, connection: dbapi.Connection, ending: str
) -> None:
    connection.execute(INSERT, [1, "parent"])
    (ended,) = in_child(getattr(connection, ending))
    assert "parent process" in ended if ending == "commit" else ended is None
    write = partial(rows, connection, INSERT, 2, "child")
    failure, _, own = in_child(write, connection.rollback, partial(rows, connection, "SELECT 7"))
    assert "parent process" in failure
    assert own == [(7,)]
    assert shop.rows() == []
    connection.commit()
    assert shop.rows() == [(1, "parent")]


def test_child_cannot_end_a_transaction_of_the_native_client(shop: Shop) -> None:
    with shop.database.begin() as transaction:
        transaction.execute(INSERT, [1, "parent"])
        failure, _ = in_child(transaction.commit, shop.client.disconnect)
        assert "parent process" in failure
    assert shop.rows() == [(1, "parent")]


def test_child_is_told_that_temporary_tables_stay_with_its_parent(
    connection: dbapi.Connection,
) -> None:
    connection.execute("CREATE TEMP TABLE t AS SELECT 7")
    read = partial(rows, connection, "SELECT * FROM t")
    failure, own, _ = in_child(read, read, connection.close)
    assert "temporary" in failure
    assert own == []
    assert read() == [(7,)]


@pytest.mark.parametrize("in_file", [False, True])
def test_child_gets_an_error_for_the_unread_pages_of_its_parent(
    connection: dbapi.Connection, in_file: bool
) -> None:
    cursor = connection.execute(COUNT)
    if in_file:
        connection.execute("SELECT 1")
    first = cursor.fetchmany(6000)
    failure, _, _ = in_child(cursor.fetchall, cursor.close, connection.close)
    assert "parent process" in failure
    assert first + cursor.fetchall() == NUMBERS


def test_child_leaves_the_stream_of_its_parent_alone(shop: Shop) -> None:
    with shop.database.stream(COUNT) as stream:
        failure, _ = in_child(partial(list, stream), stream.close)
        assert "parent process" in failure
        assert list(stream) == NUMBERS


def test_child_does_not_wait_for_a_thread_that_used_the_connection_at_the_fork(shop: Shop) -> None:
    waiting = threading.Event()
    forked = threading.Event()

    class Slow(Client):
        def request(self, call: Any, timeout: float | None = None) -> Any:
            if not waiting.is_set():
                waiting.set()
                forked.wait()
            return super().request(call, timeout)

    connection = dbapi.connect(shop.url, client_factory=Slow)
    with closing(connection), ThreadPoolExecutor(1) as threads:
        parent = threads.submit(rows, connection, INSERT, 1, "parent")
        waiting.wait()
        try:
            write = partial(rows, connection, INSERT, 2, "child")
            assert in_child(write, connection.commit) == [[], None]
        finally:
            forked.set()
        parent.result()
        connection.commit()
    assert shop.rows() == [(1, "parent"), (2, "child")]


# Threads and tasks.


def test_threads_lose_no_commit_and_get_their_own_row_ids(
    shop: Shop, connection: dbapi.Connection
) -> None:
    def work(job: int) -> tuple[int | None, int]:
        with connection:
            return connection.execute(INSERT, [job, ""]).lastrowid, job

    with ThreadPoolExecutor(4) as threads:
        acknowledged = sorted(threads.map(work, range(100)))
    assert acknowledged == [*shop.database.query("SELECT rowid, job FROM t ORDER BY rowid").rows]


def test_end_of_a_block_does_not_roll_back_what_another_thread_writes_after_its_commit(
    shop: Shop, connection: dbapi.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def commit_and_switch_threads() -> None:
        monkeypatch.undo()
        connection.commit()
        threads.submit(connection.execute, INSERT, [2, "other"]).result()

    with ThreadPoolExecutor(1) as threads:
        monkeypatch.setattr(connection, "commit", commit_and_switch_threads)
        with connection:
            connection.execute(INSERT, [1, "block"])
        threads.submit(connection.commit).result()
    assert shop.rows() == [(1, "block"), (2, "other")]


def test_threads_read_all_pages_of_their_own_queries(connection: dbapi.Connection) -> None:
    with ThreadPoolExecutor(4) as threads:
        assert all(result == NUMBERS for result in threads.map(rows, [connection] * 8, [COUNT] * 8))


def test_threads_take_turns_in_a_transaction_and_a_stream_of_the_native_client(shop: Shop) -> None:
    expected = [(job, "") for job in range(40)]
    with ThreadPoolExecutor(4) as threads:
        with shop.database.begin() as transaction:
            list(threads.map(partial(transaction.execute, INSERT), expected))
        with shop.database.stream("SELECT * FROM t", page=2) as stream:
            assert sorted(itertools.chain(*threads.map(list, [stream] * 4))) == expected


def test_tasks_take_turns_on_a_connection_of_sqlalchemy(shop: Shop) -> None:
    async def write() -> None:
        engine = create_async_engine(shop.url.replace("torpor:", "torpor+async:"))
        async with engine.begin() as shared:
            await asyncio.gather(*(shared.exec_driver_sql(INSERT, (job, "")) for job in range(8)))
        await engine.dispose()

    asyncio.run(write())
    assert shop.rows() == [(job, "") for job in range(8)]
