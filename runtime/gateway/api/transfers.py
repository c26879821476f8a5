"""Exports and imports whole databases as SQLite files (``GET export``, ``POST import``).

These rules hold:

- An export shows one state of the database. It passes the door, and is counted until its last byte
  is read or it is given up (P30). It is streamed as fast as its client reads, and ends by
  ``transfer_timeout`` (R37). A database that sleeps is read from its sealed copy, if that has the
  newest rows (P35).
- Only the node of the Raft leader asks its rqlited for the file. A follower would cut it off after
  30 s, and take the rest of one that was given up for the answer to a later write (F261).
- An import is one transaction of ordinary statements that only add, and fails when there is a table
  already. rqlited may carry it out long after the client or this worker is gone. Even then nothing
  is lost that others have written meanwhile (F122).
- The file is checked, and written as statements, in a process of its own. Views and triggers in it
  are vetted like statements, so that it cannot bring in what a statement could not (F85).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import BinaryIO, Final

import orjson
from attrs import frozen

from runtime.gateway.api.bodies import Named, decode
from runtime.gateway.calls import MEMBERS, Call
from runtime.gateway.frames import Hop
from runtime.gateway.names import checked
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.doors import Doors, Passage
from runtime.gateway.routing.forwarding import Forwarding, refusal_of
from runtime.gateway.routing.hops import Hops
from runtime.gateway.routing.queries import ForwardedAnswer, Queries
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.sealed import Copies
from runtime.gateway.sql.answers import failure, result_of, results_of, statement_error
from runtime.gateway.sql.present import MARKED
from runtime.gateway.sql.schema import SchemaQuestion
from runtime.gateway.sql.statements import EXECUTE, query_target
from runtime.gateway.untrusted import files
from runtime.gateway.untrusted.file_header import HEADER, MAGIC, plain, size
from runtime.gateway.untrusted.files import FileChecks
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Attempt, Broken, Incoming, NotSent, Response
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.quota import ANYTHING

SQLITE: Final = "application/vnd.sqlite3"
OCTETS: Final = "application/octet-stream"
_BACKUP: Final = "/db/backup?vacuum"
"""A copy made by SQLite. Without ``vacuum``, rqlited would first take a snapshot, at a moment that
nobody has chosen (P36)."""
IMPORT: Final = f"{EXECUTE}&transaction&noparse&timeout="
"""rqlited need not look into these statements: none answers with rows. The time is for a follower,
which would otherwise wait 30 s for its leader."""
_TEXT: Final = 3
"""A file written as statements may have so many times the bytes that a file may have. Blobs have
twice as many as in the file."""
_EXISTS: Final = ("already exists", "there is already ")
"""Errors of definitions whose name is taken. A database without tables may still have a view."""
_CHUNK: Final = 1 << 18
_TRIES: Final = 5
_TRIED_ELSEWHERE: Final = ("unavailable", "not-a-member", "not-leading", "stopping")
"""Refusals after which another member may still give the file."""

Sink = Callable[[bytes], Awaitable[None]]


class Exports:
    """The exports of one worker."""

    def __init__(
        self,
        config: WorkerConfig,
        doors: Doors,
        queues: Queues,
        queries: Queries,
        upstream: Upstream,
        forwarding: Forwarding,
        copies: Copies,
    ) -> None:
        self._copies = copies
        self._doors = doors
        self._queues = queues
        self._queries = queries
        self._upstream = upstream
        self._forwarding = forwarding
        self._hops: Hops = forwarding.hops
        self._refusal_bytes = config.result_bytes

    async def run(self, call: Call, sink: Sink) -> None:
        """Send the file piece by piece. Raises :class:`Refusal`, or :class:`Broken` when the answer
        has already begun."""
        name = checked(call, decode(call.body, Named).database)
        try:
            async with asyncio.timeout_at(call.deadline):
                self._queries.admit(call, name)
                if file := await self._copies.whole(call, name):
                    await _send(file, sink)
                    return
                for tried in range(_TRIES):
                    way = await self._queries.way(call, name, tried)
                    if isinstance(way, Passage):
                        if await self._by(way, call, _Once(sink)):
                            return
                        if call.caller.forwarded:
                            raise Refusal("not-leading", "this node does not lead the database")
                        way = await self._queues.others(call.app, name, call.deadline)
                    for hop in self._hops.best_first(way):
                        if await self._by(hop, call, _Once(sink)):
                            return
        except TimeoutError:
            raise Refusal("query-timeout", call.too_late) from None
        raise Refusal("unavailable", "no replica could be read")

    async def _by(self, way: Passage | Hop, call: Call, sink: _Once) -> bool:
        """Try one way. False means that nothing was sent, and that it may be tried again."""
        try:
            if isinstance(way, Passage):
                await self._local(way, call, sink)
            else:
                await self._elsewhere(way, call, sink)
        except (NotSent, Broken):
            if sink.begun:
                raise
            return False
        except Refusal as refusal:
            if refusal.type not in _TRIED_ELSEWHERE or sink.begun:
                raise
            return False
        return True

    async def _local(self, passage: Passage, call: Call, sink: _Once) -> None:
        try:
            if not await self._queries.leads(call, passage):  # then it has every row (F147)
                raise NotSent("another member leads")
            async with self._upstream.stream(passage.url, _BACKUP, None) as incoming:
                if await incoming.begun != 200:
                    raise failure(
                        (await self._all(incoming)).decode("utf-8", "replace").strip(), write=False
                    )
                head = b""
                async for chunk in incoming:
                    head += chunk
                    if len(head) >= HEADER:
                        break
                if not head.startswith(MAGIC):
                    raise Refusal("unavailable", "rqlited's backup is none")
                rest = _exactly(size(head) - len(head), incoming)
                if live := await self._marked(passage, call):
                    await _send(await files.without_marks(plain(head), rest, live), sink)
                    return
                await sink(plain(head))
                async for chunk in rest:
                    await sink(chunk)
        finally:
            self._doors.leave(passage)

    async def _marked(self, passage: Passage, call: Call) -> Path | None:
        """The file of the database, if its schema has marks in the place of the present (R26)."""
        target = query_target(call.deadline - asyncio.get_running_loop().time(), "weak")
        response = await self._upstream.post(
            passage.url, target, orjson.dumps([MARKED]), self._refusal_bytes, Attempt()
        )
        if not result_of(response, write=False).get("values"):
            return None
        door = self._doors.at(passage.url)
        if door is None or not door.file:
            raise Refusal("unavailable", "its files are not known here")
        return Path(door.file)

    async def _elsewhere(self, hop: Hop, call: Call, sink: _Once) -> None:
        headers = call.hop_headers(call.deadline - asyncio.get_running_loop().time())
        self._forwarding.in_flight += 1
        try:
            async with self._hops.stream(
                hop, MEMBERS + call.endpoint, headers, call.body
            ) as incoming:
                status = await incoming.begun
                if status != 200:
                    raise refusal_of(Response(status, await self._all(incoming)), hop, writes=False)
                async for chunk in incoming:
                    await sink(chunk)
        except (NotSent, Broken):
            self._hops.avoid(hop)
            raise
        finally:
            self._forwarding.in_flight -= 1

    async def _all(self, incoming: Incoming) -> bytes:
        """Read the body of a failure."""
        body = b""
        async for chunk in incoming:
            body += chunk
            if len(body) > self._refusal_bytes:
                break
        return body


async def _exactly(missing: int, chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    """Raises :class:`Broken` unless so many bytes come. When a backup fails, rqlited may write the
    error into it, and end it as if it were whole (F261)."""
    async for chunk in chunks:
        missing -= len(chunk)
        yield chunk
    if missing:
        raise Broken("rqlited's backup has ended too early")


async def _send(file: BinaryIO, sink: Sink) -> None:
    with file:
        while chunk := await asyncio.to_thread(file.read, _CHUNK):
            await sink(chunk)


class _Once:
    """A sink that remembers whether anything was written to it."""

    def __init__(self, sink: Sink) -> None:
        self.begun = False
        self._sink = sink

    async def __call__(self, chunk: bytes) -> None:
        self.begun = True
        await self._sink(chunk)


@frozen
class _Fill:
    """The question that makes the contents of a file. It answers with the JSON body of an import's
    answer."""

    body: bytes
    growth: int = ANYTHING

    def target(self, seconds_left: float) -> str:
        return f"{IMPORT}{max(1, round(seconds_left))}s"

    def answer(self, response: Response) -> bytes:
        for n, result in enumerate(results_of(response, write=True)):
            if "error" in result:
                raise refused(str(result["error"]), first=n == 0)
        return orjson.dumps({"success": True})


def refused(error: str, *, first: bool) -> Refusal:
    """Why a statement has failed, and everything with it. The ``first`` one fails when there is a
    table (:data:`runtime.gateway.untrusted.file_statements.ONLY_IF_EMPTY`)."""
    refusal = statement_error(error, write=True)
    if refusal.type != "sql-error":
        return refusal
    if first:
        return Refusal("not-empty", "others have made tables in it since this import began")
    taken = any(known in error for known in _EXISTS)
    return Refusal("not-empty" if taken else "invalid-file", error)


@frozen
class Imports:
    """The imports of one worker."""

    queries: Queries
    checks: FileChecks
    file_bytes: int
    """The largest file."""

    async def run(self, call: Call) -> bytes:
        name = checked(call, call.database)
        body = await self.checks.body_of(call, _TEXT * self.file_bytes)
        before = await self.queries.read(call, name, SchemaQuestion())
        if isinstance(before, ForwardedAnswer):
            return before.body
        if tables := orjson.loads(before)["tables"]:
            raise Refusal(
                "not-empty", f"it has {len(tables)} tables, {tables[0]['name']!r} among them"
            )
        done = await self.queries.write(call, name, _Fill(body))
        return done.body if isinstance(done, ForwardedAnswer) else done
