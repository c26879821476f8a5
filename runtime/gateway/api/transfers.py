"""Exports and imports whole databases as SQLite files (``GET export``, ``POST import``).

These rules hold:

- An export shows one state of the database. It passes the door, and is counted until its last byte
  is read or it is given up (P30). It is streamed as fast as its client reads, and ends by
  ``transfer_timeout`` (R37). A database that sleeps is read from its sealed copy, if that has the
  newest rows (P35).
- Only the node of the Raft leader makes the file, from its replica's. rqlited's own backup is not
  used: it gives new ids to the rows of a table without a key.
- An import is one transaction of ordinary statements that only add, and fails when there is a table
  already. rqlited may carry it out long after the client or this worker is gone. Even then nothing
  is lost that others have written meanwhile (F122).
- The file is checked, and written as statements, in a process of its own. Its definitions are
  validated, so that it cannot bring in what a statement could not (F85).
- rqlited runs these statements itself, as one batch of the database's writer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import BinaryIO, Final

from attrs import frozen

from runtime.gateway.api.bodies import Named, decode
from runtime.gateway.calls import MEMBERS, Call, checked
from runtime.gateway.frames import Hop
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.forwarding import Forwarding, error_of
from runtime.gateway.routing.gates import Gates, Permit
from runtime.gateway.routing.hops import Hops
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.router import Local, Router
from runtime.gateway.routing.sealed import SealedReader
from runtime.gateway.routing.storage import Storage
from runtime.gateway.routing.write_lock import Rejected
from runtime.gateway.sandbox import files
from runtime.gateway.sandbox.files import FileChecks
from runtime.gateway.sql import batch
from runtime.gateway.upstream.connection import Broken, Incoming, NotSent, Response
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.quota import ANYTHING

SQLITE: Final = "application/vnd.sqlite3"
OCTETS: Final = "application/octet-stream"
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
        gates: Gates,
        queues: Queues,
        router: Router,
        storage: Storage,
        forwarding: Forwarding,
        sealed_reader: SealedReader,
    ) -> None:
        self._sealed = sealed_reader
        self._gates = gates
        self._queues = queues
        self._router, self._storage = router, storage
        self.reading: list[str] = []
        """The files of the awake databases that are being copied. A snapshot would end that."""
        self._forwarding = forwarding
        self._hops: Hops = forwarding.hops
        self._error_bytes = config.result_bytes

    async def run(self, call: Call, sink: Sink) -> None:
        """Send the file piece by piece. Raises :class:`ApiError`, or :class:`Broken` when the
        answer has already begun."""
        name = checked(call, decode(call.body, Named).database)
        try:
            async with asyncio.timeout_at(call.deadline):
                self._storage.admit(call, name)
                if file := await self._sealed.whole(call, name):
                    await _send(file, sink)
                    return
                for tried in range(_TRIES):
                    way = await self._router.way(call, name, tried)
                    if isinstance(way, Permit):
                        if await self._try(way, call, _TrackedSink(sink)):
                            return
                        if call.caller.forwarded:
                            raise ApiError("not-leading", "this node does not lead the database")
                        way = await self._queues.others(call.app, name, call.deadline)
                    for hop in self._hops.best_first(way):
                        if await self._try(hop, call, _TrackedSink(sink)):
                            return
        except TimeoutError:
            raise ApiError("query-timeout", call.too_late) from None
        raise ApiError("unavailable", "no replica could be read")

    async def _try(self, way: Permit | Hop, call: Call, sink: _TrackedSink) -> bool:
        """Try one way. False means that nothing was sent, and that it may be tried again."""
        try:
            if isinstance(way, Permit):
                await self._local(way, call, sink)
            else:
                await self._elsewhere(way, call, sink)
        except (NotSent, Broken, Retry):
            if sink.begun:
                raise
            return False
        except ApiError as problem:
            if problem.type not in _TRIED_ELSEWHERE or sink.begun:
                raise
            return False
        return True

    async def _local(self, permit: Permit, call: Call, sink: _TrackedSink) -> None:
        try:
            replica = self._router.local(permit).replica
            await replica.confirm(call, permit)
            self.reading.append(replica.gate.file)
            try:
                file = await files.exported(replica.source.paths)
            finally:
                self.reading.remove(replica.gate.file)
            await _send(file, sink)
        finally:
            self._gates.leave(permit)

    async def _elsewhere(self, hop: Hop, call: Call, sink: _TrackedSink) -> None:
        headers = call.hop_headers(call.deadline - asyncio.get_running_loop().time())
        self._forwarding.in_flight += 1
        try:
            async with self._hops.stream(
                hop, MEMBERS + call.endpoint, headers, call.body
            ) as incoming:
                status = await incoming.begun
                if status != 200:
                    raise error_of(
                        Response(status, await self._error_body(incoming)), hop, writes=False
                    )
                async for chunk in incoming:
                    await sink(chunk)
        except (NotSent, Broken):
            self._hops.avoid(hop)
            raise
        finally:
            self._forwarding.in_flight -= 1

    async def _error_body(self, incoming: Incoming) -> bytes:
        """Read the body of a failure."""
        body = b""
        async for chunk in incoming:
            body += chunk
            if len(body) > self._error_bytes:
                break
        return body


async def _send(file: BinaryIO, sink: Sink) -> None:
    with file:
        while chunk := await asyncio.to_thread(file.read, _CHUNK):
            await sink(chunk)


class _TrackedSink:
    """A sink that remembers whether anything was written to it."""

    def __init__(self, sink: Sink) -> None:
        self.begun = False
        self._sink = sink

    async def __call__(self, chunk: bytes) -> None:
        self.begun = True
        await self._sink(chunk)


def import_error(error: str) -> ApiError:
    """Why rqlited has rejected a statement of an import, and everything with it."""
    return ApiError(
        "not-empty" if any(known in error for known in _EXISTS) else "invalid-file", error
    )


@frozen
class Imports:
    """The imports of one worker."""

    router: Router
    storage: Storage
    checks: FileChecks
    file_bytes: int
    """The largest file."""

    async def run(self, call: Call) -> bytes:
        name = checked(call, call.database)
        # Before its database is created, so that a bad file leaves nothing behind.
        body = await self.checks.body_of(call, _TEXT * self.file_bytes)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            self.storage.check(call.app, permit.incarnation, ANYTHING)
            try:
                await local.writer.execute(call, permit, [[batch.CHECKS_ON], body[1:-1]])
            except Rejected as rejected:
                if (rejected.index, rejected.error) == (1, batch.FAILED):
                    raise ApiError("not-empty", "it has tables already") from None
                raise import_error(rejected.error) from None
            return b'{"success":true}'

        return await self.router.run(call, name, "writer", work)
