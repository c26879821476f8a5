"""The asynchronous client, for asyncio and trio.

:mod:`torpor.policy` decides what to retry, and :mod:`torpor.awaiting_transport` sends requests.
:mod:`torpor.blocking` is generated from this module, so run ``make client`` after changing it.
"""

from __future__ import annotations

import contextlib
import random
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from os import PathLike
from types import TracebackType
from typing import Literal, Self

from torpor import calls, changes, keep_alive
from torpor.awaiting_io import (
    AsyncSessionLock,
    can_clean_up,
    close_scope,
    rollback_scope,
    sleep,
)
from torpor.awaiting_transport import AsyncTransport
from torpor.calls import Call, Consistency, Key, Point, Statement, TokenScope
from torpor.changes import Batch, Change, Changes, Preview, Reverted, WrittenRows
from torpor.errors import Conflict, CursorReset, NoSuchDatabase, TorporError
from torpor.policy import TRIES, Gateways, Pause, Rested, Send, conversation, pauses
from torpor.session import Exchange, Session, TransactionSession
from torpor.sockets import default_tls
from torpor.stream import Pages
from torpor.upload import IMPORT_S, Progress
from torpor.values import (
    Arguments,
    DatabaseRows,
    Forked,
    History,
    Imported,
    Info,
    Restored,
    Row,
    Rows,
    Schema,
    Settings,
    Token,
    Written,
    as_rows,
    as_written,
)
from torpor.wire import client_headers


async def drive[T](client: AsyncClient, session: Session, exchange: Exchange[T]) -> T:
    """Run ``exchange``, a generator of the requests of ``session``, and return its result. Each
    request is sent through ``client``, and the response or the error is passed back into it."""
    exchange = session.guard(exchange)
    try:
        call = next(exchange)
        while True:
            try:
                result = await client.request(call, call.timeout)
            except TorporError as error:
                call = exchange.throw(error)
            else:
                call = exchange.send(result)
    except StopIteration as end:
        return end.value
    finally:
        keep_alive.watch(session, client._gateways, client._headers, client._tls)  # pyright: ignore[reportPrivateUsage]


class AsyncTransaction:
    """An interactive, serializable transaction, from :meth:`AsyncDatabase.begin`.

    It begins on the server with its first statement. An ``async with`` block commits it at the end,
    and rolls it back after an exception. It keeps the write lock for the server's
    ``gateway.transaction_timeout``, however long the program takes between its statements.
    """

    def __init__(self, client: AsyncClient, session: TransactionSession) -> None:
        self._client = client
        self._session = session
        self._lock = AsyncSessionLock()

    async def query(self, sql: str, args: Arguments = None) -> Rows:
        """Run one statement that reads. It sees this transaction's own writes.

        Args:
            sql: One SQLite statement, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.

        Returns:
            All rows of the result.

        Raises:
            SQLError: SQLite rejected the statement. The transaction can continue.
            Conflict: The transaction was rolled back. Run it again from the start.
        """
        return as_rows((await self.run([(sql, args)]))[-1])

    async def execute(self, sql: str, args: Arguments = None) -> Written:
        """Run one statement that writes. The first write waits for the database's write lock.

        Args:
            sql: One SQLite statement, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.

        Returns:
            The number of changed rows, and the id of the last inserted one.

        Raises:
            SQLError: SQLite rejected the statement. The transaction can continue.
            Conflict: Rows that the transaction has read have changed, or the lock was not granted
                in time. Run it again from the start.
        """
        return as_written((await self.run([(sql, args)]))[-1])

    async def run(self, statements: Iterable[Statement]) -> tuple[Rows | Written, ...]:
        """Run several statements in one round trip, and stop at the first that fails.

        Args:
            statements: Each is SQL text, or a pair of SQL text and arguments.

        Returns:
            One result for each statement.

        Raises:
            TorporError: As for :meth:`execute`.
        """
        return await self._drive(self._session.run(statements))

    async def commit(self) -> None:
        """Commit the transaction. If the response is lost, the client repeats the request to learn
        the outcome.

        Raises:
            Conflict: The transaction was rolled back. Run it again from the start.
            TorporError: Any other failure, such as ``MayHaveCommitted``. Call ``commit`` again to
                learn the outcome.
        """
        await self._drive(self._session.commit())

    async def rollback(self) -> None:
        """Roll back the transaction. This does nothing if no statement has run.

        Raises:
            MayHaveCommitted: The outcome of an earlier commit is unknown.
        """
        await self._drive(self._session.rollback())

    async def _drive[T](self, exchange: Exchange[T]) -> T:
        return await self._lock.run(drive, self._client, self._session, exchange)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None:
            await self._clean_up(kind, self._session.rollback())
            return
        try:
            await self.commit()
        except TorporError:
            raise
        except BaseException as interruption:
            # The commit may not have been sent, and then its session still holds the write lock.
            await self._clean_up(type(interruption), self._session.abandon())
            raise

    async def _clean_up(self, kind: type[BaseException], exchange: Exchange[None]) -> None:
        if can_clean_up(kind):
            # If this fails, the server ends the transaction once it has been idle too long.
            with rollback_scope(), contextlib.suppress(TorporError):
                await self._drive(exchange)


class AsyncStream:
    """An iterator over the rows of one query, from :meth:`AsyncDatabase.stream`.

    Use it in an ``async with`` block, which runs the query and frees the server's cursor at the
    end. Iteration never ends early without an error: it raises ``Conflict`` if the cursor has
    expired or the database's leader has failed.
    """

    def __init__(self, client: AsyncClient, pages: Pages) -> None:
        self._client = client
        self._pages = pages
        self._lock = AsyncSessionLock()

    @property
    def columns(self) -> tuple[str, ...]:
        """The column names. Empty until the query has run."""
        return self._pages.columns

    @property
    def types(self) -> tuple[str, ...]:
        """The declared column types, with "" for a column that has none."""
        return self._pages.types

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Row:
        if not self._pages.rows:
            await self._lock.run(self._fill)
        if not self._pages.rows:
            raise StopAsyncIteration
        return self._pages.rows.popleft()

    async def _fill(self) -> None:
        while not self._pages.rows and (call := self._pages.request()) is not None:
            self._pages.receive(await self._client.request(call))

    async def aclose(self) -> None:
        """Free the server's cursor, and discard the unread rows."""
        if (call := self._pages.close()) is not None:
            # If the request fails, the cursor expires on the server.
            with close_scope(), contextlib.suppress(TorporError):
                await self._client.request(call, calls.CLOSE_S)

    async def __aenter__(self) -> Self:
        await self._fill()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if can_clean_up(kind):
            await self.aclose()


class AsyncDatabase:
    """One database of the application, from :meth:`AsyncClient.database`.

    Every request can raise :class:`TorporError`; the methods list the subclasses that a caller
    usually handles. An argument that SQLite cannot store raises ``TypeError`` or ``ValueError``
    before anything is sent.
    """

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
        wake: bool | None = None,
        at: Point | None = None,
        timeout: float | None = None,
    ) -> Rows:
        """Run one statement that reads. By default, a hibernating database is read without waiting
        for it to wake.

        Args:
            sql: One SQLite statement, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.
            consistency: ``"weak"`` (the default) reads from the leader. ``"strong"`` also sees
                every acknowledged write across a change of leader. ``"none"`` reads from any
                replica, which may lag.
            wake: By default a hibernating database returns its newest rows, and wakes if it is read
                often. With ``False``, the read does not wake it. With ``True``, the read waits
                until it is awake.
            at: Read an earlier state, as for :meth:`position`. This needs the scope ``admin``.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            All rows of the result.

        Raises:
            SQLError: SQLite rejected the statement.
            NoSuchDatabase: The database has not been created.
            TooLarge: The result exceeds the gateway's limits. Use :meth:`stream`.
            Unavailable: No gateway could run it in time.
        """
        return await self._client.request(
            calls.query(self.name, sql, args, consistency, wake, at), timeout
        )

    async def execute(
        self,
        sql: str,
        args: Arguments = None,
        *,
        idempotency_key: Key = False,
        timeout: float | None = None,
    ) -> Written:
        """Run one statement that writes. The first write creates the database.

        Args:
            sql: One SQLite statement, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.
            idempotency_key: Makes retries safe: the write takes effect once, however often it is
                sent. ``True`` generates a key. A string has 1 to 128 printable ASCII characters and
                no space.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The number of changed rows, the id of the last inserted one, and any ``RETURNING`` rows.

        Raises:
            SQLError: SQLite rejected the statement.
            Unavailable: No gateway could run it in time. Nothing was written.
            MayHaveCommitted: The outcome is unknown. Repeat the write only with the same key.
        """
        return await self._client.request(
            calls.execute(self.name, sql, args, idempotency_key), timeout
        )

    async def dry_run(
        self, sql: str, args: Arguments = None, *, timeout: float | None = None
    ) -> Preview:
        """Return what a statement or a script would change, and change nothing.

        Args:
            sql: One SQLite statement, or several that are separated by semicolons.
            args: The values of its parameters, as a sequence or a mapping.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            SQLError: SQLite would reject the statement.
            Forbidden: The key may only read, or the write would exceed its row limit.
            NoSuchDatabase: The database has not been created.
        """
        return await self._client.request(changes.dry_run(self.name, sql, args), timeout)

    async def transaction(
        self,
        statements: Iterable[Statement],
        *,
        idempotency_key: Key = False,
        timeout: float | None = None,
    ) -> tuple[Rows | Written, ...]:
        """Run a fixed list of statements atomically, in one request.

        Args:
            statements: Each is SQL text, or a pair of SQL text and arguments.
            idempotency_key: As for :meth:`execute`.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            One result for each statement: ``Rows`` for a read, ``Written`` for a write.

        Raises:
            SQLError: SQLite rejected a statement. None of them took effect.
            Unavailable: No gateway could run it in time. Nothing was written.
            MayHaveCommitted: The outcome is unknown. Repeat the write only with the same key.
        """
        return await self._client.request(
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
        """Read a result of any size from one snapshot, page by page.

        Args:
            sql: One SQLite statement, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.
            consistency: As for :meth:`query`.
            page: The number of rows that are fetched and held in memory at a time.

        Returns:
            An iterator over the rows, for use in an ``async with`` block. Nothing has been sent
            yet.

        Raises:
            ValueError: ``sql`` is not exactly one statement that only reads.
        """
        return AsyncStream(self._client, Pages(self.name, sql, args, consistency, page))

    def begin(
        self, *, consistency: Consistency | None = None, immediate: bool = False
    ) -> AsyncTransaction:
        """Begin a transaction that stays open while the program reads, decides and writes.

        Args:
            consistency: With ``"strong"``, it sees every write that was acknowledged before its
                first statement.
            immediate: Take the write lock before the first statement, so that no other writer can
                invalidate its reads.

        Returns:
            The transaction, for use in an ``async with`` block. Nothing has been sent yet.
        """
        session = TransactionSession(self.name, consistency=consistency, immediate=immediate)
        return AsyncTransaction(self._client, session)

    async def atomically[T](
        self,
        work: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        tries: int = TRIES,
        immediate: bool = True,
    ) -> T:
        """Run a function in a transaction and commit, retrying after a conflict.

        Args:
            work: Called with the transaction. It may run several times, so it should have no
                effects outside the database.
            tries: The maximum number of attempts.
            immediate: As for :meth:`begin`. Pass ``False`` if ``work`` only reads.

        Returns:
            What ``work`` returned in the attempt that committed.

        Raises:
            Conflict: The last attempt conflicted too.
            MayHaveCommitted: The outcome of the commit is unknown. It is not retried.
        """
        for pause in pauses(tries):
            try:
                async with self.begin(immediate=immediate) as transaction:
                    return await work(transaction)
            except Conflict:
                if pause is None:
                    raise
                await sleep(pause)
        raise AssertionError

    async def create(self, *, timeout: float | None = None) -> None:
        """Create the database, unless it exists.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            Unavailable: Too few nodes are live or have room for its replicas.
        """
        await self._client.request(calls.create(self.name), timeout)

    async def info(self, *, timeout: float | None = None) -> Info:
        """Return the database's id, and whether it hibernates. This does not wake it.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NoSuchDatabase: The database has not been created.
        """
        return await self._client.request(calls.info(self.name), timeout)

    async def drop(self, *, id: str | None = None, timeout: float | None = None) -> None:
        """Drop the database, which also revokes its tokens. The client's retries never drop a newer
        database of the same name.

        Args:
            id: Drop only the database with this id, from :meth:`info`, and do nothing if it is
                already dropped. Pass it if your program may repeat the call. Defaults to the
                database that has the name now.
            timeout: Seconds for each of the two requests, retries included. Defaults to the
                client's.

        Raises:
            NoSuchDatabase: The database has not been created.
            Conflict: This database never had the given ``id``.
            Forbidden: The API key does not have the scope ``admin``.
        """
        database_id = (await self.info(timeout=timeout)).id if id is None else id
        await self._client.request(calls.drop(self.name, database_id), timeout)

    async def import_file(
        self,
        path: str | PathLike[str],
        *,
        replace: bool = False,
        progress: Progress | None = None,
        timeout: float = IMPORT_S,
    ) -> Imported:
        """Create the database from a SQLite file of any size, or fill it if it is empty.

        All of the file is imported, or nothing. The key needs the scope ``admin``.

        Args:
            path: The path of the file. Nothing may write to the file during the import.
            replace: Import even if the database is not empty. Its old contents stay in its history.
            progress: A function that is called repeatedly with the number of bytes read so far.
            timeout: Seconds for the whole call.

        Returns:
            What was checked, and how to undo the import. Read its ``warnings``, because the import
            succeeds even if some writes to the database will fail, or a full-text index is wrong.

        Raises:
            OSError: The file cannot be read.
            ValueError: The file has a non-empty write-ahead log or journal, or was changed during
                the import.
        """
        call = calls.import_file(self.name, path, replace, progress)
        return await self._client.request(call, timeout)

    async def create_token(
        self,
        *,
        scope: TokenScope = "write",
        expires_in: float | str | None = None,
        row_limit: int | None = None,
        timeout: float | None = None,
    ) -> Token:
        """Issue a token that gives access to this database only. This does not wake the database.

        Args:
            scope: ``"read"`` or ``"write"``.
            expires_in: Seconds, or a duration such as ``"30d"``. By default it does not expire.
            row_limit: The maximum number of rows that one transaction may change, including the
                changes of triggers and cascades. A token with a limit may not change the schema
                either.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The token. It is not stored, so it cannot be shown again.

        Raises:
            NoSuchDatabase: The database has not been created.
            Forbidden: The API key does not have the scope ``admin``.
        """
        return await self._client.request(
            calls.create_token(self.name, scope, expires_in, row_limit), timeout
        )

    async def revoke_tokens(self, *, timeout: float | None = None) -> None:
        """Revoke all tokens that were issued for this database so far. This does not wake it.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NoSuchDatabase: The database has not been created.
            Forbidden: The API key does not have the scope ``admin``.
            Unavailable: A majority of the nodes did not respond. Call it again.
        """
        await self._client.request(calls.revoke_tokens(self.name), timeout)

    async def history(
        self,
        *,
        grep: str = "",
        table: str = "",
        min_rows: int = 0,
        cursor: str | None = None,
        limit: int = 100,
        timeout: float | None = None,
    ) -> History:
        """List the database's writes, newest first. This needs the scope ``admin``.

        Args:
            grep: Only writes whose SQL contains this text, ignoring case.
            table: Only writes that have changed rows of this table.
            min_rows: Only writes that have changed at least this many rows. If ``table`` is given,
                only its rows count.
            cursor: Only writes before this position: the ``next_cursor`` of the previous page.
            limit: The maximum number of entries. A page never has more than 250.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.
        """
        call = calls.history(self.name, grep, cursor, limit, table, min_rows)
        return await self._client.request(call, timeout)

    async def written_rows(
        self, position: str, *, request: str = "", timeout: float | None = None
    ) -> WrittenRows:
        """Return the rows that one write has changed. This needs the scope ``admin``.

        Args:
            position: The write's position, from an entry of :meth:`history`.
            request: The id of one request of that entry. It is needed only if several of the
                entry's requests have changed rows.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NotInHistory: There is no such write.
        """
        return await self._client.request(
            changes.written_rows(self.name, position, request), timeout
        )

    async def revert(
        self,
        position: str,
        *,
        request: str = "",
        skip_conflicts: bool = False,
        dry_run: bool = False,
        idempotency_key: Key = True,
        timeout: float | None = None,
    ) -> Reverted:
        """Undo one write, and keep all later ones. This needs the scope ``admin``.

        Args:
            position: The write's position, from an entry of :meth:`history`.
            request: The id of one request of that entry. It is needed only if several of the
                entry's requests have changed rows.
            skip_conflicts: Skip the rows that conflict with later writes, and list them in the
                result.
            dry_run: Give the same result or error, but change nothing.
            idempotency_key: As for :meth:`execute`, but one is generated by default.
            timeout: Seconds for the whole call, retries included. Defaults to ten minutes.

        Raises:
            Conflict: The revert conflicts with later writes. The error says how, and nothing has
                changed.
            Refused: The write has changed the schema, or the database was restored since.
        """
        call = changes.revert(
            self.name,
            position,
            request,
            skip_conflicts=skip_conflicts,
            dry_run=dry_run,
            key=idempotency_key,
        )
        return await self._client.request(call, timeout or calls.TRANSFER_S)

    async def revert_progress(self, *, timeout: float | None = None) -> str:
        """Return a human-readable description of what a running revert of this database is doing,
        or an empty string if none is running. This needs the scope ``admin``.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.
        """
        return await self._client.request(changes.revert_progress(self.name), timeout)

    async def changes(self, after: str | None = None, *, wait: float = 0.0) -> Changes:
        """Return the changes since a cursor. This neither wakes the database nor keeps it awake.

        Args:
            after: The cursor from the previous call. Without it, the result has no changes, only a
                cursor for the present state. Get that cursor first, and then read the tables.
            wait: Seconds to wait if there is no change yet. A gateway waits for at most 25, so call
                this in a loop.

        Raises:
            CursorReset: The changes since this cursor are not available. Get a new cursor, and then
                read the tables again.
            NoSuchDatabase: The database has not been created, or was dropped.
        """
        timeout = wait + self._client.timeout
        return await self._client.request(changes.since(self.name, after, wait), timeout)

    async def live(self, sql: str, args: Arguments = None) -> AsyncIterator[Rows]:
        """Yield the result of a query, and again whenever a write has changed it.

        Args:
            sql: One SQLite statement that reads.
            args: Its arguments, as a sequence or a mapping.

        Raises:
            TorporError: As for :meth:`query`. A change of leader, a restore or a rate limit does
                not end the iteration.
        """
        cursor = None
        last_result = None
        while True:
            try:
                new_changes = await self.changes(cursor, wait=changes.WAIT_S)
                if cursor is None or new_changes.batches:
                    # Read with strong consistency, because a default read can be slightly stale,
                    # and could miss the write that the change feed has just reported.
                    rows = await self.query(sql, args, consistency="strong", wake=False)
                    if (rows.columns, rows.rows) != last_result:
                        last_result = rows.columns, rows.rows
                        yield rows
                cursor = new_changes.cursor
            except CursorReset:
                cursor = None
            except TorporError as error:
                if not changes.is_transient(error):
                    raise
                await sleep(changes.RETRY_S)

    async def position(self, at: Point = "now", *, timeout: float | None = None) -> str:
        """Convert a point in the database's history, such as a time or a bookmark, to its position
        in the log. This needs the scope ``admin``.

        Args:
            at: A position such as ``"3.1042"``, a bookmark, a ``datetime``, how long ago (``"10m"``
                or a ``timedelta``), or ``"now"``, which includes every acknowledged write.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NotInHistory: The point is older than the history that is kept, is in the future, or is
                an unknown bookmark.
        """
        return await self._client.request(calls.position(self.name, at), timeout)

    async def bookmark(self, name: str, *, at: Point = "now", timeout: float | None = None) -> str:
        """Give a name to a state in the database's history. That state is then kept even after the
        history's retention period. This needs the scope ``admin``.

        Args:
            name: The bookmark's name, which must begin with a letter. An existing bookmark of this
                name is moved.
            at: As for :meth:`position`.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The bookmark's position.
        """
        return await self._client.request(calls.bookmark(self.name, name, at), timeout)

    async def bookmarks(self, *, timeout: float | None = None) -> dict[str, str]:
        """Return the positions of the bookmarks, by their names. This needs the scope ``admin``.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.
        """
        return await self._client.request(calls.bookmarks(self.name), timeout)

    async def delete_bookmark(self, name: str, *, timeout: float | None = None) -> str:
        """Delete a bookmark, and return the position that it had. This needs the scope ``admin``.

        Args:
            name: The bookmark's name.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NotInHistory: There is no such bookmark.
        """
        return await self._client.request(calls.delete_bookmark(self.name, name), timeout)

    async def fork(
        self,
        name: str,
        *,
        at: Point = "now",
        ttl: float | str | None = None,
        timeout: float | None = None,
    ) -> Forked:
        """Create a new database as a copy of this one. Afterwards, neither depends on the other.

        Args:
            name: The name of the new database. The key must be allowed to create it.
            at: As for :meth:`position`. A point in the past needs the scope ``admin``.
            ttl: Seconds, or a duration such as ``"1h"``, after which the fork is dropped.
            timeout: Seconds for the whole call, retries included. Defaults to ten minutes, because
                the call returns only when the fork can serve queries.

        Raises:
            Conflict: A database of that name exists.
            NotInHistory: The point is older than the history that is kept, is in the future, or is
                an unknown bookmark.
        """
        call = calls.fork(self.name, name, at, ttl)
        return await self._client.request(call, timeout or calls.TRANSFER_S)

    async def restore(
        self,
        *,
        at: Point | None = None,
        before: str | None = None,
        idempotency_key: Key = True,
        timeout: float | None = None,
    ) -> Restored:
        """Put the database back to an earlier state. This needs the scope ``admin``.

        It keeps its name, id, tokens and history. Open transactions end with ``Conflict``.

        Args:
            at: The state to go back to, as for :meth:`position`.
            before: An alternative to ``at``: the position of a write, which is undone together with
                all later writes.
            idempotency_key: As for :meth:`execute`, but one is generated by default.
            timeout: Seconds for the whole call, retries included. Defaults to ten minutes, because
                it returns only when the database serves again.

        Returns:
            The position that was restored, and the position to restore in order to undo this call.

        Raises:
            NotInHistory: The point is older than the history that is kept, is in the future, or is
                an unknown bookmark.
            MayHaveCommitted: The outcome is unknown. Repeat the call only with the same key.
        """
        call = calls.restore(self.name, at, before, idempotency_key)
        return await self._client.request(call, timeout or calls.TRANSFER_S)

    async def create_table(
        self, schema: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Create a table.

        Args:
            schema: The whole ``CREATE TABLE`` statement.
            idempotency_key: As for :meth:`execute`.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The number of changed rows, which is 0.

        Raises:
            TorporError: As for :meth:`execute`.
        """
        return await self._client.request(
            calls.create_table(self.name, schema, idempotency_key), timeout
        )

    async def drop_table(
        self, table: str, *, idempotency_key: Key = False, timeout: float | None = None
    ) -> int:
        """Drop a table.

        Args:
            table: Its name, without quotes.
            idempotency_key: As for :meth:`execute`.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The number of changed rows, which is 0.

        Raises:
            TorporError: As for :meth:`execute`.
        """
        return await self._client.request(
            calls.drop_table(self.name, table, idempotency_key), timeout
        )

    async def schema(self, *, timeout: float | None = None) -> Schema:
        """Return the tables and their columns, as in ``schema()["people"].columns``.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NoSuchDatabase: The database has not been created.
        """
        return await self._client.request(calls.schema(self.name), timeout)

    async def settings(self, *, timeout: float | None = None) -> Settings:
        """Return the database's settings.

        Args:
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Raises:
            NoSuchDatabase: The database has not been created.
        """
        return await self._client.request(calls.settings(self.name), timeout)

    async def configure(self, *, foreign_keys: bool, timeout: float | None = None) -> Settings:
        """Change the database's settings.

        Args:
            foreign_keys: Whether foreign keys are enforced, unless a connection's pragma overrides
                it.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The new settings.

        Raises:
            Forbidden: The API key does not have the scope ``admin``.
        """
        return await self._client.request(calls.configure(self.name, foreign_keys), timeout)


class AsyncClient:
    """A client for the databases of one application. The tasks of one event loop (asyncio or trio)
    can share it.

    It fails over between gateways, and retries a request only where that cannot repeat a write. An
    ``async with`` block calls :meth:`connect` and :meth:`disconnect`.

    Args:
        app: The application's name. A key of another application is rejected, so that a program
            never works on the wrong databases. With ``None``, a key of any application is accepted.
        peers: The addresses of one or more gateways, as ``http://host:port`` or
            ``https://host:port``. Any gateway can serve any database. A statement is faster if
            the node that leads its database is among them, because the client then goes there.
        key: An API key of the application.
        timeout: Seconds for a whole call, retries included.
        retry_timeout: Seconds for which a call is retried while every gateway fails. Each gateway
            is tried once even with 0.
        tls: The certificates to trust for https addresses. Defaults to the system's.
        connections: The maximum number of requests at a time. Each has a connection to itself.
        schema: The number of the migration that this program needs. A statement on a database that
            lacks it raises ``Unavailable`` (``schema-behind``). With ``"any"``, this client's
            statements never cause a database to be migrated.
        ignore_blocks: Also run statements on a suspended database. This has an effect only with an
            API key of the scope ``admin`` or ``operator``.

    Raises:
        ValueError: An address or the key is malformed.
    """

    def __init__(
        self,
        app: str | None,
        peers: Sequence[str],
        key: str,
        *,
        timeout: float = 40.0,
        retry_timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        connections: int = 100,
        schema: int | Literal["any"] | None = None,
        ignore_blocks: bool = False,
    ) -> None:
        self.app = app
        self._gateways = Gateways(peers)
        self._headers = client_headers(app, key, schema, ignore_blocks=ignore_blocks)
        self._tls = tls or default_tls(peers)
        self._transport = AsyncTransport(self._tls, connections)
        self.timeout = timeout
        self._retry_timeout = retry_timeout

    def __repr__(self) -> str:
        return f"<AsyncClient of {self.app!r}>"

    async def connect(self) -> Self:
        """Check now that a gateway is reachable and accepts the key. Calling this is optional,
        because other methods connect when they need to.

        Returns:
            This client.

        Raises:
            Unauthorized: The key is not valid.
            Unreachable: No gateway could be reached.
        """
        await self.list(limit=1)
        return self

    async def disconnect(self) -> None:
        """Close all connections. A later call opens new ones."""
        self._transport.close()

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
        """Return a handle for a database. This sends nothing.

        Args:
            name: The database's name within the application. It need not exist yet.
        """
        return AsyncDatabase(self, name)

    async def list(
        self,
        *,
        prefix: str = "",
        cursor: str = "",
        limit: int | None = None,
        timeout: float | None = None,
    ) -> tuple[str, ...]:
        """List the application's databases. This wakes none of them.

        Args:
            prefix: Only names that begin with this.
            cursor: Only names after this one. Pass the last name of a page, without its
                application, to get the next page.
            limit: The maximum number of names. Defaults to all.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The names, in ascending order.
        """
        return await self.request(calls.databases(prefix, cursor, limit), timeout)

    async def query_all(
        self, sql: str, args: Arguments = None, *, match: str = "*", timeout: float = 5.0
    ) -> AsyncIterator[DatabaseRows]:
        """Run one SELECT on many databases, without waking any of them.

        Each database is read as if its pending migrations had been applied. This needs a key that
        opens all databases, of any scope.

        Args:
            sql: One SELECT, with ``?`` or ``:name`` for parameters.
            args: Their values, as a sequence or a mapping.
            match: The names of the databases, with ``*`` for any characters.
            timeout: Seconds for each database. At most 60.

        Yields:
            A result for each database, in the order of the names. Check its ``error``: a database
            that fails raises nothing.
        """
        cursor: str | None = ""
        while cursor is not None:
            call = calls.query_all(self.app, match, sql, args, timeout, cursor)
            page = await self.request(call, calls.QUERY_ALL_S)
            for item in page.items:
                yield item
            cursor = page.next_cursor

    async def follow(
        self, match: str = "*", cursors: Mapping[str, str] | None = None, *, forever: bool = True
    ) -> AsyncIterator[Changes]:
        """Yield the changes of many databases. This neither wakes them nor keeps them awake.

        If a database has no cursor, or its cursor was reset, its first change is a ``reload``,
        which asks you to read its tables. The changes that follow may include some that your read
        has already seen. A rate limit only slows the iteration down.

        Args:
            match: The names of the databases, with ``*`` for any characters.
            cursors: The last cursor of each database, by its name. A consumer that stores each
                cursor together with its output gets every change exactly once.
            forever: Keep waiting for further changes, even through outages. With ``False``, the
                iteration ends when each database has been read once.
        """
        last_cursors = {
            name: at for name, at in (cursors or {}).items() if fnmatchcase(name, match)
        }
        due = set[str]()  # These databases may have changes that were not read yet.
        token = ""  # With this token, a node lists only the databases that have changed since.
        # Only the node that has issued a token recognizes it, and any other node lists all
        # databases. So this loop keeps its own order of gateways, which the failover of another
        # request cannot change.
        gateways = self._gateways.copy()
        while forever or due or not token:
            should_pause = False
            try:
                if forever or not token:
                    wait = 0.0 if due else changes.WAIT_S
                    call = changes.changed(self.app, match, token, wait)
                    changed = await self._send(call, gateways, wait + self.timeout)
                    due.update(changed.databases, last_cursors if changed.all else ())
                    # Behind a load balancer, each request may reach a node that does not recognize
                    # the token and responds at once. Without a pause, this loop would spin.
                    should_pause = changed.all and bool(token)
                    token = changed.token
            except TorporError as error:
                if not changes.is_transient(error, forever=forever):
                    raise
                should_pause = True
            for name in sorted(due):
                try:
                    next_changes = await self.next_changes(name, last_cursors.get(name))
                except TorporError as error:
                    if not changes.is_transient(error, forever=forever):
                        raise
                    should_pause = True
                    continue
                if not next_changes.more:
                    due.remove(name)
                if next_changes.cursor != last_cursors.pop(name, None):
                    yield next_changes
                if next_changes.cursor:
                    last_cursors[name] = next_changes.cursor
            if should_pause:
                await sleep(changes.RETRY_S)

    async def next_changes(self, name: str, cursor: str | None) -> Changes:
        """Return the changes that :meth:`follow` would yield next for one database. This is for a
        consumer that decides for itself when to read each database.

        Args:
            name: The database's name.
            cursor: Its last cursor, or None if it has none.

        Returns:
            The next changes, without waiting for any. They are a ``reload`` if there is no cursor
            or it was reset, and a ``drop`` if the database does not exist.
        """
        database = self.database(name)
        try:
            with contextlib.suppress(CursorReset):
                if cursor is not None:
                    return await database.changes(cursor)
            return Changes(name, (Batch((Change("reload"),)),), (await database.changes()).cursor)
        except NoSuchDatabase:
            return Changes(name, (Batch((Change("drop"),)),), None)

    async def request[T](self, call: Call[T], timeout: float | None = None) -> T:
        """Send a request with failover and retries. All other methods go through this one.

        Args:
            call: The request, from :mod:`torpor.calls`.
            timeout: Seconds for the whole call, retries included. Defaults to the client's.

        Returns:
            The decoded response.
        """
        return await self._send(call, self._gateways, self.timeout if timeout is None else timeout)

    async def _send[T](self, call: Call[T], gateways: Gateways, timeout: float) -> T:
        exchange = conversation(
            call,
            gateways,
            now=time.monotonic(),
            timeout=timeout,
            retry_timeout=self._retry_timeout,
            chance=random.random(),
            app=self.app,
        )
        try:
            step = next(exchange)
            while True:
                step = exchange.send(
                    await (
                        self._transport.send(call, step, self._headers)
                        if isinstance(step, Send)
                        else _sleep_for(step)
                    )
                )
        except StopIteration as end:
            return end.value


async def _sleep_for(pause: Pause) -> Rested:
    await sleep(pause.seconds)
    return Rested(time.monotonic())
