"""The synchronous client.

Several threads may use it at the same time. All decisions are made in :mod:`torpor.policy`.
"""

from __future__ import annotations

import contextlib
import random
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

import httpx

from torpor import calls
from torpor.calls import Call, Consistency, Key, Statement
from torpor.errors import Conflict, Problem, Refused, TorporError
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


class Transaction:
    """An open transaction, from :meth:`Database.begin`. It begins with its first statement. In a
    ``with`` block it commits at the end, or is rolled back after an exception."""

    def __init__(self, client: Client, steps: Steps) -> None:
        self._client = client
        self._steps = steps
        self._turn = threading.Lock()

    def query(self, sql: str, args: Arguments = None) -> Rows:
        """Read, and see what this transaction has written. Raises
        :class:`~torpor.errors.TorporError`."""
        return as_rows((self.run([(sql, args)]))[-1])

    def execute(self, sql: str, args: Arguments = None) -> Written:
        """Write. Nobody else sees it before the commit. The first write waits for the write lock,
        and raises :class:`~torpor.errors.Conflict` if earlier reads are no longer true."""
        return as_written((self.run([(sql, args)]))[-1])

    def run(self, statements: Iterable[Statement]) -> tuple[Rows | Written, ...]:
        """Carry out several statements at once. The first that fails is the last one."""
        return self._carry_out(self._steps.run(statements))

    def commit(self) -> None:
        """Commit. Raises :class:`~torpor.errors.Conflict` if the transaction was rolled
        back. After any other error, call it again to learn the outcome."""
        self._carry_out(self._steps.commit())

    def rollback(self) -> None:
        """Roll back. Raises :class:`~torpor.errors.AlreadyCommitted` if an earlier commit,
        whose answer was lost, has succeeded."""
        self._carry_out(self._steps.rollback())

    def _carry_out(self, talk: Talk[T]) -> T:
        # It cannot wait for its turn: greenlets of one thread use this class too.
        if not self._turn.acquire(blocking=False):
            raise Refused(Problem("in-use", "this transaction is busy with another statement"))
        try:
            reply: Any = None
            while True:
                call = talk.send(reply)
                try:
                    reply = self._client.carry_out(call)
                except TorporError as error:
                    reply = error
        except StopIteration as end:
            return end.value
        finally:
            self._turn.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is None:
            self.commit()
        else:
            with contextlib.suppress(TorporError):  # without it, the transaction ends later
                self.rollback()


class Stream:
    """The rows of a query, from :meth:`Database.stream`.

    Use it in a ``with`` block, which runs the query and finally frees the server's cursor.
    Iteration raises :class:`~torpor.errors.TorporError`."""

    def __init__(self, client: Client, pages: Pages) -> None:
        self._client = client
        self._pages = pages

    @property
    def columns(self) -> tuple[str, ...]:
        return self._pages.columns

    @property
    def types(self) -> tuple[str, ...]:
        return self._pages.types

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Row:
        self._fill()
        if not self._pages.rows:
            raise StopIteration
        return self._pages.rows.popleft()

    def _fill(self) -> None:
        while not self._pages.rows and (call := self._pages.request()) is not None:
            self._pages.receive(self._client.carry_out(call))

    def close(self) -> None:
        if (call := self._pages.close()) is not None:
            with contextlib.suppress(TorporError):  # then it expires
                self._client.carry_out(call, calls.CLOSE_S)

    def __enter__(self) -> Self:
        self._fill()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


class Database:
    """One database of the application, from :meth:`Client.database`. A first write creates it."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self.name = name

    def __repr__(self) -> str:
        return f"<Database {self.name!r} of {self._client!r}>"

    def query(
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
        return self._client.carry_out(
            calls.query(self.name, sql, args, consistency, max_stale, wake), timeout
        )

    def execute(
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
        return self._client.carry_out(calls.execute(self.name, sql, args, idempotency_key), timeout)

    def transaction(
        self,
        statements: Iterable[Statement],
        *,
        idempotency_key: Key = False,
        timeout: float | None = None,
    ) -> tuple[Rows | Written, ...]:
        """Carry out all statements or none, and return a result for each. Raises
        :class:`~torpor.errors.TorporError`."""
        return self._client.carry_out(
            calls.transaction(self.name, statements, idempotency_key), timeout
        )

    def stream(
        self,
        sql: str,
        args: Arguments = None,
        *,
        consistency: Consistency | None = None,
        page: int = calls.PAGE,
    ) -> Stream:
        """Read any number of rows from one snapshot, with at most ``page`` of them in memory.
        Raises ValueError unless ``sql`` is one statement that only reads."""
        return Stream(self._client, Pages(self.name, sql, args, consistency, page))

    def begin(
        self, *, consistency: Consistency | None = None, immediate: bool = False
    ) -> Transaction:
        """A transaction that stays open while the program reads, decides and writes. With
        ``strong``, it sees all that was acknowledged before its first statement. ``immediate``: it
        takes the write lock before its first statement, so nobody can invalidate its reads."""
        return Transaction(self._client, Steps(self.name, consistency, immediate))

    def atomically(
        self, work: Callable[[Transaction], T], *, tries: int = TRIES, immediate: bool = True
    ) -> T:
        """Run ``work`` in a transaction, commit, and return its result. After a conflict, run it
        again from the beginning. Work that only reads needs no write lock: ``immediate=False``."""
        for pause in pauses(tries):
            try:
                with self.begin(immediate=immediate) as transaction:
                    return work(transaction)
            except Conflict:
                if pause is None:
                    raise
                time.sleep(pause)
        raise AssertionError

    def create(self, *, timeout: float | None = None) -> None:
        """Create the database, unless it exists."""
        self._client.carry_out(calls.create(self.name), timeout)

    def create_table(
        self, schema: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Create a table. ``schema``: the whole CREATE TABLE statement. Returns the rows affected:
        0."""
        return self._client.carry_out(
            calls.create_table(self.name, schema, idempotency_key), timeout
        )

    def drop_table(
        self, table: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Drop a table. Returns the rows affected: 0."""
        return self._client.carry_out(calls.drop_table(self.name, table, idempotency_key), timeout)

    def schema(self, *, timeout: float | None = None) -> Schema:
        """The tables of the database, and their columns."""
        return self._client.carry_out(calls.schema(self.name), timeout)

    def settings(self, *, timeout: float | None = None) -> Settings:
        """The settings of the database."""
        return self._client.carry_out(calls.settings(self.name), timeout)

    def configure(self, *, foreign_keys: bool, timeout: float | None = None) -> Settings:
        """Change the settings of the database, and return them. The key needs the scope admin."""
        return self._client.carry_out(calls.configure(self.name, foreign_keys), timeout)


class Client:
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
        self._opening = threading.Lock()
        self._http: httpx.Client | None = None

    def __repr__(self) -> str:
        return f"<Client of {self.app!r}>"

    def connect(self) -> Self:
        """Ask a gateway with the key, so that a wrong address or key is noticed now. This is not
        needed before a call."""
        self.list(limit=1)
        return self

    def disconnect(self) -> None:
        """Close all connections. A later call opens new ones."""
        with self._opening:
            opened, self._http = self._http, None
        if opened is not None:
            opened.close()

    def __enter__(self) -> Self:
        try:
            return self.connect()
        except BaseException:
            self.disconnect()
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.disconnect()

    def database(self, name: str) -> Database:
        """One of the application's databases. It need not exist yet."""
        return Database(self, name)

    def list(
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
        return self.carry_out(calls.databases(prefix, cursor, limit), timeout)

    def carry_out(self, call: Call[T], timeout: float | None = None) -> T:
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
                step = talk.send(self._send(call, step) if isinstance(step, Send) else _rest(step))
        except StopIteration as end:
            return end.value

    def _send(self, call: Call[Any], send: Send) -> Answered | Failed:
        deadline = time.monotonic() + send.timeout
        path, limit = send.peer + call.path, timeouts(send.timeout)
        http = self._opened()
        try:
            with http.stream(
                call.method, path, content=call.body, headers=call.headers, timeout=limit
            ) as response:
                parts: list[bytes] = []
                for part in response.iter_bytes():
                    parts.append(part)
                    if time.monotonic() > deadline:
                        return late(time.monotonic())
            return Answered(
                time.monotonic(), response.status_code, response.headers, b"".join(parts)
            )
        except httpx.RequestError as error:
            return failed(error, time.monotonic())

    def _opened(self) -> httpx.Client:
        with self._opening:
            if self._http is None:
                self._http = httpx.Client(**self._wire.options())
            return self._http


def _rest(pause: Pause) -> Rested:
    time.sleep(pause.seconds)
    return Rested(time.monotonic())
