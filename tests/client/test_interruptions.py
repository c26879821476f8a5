"""An exception from a signal handler, or a cancellation, can come at any point of a transaction. It
is not swallowed, hangs nothing, and hides no open transaction."""

from __future__ import annotations

import asyncio
import gc
import itertools
import re
import select
import signal
import socket
import subprocess
import sys
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any

import anyio
import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

import torpor
from tests.client.faults import Injection, TimeLimitError
from tests.client.shop import Shop
from torpor import AsyncClient, Client, Conflict, calls, dbapi
from torpor.errors import Problem

pytestmark = [
    pytest.mark.real,
    # An exception just after a socket has left the pool leaves it to the garbage collector.
    pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning"),
    pytest.mark.long,
]

INSERT = "INSERT INTO t VALUES (?, ?)"


class Tap:
    """Sees the response to each step before the client does. So a step has always run when the
    client is interrupted, and the test knows its session even if the client never learns it."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self.responses: list[bytes] = []

    def send(self, sock: socket.socket, data: Any, *flags: int) -> int:
        sent = socket.SocketType.send(sock, data, *flags)
        if bytes(data).startswith(b"POST /v1/database/session"):
            select.select([sock], [], [], 30)
            self.responses.append(sock.recv(1 << 16, socket.MSG_PEEK))
        return sent

    def check_released(self, place: object) -> None:
        """Check that the client has left no transaction open. If it may have missed the session's
        first response, it cannot end the session, so do that in its place."""
        responses = self.responses.copy()
        if responses and (token := re.search(rb'"session":"([^"]+)"', responses[-1])):
            assert len(responses) == 1, place
            step = {"session": token[1].decode(), "number": 1 << 50, "close": True}
            with suppress(Conflict):
                self._shop.client.request(
                    calls.session_step("shop", [], state={}, consistency=None, **step)
                )
        self.responses.clear()


@pytest.fixture
def tap(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tap]:
    tap = Tap(shop)

    def send(sock: socket.socket, data: Any, *flags: int) -> int:
        return tap.send(sock, data, *flags)

    monkeypatch.setattr(socket.socket, "send", send)
    yield tap
    gc.collect()


def commits(commit: Callable[[], None]) -> bool:
    try:
        commit()
    except Conflict, dbapi.OperationalError:
        return False
    return True


@pytest.mark.parametrize(
    ("lines", "tries_to_commit"),
    [
        (True, False),
        (False, True),
        pytest.param(True, True, marks=pytest.mark.long),
        pytest.param(False, False, marks=pytest.mark.long),
    ],
)
def test_connection_reports_the_truth_after_an_exception_at_any_point(
    shop: Shop, tap: Tap, lines: bool, tries_to_commit: bool
) -> None:
    """After the exception, a job ends its transaction if it sees one, and notes its failure."""
    expected: dict[tuple[int, str], bool] = {}
    with closing(dbapi.connect(shop.url, isolation_level=None)) as connection:
        for job in itertools.count():
            connection.execute(
                "SELECT 1"
            )  # Each job finds an open socket, and has the same points.
            tap.responses.clear()
            has_written = False
            injection = Injection(job, lines=lines)
            with injection:
                connection.execute("BEGIN")
                connection.execute(INSERT, [job, "work"])
                has_written = True
                connection.commit()
            if not injection.place:
                break
            if not connection.in_transaction:
                expected[job, "work"] = has_written
            elif tries_to_commit:
                if not commits(connection.commit):
                    expected[job, "work"] = False
                    connection.rollback()
                elif has_written:
                    expected[job, "work"] = True
            else:
                with suppress(dbapi.InternalError):  # The outcome of the commit is unknown.
                    connection.rollback()
                    expected[job, "work"] = False
            tap.check_released(injection.place)
            connection.execute(INSERT, [job, "failed"])
            expected[job, "failed"] = True
    stored = shop.rows()
    assert job > 300
    assert len(stored) == len({*stored})
    assert {row: row in stored for row in expected} == expected


def test_native_transaction_holds_no_lock_after_an_exception_at_any_point(
    shop: Shop, tap: Tap
) -> None:
    """Another thread ends each transaction, and the client has only one permit to lose."""
    node = shop.node
    client = Client(node.app, [node.gateway], node.key, connections=1, timeout=10)
    with client, ThreadPoolExecutor(1) as other:
        for job in itertools.count():
            client.database("shop").query("SELECT 1")
            transaction = client.database("shop").begin()
            injection = Injection(job, lines=False)
            with injection, transaction:
                transaction.execute(INSERT, [job, "work"])
            if not injection.place:
                break
            with suppress(torpor.MayHaveCommitted):
                other.submit(transaction.rollback).result(timeout=30)
            tap.check_released(injection.place)
    assert job > 300


def test_temporary_table_keeps_no_transaction_hidden(shop: Shop) -> None:
    """With a temporary table the client has a token, by which it could reach such a transaction."""
    with closing(dbapi.connect(shop.url, isolation_level=None)) as connection:
        connection.execute("CREATE TEMP TABLE kept (x)")
        for job in itertools.count():
            injection = Injection(job, lines=True, only="_send")
            with injection:
                connection.execute("BEGIN IMMEDIATE")
                connection.rollback()
            if not injection.place:
                break
            if connection.in_transaction:
                connection.rollback()
            connection.execute(INSERT, [job, "failed"])
        assert connection.execute("SELECT * FROM kept").fetchall() == []
    assert shop.rows() == [(earlier, "failed") for earlier in range(job)]


def test_interrupted_script_runs_no_statement_twice(shop: Shop) -> None:
    with closing(dbapi.connect(shop.url)) as connection:
        for job in itertools.count():
            injection = Injection(job, lines=True, only="_batches")
            with injection:
                connection.executescript(f"INSERT INTO t VALUES ({job}, ''); SELECT 1")
            if not injection.place:
                break
    assert len(shop.rows()) == len({*shop.rows()})


def test_interrupted_stream_skips_no_page(shop: Shop) -> None:
    count = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 6) SELECT x FROM c"
    for point in itertools.count():
        with shop.database.stream(count, page=3) as stream:
            rows = [next(stream) for _ in range(3)]
            injection = Injection(point, lines=True, only="receive")
            with injection:
                rows.append(next(stream))
            with suppress(torpor.TorporError):
                assert len([*rows, *stream]) == 6, injection.place
        if not injection.place:
            break


def test_interrupted_cursor_never_ends_early_without_an_error(shop: Shop) -> None:
    count = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 10001) SELECT x FROM c"
    with closing(dbapi.connect(shop.url)) as connection:
        for point in itertools.count():
            with closing(connection.execute(count)) as cursor:
                injection = Injection(point, lines=True, only="_fetch")
                with injection:
                    connection.execute("SELECT 1")
                with suppress(dbapi.OperationalError):
                    assert len(cursor.fetchall()) == 10_001, injection.place
            if not injection.place:
                break


# Real signals.


@contextmanager
def signal_during_request(handler: Callable[[], Any], request: bytes) -> Generator[None]:
    """Run ``handler`` for a real signal, just after a request with this text has been sent."""

    def send(sock: socket.socket, data: Any, *flags: int) -> int:
        sent = socket.SocketType.send(sock, data, *flags)
        if request in bytes(data):
            signal.raise_signal(signal.SIGUSR1)
        return sent

    previous = signal.signal(signal.SIGUSR1, lambda *_: handler())
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(socket.socket, "send", send)
            yield
    finally:
        signal.signal(signal.SIGUSR1, previous)


def time_limit() -> None:
    raise TimeLimitError


STORM_OF_SIGNALS = """
import signal, threading
from torpor.blocking_io import call_locked
lock, armed = threading.RLock(), []
def time_limit(*_):
    if armed:
        raise armed.pop()
signal.signal(signal.SIGALRM, time_limit)
signal.setitimer(signal.ITIMER_REAL, 1e-4, 1e-4)
for _ in range(2000):
    try:
        armed.append(TimeoutError)
        while True:
            call_locked(lock, int)
    except TimeoutError:
        assert "unlocked" in repr(lock)
signal.setitimer(signal.ITIMER_REAL, 0)
"""


def test_no_signal_leaves_a_lock_held() -> None:
    subprocess.run([sys.executable, "-c", STORM_OF_SIGNALS], check=True)


def test_interrupted_read_and_wrong_argument_leave_their_transaction_usable(shop: Shop) -> None:
    with closing(dbapi.connect(shop.url)) as connection, connection:
        connection.execute(INSERT, [1, "work"])
        with signal_during_request(time_limit, b"SELECT"), pytest.raises(TimeLimitError):
            connection.execute("SELECT 1")
        with pytest.raises((TypeError, ValueError)):
            connection.execute(INSERT, [2, "\ud800"])
    assert shop.rows() == [(1, "work")]


def test_end_of_a_block_does_not_replace_the_exception_that_interrupts_its_commit(
    shop: Shop,
) -> None:
    with closing(dbapi.connect(shop.url)) as connection:
        connection.execute(INSERT, [1, "work"])
        with (
            signal_during_request(time_limit, b"COMMIT"),
            pytest.raises(TimeLimitError),
            connection,
        ):
            pass
        assert not connection.in_transaction


def test_commit_after_an_unanswered_release_of_an_inner_savepoint_commits(shop: Shop) -> None:
    class Lossy(Client):
        has_lost = False

        def request(self, call: Any, timeout: float | None = None) -> Any:
            step = super().request(call, timeout)
            if b"RELEASE" in call.body and not self.has_lost:
                self.has_lost = True
                raise torpor.MayHaveCommitted(Problem("broken", "", may_have_committed=True))
            return step

    with closing(dbapi.connect(shop.url, client_factory=Lossy)) as connection:
        connection.executescript("SAVEPOINT a; INSERT INTO t VALUES (1, 'work'); SAVEPOINT b")
        with pytest.raises(dbapi.InternalError):
            connection.execute("RELEASE b")
        connection.commit()
    assert shop.rows() == [(1, "work")]


def test_nested_block_of_an_orm_passes_the_exception_on_and_commits_nothing(shop: Shop) -> None:
    def soft_limit() -> None:
        raise RuntimeError  # After a TimeoutError, SQLAlchemy would discard the connection.

    engine = create_engine(shop.url)
    with engine.connect() as connection:
        connection.exec_driver_sql(INSERT, (1, "outer"))
        with (
            signal_during_request(soft_limit, b"inner"),
            pytest.raises(RuntimeError),
            connection.begin_nested(),
        ):
            connection.exec_driver_sql(INSERT, (2, "inner"))
        with pytest.raises(Exception, match="interrupted"):
            connection.commit()
    engine.dispose()
    assert shop.rows() == []


def test_signal_handler_cannot_use_the_connection_that_it_has_interrupted(shop: Shop) -> None:
    def handler() -> None:
        with pytest.raises(dbapi.OperationalError, match="busy with another statement"):
            connection.rollback()

    with (
        closing(dbapi.connect(shop.url)) as connection,
        connection,
        signal_during_request(handler, b"INSERT"),
    ):
        connection.execute(INSERT, [1, "work"])
    assert shop.rows() == [(1, "work")]


# Cancellation.


async def is_cancelled_at(point: int, work: Coroutine[Any, Any, None], *, by_scope: bool) -> bool:
    """Run ``work``, and cancel it when it suspends for this time. Return False if it ends before.
    A scope also cancels every later wait, which asyncio's own cancellation does not."""
    suspensions = 0

    @types.coroutine
    def counting(cancel: Callable[[], Any]) -> Generator[Any, Any]:
        nonlocal suspensions
        resume = partial(work.send, None)
        with suppress(StopIteration):
            while True:
                awaited = resume()
                if suspensions == point:
                    cancel()
                suspensions += 1
                try:
                    resume = partial(work.send, (yield awaited))
                except BaseException as error:  # noqa: BLE001 - it is passed on
                    resume = partial(work.throw, error)

    async def in_task() -> None:
        await counting(asyncio.current_task().cancel)

    if by_scope:
        with anyio.CancelScope() as scope:
            await counting(scope.cancel)
    else:
        task = asyncio.create_task(in_task())
        with suppress(asyncio.CancelledError):
            await task
        assert task.cancelled() == (suspensions > point)
    return suspensions > point


@pytest.mark.parametrize(
    ("backend", "by_scope"), [("asyncio", False), ("asyncio", True), ("trio", True)]
)
def test_native_transaction_reports_the_truth_after_a_cancellation_at_any_await(
    shop: Shop, tap: Tap, backend: str, by_scope: bool
) -> None:
    async def work(transaction: torpor.AsyncTransaction, job: int) -> None:
        async with transaction:
            await transaction.execute(INSERT, [job, "first"])
            await transaction.execute(INSERT, [job, "second"])
            written.add(job)

    async def cancel_each() -> None:
        node = shop.node
        async with AsyncClient(node.app, [node.gateway], node.key, connections=1) as client:
            for job in itertools.count():
                await client.database("shop").query("SELECT 1")
                transaction = client.database("shop").begin()
                is_last = not await is_cancelled_at(job, work(transaction, job), by_scope=by_scope)
                tap.check_released(job)
                if job in written:
                    with suppress(Conflict):
                        await transaction.commit()
                        committed.append(job)
                    tap.responses.clear()
                if is_last:
                    return

    written = set[int]()
    committed = list[int]()
    anyio.run(cancel_each, backend=backend)
    assert committed[-1] > 5
    assert shop.rows() == [(job, part) for job in committed for part in ("first", "second")]


@pytest.mark.parametrize("by_scope", [False, True])
def test_pool_of_sqlalchemy_is_clean_after_a_cancellation_at_any_await(
    shop: Shop, tap: Tap, by_scope: bool
) -> None:
    async def write(job: int, *parts: str) -> None:
        async with engine.begin() as connection:
            for part in parts:
                await connection.exec_driver_sql(INSERT, (job, part))

    async def cancel_each() -> int:
        for job in itertools.count():
            await write(job, "before")
            tap.responses.clear()
            if not await is_cancelled_at(job, write(job, "one", "two"), by_scope=by_scope):
                break
            tap.check_released(job)
        await engine.dispose()
        return job

    engine = create_async_engine(shop.url.replace("torpor:", "torpor+async:"))
    jobs = asyncio.run(cancel_each())
    stored = shop.rows()
    assert jobs > 2
    for job in range(jobs + 1):
        parts = [part for number, part in stored if number == job]
        assert parts in (["before"], ["before", "one", "two"])
