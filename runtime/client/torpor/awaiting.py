"""The asynchronous client, for asyncio and trio.

Several tasks of one event loop may use it at the same time. All decisions are made in
:mod:`torpor.policy`.
"""

from __future__ import annotations

import contextlib
import random
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, Final, Self, TypeVar

import anyio
import httpx

from torpor import calls
from torpor.calls import Call, Consistency, Key, Statement
from torpor.errors import Conflict, TorporError
from torpor.policy import Answered, Failed, Gateways, Pause, Rested, Send, conversation
from torpor.steps import TRIES, Steps, Talk, pauses
from torpor.stream import Pages
from torpor.values import (
    Arguments,
    Row,
    Rows,
    Schema,
    Settings,
    Written,
    as_rows,
    as_written,
)
from torpor.wire import failed, late, timeouts, wire

T = TypeVar("T")


FAREWELL_S: Final = 1.0
"""How long a transaction that is left by an exception waits for its rollback."""
_GRACE_S: Final = 0.5
"""httpx's own timeouts should come first, because they show whether something was sent. So ours
comes later by this time."""


class _Body(httpx.AsyncByteStream):
    """The body of a request, without an asynchronous generator. When a connection ends early, httpx
    leaves its own generator unfinished."""

    def __init__(self, octets: bytes) -> None:
        self._octets = octets
        self._left: list[bytes] = []

    def __aiter__(self) -> Self:
        self._left = [self._octets] if self._octets else []
        return self

    async def __anext__(self) -> bytes:
        if not self._left:
            raise StopAsyncIteration
        return self._left.pop()


class AsyncTransaction:
    """An open transaction, from :meth:`AsyncDatabase.begin`. It begins with its first statement. In
    an ``async with`` block it commits at the end, or is rolled back after an exception."""

    def __init__(self, client: AsyncClient, steps: Steps) -> None:
        self._client = client
        self._steps = steps
        self._turn = anyio.Lock()

    async def query(self, sql: str, args: Arguments = None) -> Rows:
        """Read, and see what this transaction has written. Raises
        :class:`~torpor.errors.TorporError`."""
        return as_rows((await self.run([(sql, args)]))[-1])

    async def execute(self, sql: str, args: Arguments = None) -> Written:
        """Write. Nobody else sees it before the commit. The first write waits for the write lock,
        and raises :class:`~torpor.errors.Conflict` if earlier reads are no longer true."""
        return as_written((await self.run([(sql, args)]))[-1])

    async def run(self, statements: Iterable[Statement]) -> tuple[Rows | Written, ...]:
        """Carry out several statements at once. The first that fails is the last one."""
        return await self._carry_out(self._steps.run(statements))

    async def commit(self) -> None:
        """Commit. Raises :class:`~torpor.errors.Conflict` if the transaction was rolled
        back. After any other error, call it again to learn the outcome."""
        await self._carry_out(self._steps.commit())

    async def rollback(self) -> None:
        """Roll back. Raises :class:`~torpor.errors.AlreadyCommitted` if an earlier commit,
        whose answer was lost, has succeeded."""
        await self._carry_out(self._steps.rollback())

    async def _carry_out(self, talk: Talk[T]) -> T:
        reply: Any = None
        async with self._turn:
            while True:
                try:
                    call = talk.send(reply)
                except StopIteration as end:
                    return end.value
                try:
                    reply = await self._client.carry_out(call)
                except TorporError as error:
                    reply = error

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:
            await self.commit()
        elif kind is not GeneratorExit:
            # Also when it is cancelled. Without it, the transaction keeps its place for 30 s.
            with anyio.move_on_after(FAREWELL_S, shield=True), contextlib.suppress(TorporError):
                await self.rollback()


class AsyncStream:
    """The rows of a query, from :meth:`AsyncDatabase.stream`.

    Use it in an ``async with`` block, which runs the query and finally frees the server's cursor.
    Iteration raises :class:`~torpor.errors.TorporError`."""

    def __init__(self, client: AsyncClient, pages: Pages) -> None:
        self._client = client
        self._pages = pages

    @property
    def columns(self) -> tuple[str, ...]:
        return self._pages.columns

    @property
    def types(self) -> tuple[str, ...]:
        return self._pages.types

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Row:
        await self._fill()
        if not self._pages.rows:
            raise StopAsyncIteration
        return self._pages.rows.popleft()

    async def _fill(self) -> None:
        while not self._pages.rows and (call := self._pages.request()) is not None:
            self._pages.receive(await self._client.carry_out(call))

    async def aclose(self) -> None:
        if (call := self._pages.close()) is not None:
            with (
                anyio.CancelScope(shield=True),
                contextlib.suppress(TorporError),
            ):  # then it expires
                await self._client.carry_out(call, calls.CLOSE_S)

    async def __aenter__(self) -> Self:
        await self._fill()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not GeneratorExit:
            await self.aclose()


class AsyncDatabase:
    """One database of the application, from :meth:`AsyncClient.database`. A first write creates
    it."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self._client = client
        self.name = name

    def __repr__(self) -> str:
        return f"<AsyncDatabase {self.name!r} of {self._client!r}>"

    async def query(
        self,
        sql: str,
        args: Arguments = None,
        *,
        consistency: Consistency | None = None,
        max_stale: float | str | None = None,
        wake: bool | None = None,
        timeout: float | None = None,
    ) -> Rows:
        """Carry out one statement that reads. Raises :class:`~torpor.errors.TorporError`.

        ``max_stale``: seconds, or a text such as "30s". While the database sleeps, the answer may
        come from its copy and be this old, and the database is not woken. ``wake``: a sleeping
        database answers with its newest rows, and is woken a second later. With False it sleeps on.
        With True the read waits until it is awake."""
        return await self._client.carry_out(
            calls.query(self.name, sql, args, consistency, max_stale, wake), timeout
        )

    async def execute(
        self,
        sql: str,
        args: Arguments = None,
        *,
        idempotency_key: Key = False,
        timeout: float | None = None,
    ) -> Written:
        """Carry out one statement that writes. Raises :class:`~torpor.errors.TorporError`.

        With an ``idempotency_key`` (True makes a new one), it is tried again even when nobody knows
        whether it has happened, and still takes effect only once."""
        return await self._client.carry_out(
            calls.execute(self.name, sql, args, idempotency_key), timeout
        )

    async def transaction(
        self,
        statements: Iterable[Statement],
        *,
        idempotency_key: Key = False,
        timeout: float | None = None,
    ) -> tuple[Rows | Written, ...]:
        """Carry out all statements or none, and return a result for each. Raises
        :class:`~torpor.errors.TorporError`."""
        return await self._client.carry_out(
            calls.transaction(self.name, statements, idempotency_key), timeout
        )

    def stream(
        self,
        sql: str,
        args: Arguments = None,
        *,
        consistency: Consistency | None = None,
        page: int = calls.PAGE,
    ) -> AsyncStream:
        """Read any number of rows from one snapshot, with at most ``page`` of them in memory.
        Raises ValueError unless ``sql`` is one statement that only reads."""
        return AsyncStream(self._client, Pages(self.name, sql, args, consistency, page))

    def begin(
        self, *, consistency: Consistency | None = None, immediate: bool = False
    ) -> AsyncTransaction:
        """A transaction that stays open while the program reads, decides and writes. With
        ``strong``, it sees all that was acknowledged before its first statement. ``immediate``: it
        takes the write lock before its first statement, so nobody can invalidate its reads."""
        return AsyncTransaction(self._client, Steps(self.name, consistency, immediate))

    async def atomically(
        self,
        work: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        tries: int = TRIES,
        immediate: bool = True,
    ) -> T:
        """Run ``work`` in a transaction, commit, and return its result. After a conflict, run it
        again from the beginning. Work that only reads needs no write lock: ``immediate=False``."""
        for pause in pauses(tries):
            try:
                async with self.begin(immediate=immediate) as transaction:
                    return await work(transaction)
            except Conflict:
                if pause is None:
                    raise
                await anyio.sleep(pause)
        raise AssertionError

    async def create(self, *, timeout: float | None = None) -> None:
        """Create the database, unless it exists."""
        await self._client.carry_out(calls.create(self.name), timeout)

    async def create_table(
        self, schema: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Create a table. ``schema``: the whole CREATE TABLE statement. Returns the rows affected:
        0."""
        return await self._client.carry_out(
            calls.create_table(self.name, schema, idempotency_key), timeout
        )

    async def drop_table(
        self, table: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Drop a table. Returns the rows affected: 0."""
        return await self._client.carry_out(
            calls.drop_table(self.name, table, idempotency_key), timeout
        )

    async def schema(self, *, timeout: float | None = None) -> Schema:
        """The tables of the database, and their columns."""
        return await self._client.carry_out(calls.schema(self.name), timeout)

    async def settings(self, *, timeout: float | None = None) -> Settings:
        """The settings of the database."""
        return await self._client.carry_out(calls.settings(self.name), timeout)

    async def configure(self, *, foreign_keys: bool, timeout: float | None = None) -> Settings:
        """Change the settings of the database, and return them. The key needs the scope admin."""
        return await self._client.carry_out(calls.configure(self.name, foreign_keys), timeout)


class AsyncClient:
    """A client of one application (R20).

    ``app``: the name of the application; a key of another one is refused (F142). ``peers``: the
    addresses of one or more gateways, ``http://host:port``; each of them can answer every call.
    ``timeout``: seconds for a whole call, including tries and pauses. ``patience``: for so many
    seconds, a call that certainly did not happen is tried again. ``tls``: which certificates to
    trust at https addresses; by default those that the system trusts."""

    def __init__(
        self,
        app: str,
        peers: Sequence[str],
        key: str,
        *,
        timeout: float = 40.0,
        patience: float = 5.0,
        tls: ssl.SSLContext | None = None,
        connections: int = 100,
    ) -> None:
        self.app = app
        self._gateways = Gateways(peers)
        self._wire = wire(app, peers, key, tls, connections)
        self._timeout = timeout
        self._patience = patience
        self._http: httpx.AsyncClient | None = None

    def __repr__(self) -> str:
        return f"<AsyncClient of {self.app!r}>"

    async def connect(self) -> Self:
        """Ask a gateway with the key, so that a wrong address or key is noticed now. This is not
        needed before a call."""
        await self.list(limit=1)
        return self

    async def disconnect(self) -> None:
        """Close all connections. A later call opens new ones."""
        opened, self._http = self._http, None
        if opened is not None:
            await opened.aclose()

    async def __aenter__(self) -> Self:
        try:
            return await self.connect()
        except BaseException:
            await self.disconnect()
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.disconnect()

    def database(self, name: str) -> AsyncDatabase:
        """One of the application's databases. It need not exist yet."""
        return AsyncDatabase(self, name)

    async def list(
        self,
        *,
        prefix: str = "",
        cursor: str = "",
        limit: int | None = None,
        timeout: float | None = None,
    ) -> tuple[str, ...]:
        """The names of the application's databases that begin with ``prefix`` and come after
        ``cursor``, in ascending order: all, or the first ``limit``. The last name of a full page
        is the cursor of the next one."""
        return await self.carry_out(calls.databases(prefix, cursor, limit), timeout)

    async def carry_out(self, call: Call[T], timeout: float | None = None) -> T:
        """Carry out any call, to its end."""
        talk = conversation(
            call,
            self._gateways,
            now=time.monotonic(),
            timeout=self._timeout if timeout is None else timeout,
            patience=self._patience,
            chance=random.random(),
        )
        try:
            step = next(talk)
            while True:
                step = talk.send(
                    await (self._send(call, step) if isinstance(step, Send) else _rest(step))
                )
        except StopIteration as end:
            return end.value

    async def _send(self, call: Call[Any], send: Send) -> Answered | Failed:
        http = self._opened()
        path, limit = send.peer + call.path, timeouts(send.timeout)
        request = http.build_request(
            call.method, path, content=call.body, headers=call.headers, timeout=limit
        )
        request.stream = _Body(call.body)
        try:
            with anyio.fail_after(send.timeout + _GRACE_S):
                response = await http.send(request)
            return Answered(
                time.monotonic(), response.status_code, response.headers, response.content
            )
        except httpx.RequestError as error:
            return failed(error, time.monotonic())
        except TimeoutError:
            return late(time.monotonic())

    def _opened(self) -> httpx.AsyncClient:
        if self._http is None:
            self._http = httpx.AsyncClient(**self._wire.options())
        return self._http


async def _rest(pause: Pause) -> Rested:
    await anyio.sleep(pause.seconds)
    return Rested(time.monotonic())
