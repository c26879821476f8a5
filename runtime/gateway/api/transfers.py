"""Exports whole databases as SQLite files (``GET export``).

- An export is one consistent state, streamed at its client's pace within ``transfer_timeout``
  (R37). It holds a permit until it ends (P30). A hibernating database is exported from a sealed
  replica, if that has the newest rows (P35).
- The leader's node makes the file from its replica.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import BinaryIO, Final

from runtime.gateway.api.bodies import Export, decode
from runtime.gateway.api.past import Past
from runtime.gateway.calls import MEMBERS, Call, checked
from runtime.gateway.frames import Hop
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.forwarding import Forwarding, error_of
from runtime.gateway.routing.gates import Gates, Permit
from runtime.gateway.routing.hops import Hops
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.router import Router
from runtime.gateway.routing.sealed import SealedReader
from runtime.gateway.sandbox import files
from runtime.gateway.upstream.connection import Broken, Incoming, NotSent, Response
from runtime.gateway.worker_config import WorkerConfig

SQLITE: Final = "application/vnd.sqlite3"
OCTETS: Final = "application/octet-stream"
_CHUNK: Final = 1 << 18
_TRIES: Final = 5
_TRIED_ELSEWHERE: Final = ("unavailable", "not-a-member", "not-leading", "stopping")
"""Problem types after which another member may still deliver the file."""

Sink = Callable[[bytes], Awaitable[None]]


class Exports:
    def __init__(
        self,
        config: WorkerConfig,
        gates: Gates,
        queues: Queues,
        router: Router,
        forwarding: Forwarding,
        sealed_reader: SealedReader,
        past: Past,
    ) -> None:
        self._past = past
        self._sealed = sealed_reader
        self._gates = gates
        self._queues = queues
        self._router = router
        self.reading: list[str] = []
        """The files of awake databases that are being exported. A Raft snapshot would abort
        that."""
        self._forwarding = forwarding
        self._hops: Hops = forwarding.hops
        self._error_bytes = config.result_bytes

    async def run(self, call: Call, sink: Sink) -> None:
        """Send the file piece by piece. Raises :class:`ApiError`, or :class:`Broken` when the
        response has already begun."""
        body = decode(call.body, Export)
        name = checked(call, body.database)
        try:
            async with asyncio.timeout_at(call.deadline):
                if isinstance(body.at, str):
                    await _send(await self._past.exported(call, name, body.at), sink)
                    return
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
            except ApiError as problem:
                if problem.type != "storage-failed":
                    raise
                raise replica.damaged(problem.detail) from None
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
