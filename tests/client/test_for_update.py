"""A read FOR UPDATE takes the write lock, so that transactions wait where PostgreSQL's would."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from sqlalchemy import Engine, column, create_engine, exc, select, table, text
from sqlalchemy.ext.asyncio import create_async_engine

from tests.client.faults import counted_steps
from tests.launcher import Node
from torpor import Admin, Client, dbapi

pytestmark = pytest.mark.real

SCHEMA = "CREATE TABLE counter (id INTEGER PRIMARY KEY, n); INSERT INTO counter VALUES (1, 0);"
COUNTER = table("counter", column("n"))
READ = select(COUNTER)
LEVELS = ("SERIALIZABLE", "READ COMMITTED")


def address(node: Node, database: str = "users") -> str:
    return f"torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/{database}"


@pytest.fixture
def engine(three: list[Node]) -> Iterator[Engine]:
    engine = create_engine(address(three[0]))
    with engine.connect() as connection:
        connection.connection.executescript(SCHEMA)
    yield engine
    engine.dispose()


def increment(engine: Engine) -> None:
    with engine.begin() as connection:
        n = connection.scalar(READ.with_for_update())
        time.sleep(0.002)
        connection.execute(COUNTER.update().values(n=n + 1))


def count(engine: Engine) -> int:
    with engine.connect() as connection:
        return connection.scalar(READ)


@pytest.mark.parametrize("level", LEVELS)
def test_four_threads_neither_fail_nor_lose_an_update(engine: Engine, level: str) -> None:
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, [engine.execution_options(isolation_level=level)] * 80))
    assert count(engine) == 80


def test_tasks_neither_fail_nor_lose_an_update(three: list[Node], engine: Engine) -> None:
    async def story() -> None:
        awaited = create_async_engine(address(three[1]).replace("torpor:", "torpor+async:"))

        async def add_one() -> None:
            async with awaited.begin() as connection:
                n = await connection.scalar(READ.with_for_update())
                await connection.execute(COUNTER.update().values(n=n + 1))

        await asyncio.gather(*(add_one() for _ in range(20)))
        await awaited.dispose()

    asyncio.run(story())
    assert count(engine) == 20


@pytest.mark.usefixtures("engine")
def test_django_waits_for_the_lock_and_reports_no_lost_commit_as_done(three: list[Node]) -> None:
    program = [sys.executable, "-m", "tests.client.django_locks", address(three[0])]
    subprocess.run(program, check=True, cwd=Path(__file__).parents[2])


def test_first_read_takes_the_lock_without_a_further_request(
    three: list[Node], engine: Engine
) -> None:
    uncached = create_engine(address(three[0]) + "?cache=off")
    count(uncached)
    with counted_steps() as steps:
        increment(uncached)
    assert steps.call_count == 3
    assert count(engine) == 1
    uncached.dispose()


@pytest.mark.parametrize("earlier", ["SELECT 1", "SELECT n FROM counter", "PRAGMA cache_size = 9"])
def test_later_read_takes_the_lock_and_nowait_fails_at_once(engine: Engine, earlier: str) -> None:
    with engine.connect() as holder:
        holder.execute(text("SELECT 0"))
        holder.execute(text(earlier))
        holder.execute(READ.with_for_update(nowait=True))
        for level in (*LEVELS, "AUTOCOMMIT"):
            with engine.execution_options(isolation_level=level).connect() as second:
                began = time.monotonic()
                with pytest.raises(exc.OperationalError, match="database is locked"):
                    second.execute(READ.with_for_update(nowait=True))
                assert time.monotonic() - began < 2
                second.rollback()
                assert second.scalar(READ) == 0
        holder.execute(COUNTER.update().values(n=7))
        holder.commit()
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        assert connection.scalar(READ.with_for_update(nowait=True)) == 7
        increment(engine)


@pytest.mark.parametrize("options", ["", "?cache=off"])
def test_read_after_a_temporary_write_takes_the_lock(
    three: list[Node], engine: Engine, options: str
) -> None:
    with closing(dbapi.connect(address(three[0]) + options)) as holder:
        holder.execute("CREATE TEMP TABLE scratch (a)")
        holder.execute("INSERT INTO scratch VALUES (1)")
        cursor = holder.cursor()
        cursor.for_update = "wait"
        cursor.execute("SELECT n FROM counter")
        with engine.connect() as second, pytest.raises(exc.OperationalError, match="locked"):
            second.execute(READ.with_for_update(nowait=True))


def test_later_read_of_a_missing_database_leaves_its_transaction_usable(three: list[Node]) -> None:
    engine = create_engine(address(three[0], "missing"))
    with engine.begin() as connection:
        connection.execute(select(1))
        assert connection.scalar(select(2).with_for_update()) == 2
        connection.execute(text("CREATE TABLE counter AS SELECT 3 AS n"))
    assert count(engine) == 3
    engine.dispose()


def test_conflict_with_an_earlier_read_says_how_to_wait(engine: Engine) -> None:
    for statement in (READ.with_for_update(), COUNTER.update().values(n=0)):
        with engine.connect() as connection:
            connection.execute(READ)
            increment(engine)
            with pytest.raises(exc.OperationalError, match=r"to wait .* with_for_update"):
                connection.execute(statement)
    assert count(engine) == 2


def test_workers_with_skip_locked_never_claim_the_same_value(engine: Engine) -> None:
    def claim(_: int) -> int:
        with engine.begin() as connection:
            n = connection.scalar(READ.with_for_update(skip_locked=True))
            connection.execute(COUNTER.update().values(n=n + 1))
        return n

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(claim, range(20))) == [*range(20)]


def test_first_requests_of_a_missing_tenant_wait_for_each_other(
    three: list[Node], tmp_path: Path
) -> None:
    node = three[0]
    (tmp_path / "1_counter.sql").write_text(SCHEMA)
    with Admin([node.gateway], node.key) as admin:
        admin.push_migrations(tmp_path, "t-*")
    together = threading.Barrier(4, timeout=60)

    def request(engine: Engine) -> None:
        together.wait()
        increment(engine)

    for database in ("t-1", "t-2?transaction_mode=immediate"):
        engine = create_engine(address(node, database))
        while True:  # The push takes a moment.
            with suppress(exc.OperationalError):
                assert count(engine) == 0
                break
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(request, [engine] * 4))
        assert count(engine) == 4
        engine.dispose()
    without_tables = create_engine(address(node, "other"))
    with pytest.raises(exc.OperationalError, match="no such table"):
        increment(without_tables)
    without_tables.dispose()
    with Client(node.app, [node.gateway], node.key) as client:
        assert client.list() == ("t-1", "t-2")
