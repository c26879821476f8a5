"""Exports whole databases as SQLite files (``GET export``).

- An export is one consistent state, streamed at its client's pace within ``transfer_timeout``
  (R37). It holds a permit until it ends (P30). A hibernating database is exported from a sealed
  replica, if that has the newest rows (P35).
- The leader's node makes the file from its replica.
"""

from __future__ import annotations

import asyncio
from typing import BinaryIO, Final

from attrs import define, field

from runtime.gateway.api import bodies
from runtime.gateway.api.past import Past
from runtime.gateway.callers.scheduler import Slots
from runtime.gateway.calls import Call, checked
from runtime.gateway.frames import Hop
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.gates import Gates, Permit
from runtime.gateway.routing.link import Sink
from runtime.gateway.routing.messages import Export
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.router import Router
from runtime.gateway.routing.sealed import SealedReader
from runtime.gateway.sandbox import files
from runtime.gateway.upstream.connection import Broken, NotSent

SQLITE: Final = "application/vnd.sqlite3"
OCTETS: Final = "application/octet-stream"
_CHUNK: Final = 1 << 20
_TRIES: Final = 5
_TRIED_ELSEWHERE: Final = ("unavailable", "not-a-member", "not-leading", "stopping")
"""Problem types after which another member may still deliver the file."""


@define(eq=False)
class Exports:
    """``slots`` bounds how many exports this worker runs, for clients and other gateways."""

    slots: Slots
    _gates: Gates
    _queues: Queues
    _router: Router
    _forwarding: Forwarding
    _sealed: SealedReader
    _past: Past
    reading: list[str] = field(factory=list[str], init=False)
    """The files of awake databases that are being exported. A Raft snapshot would abort that."""

    async def run(self, call: Call, sink: Sink) -> None:
        """Send a client the file piece by piece. Raises :class:`ApiError`."""
        body = bodies.decode(call.body, bodies.Export)
        await self._export(call, checked(call, body.database), body.at, sink)

    async def forwarded(self, call: Call, work: Export, sink: Sink) -> None:
        """The same for another gateway."""
        with self.slots.held(call.app, "export"):
            await self._export(call, work.database, None, sink)

    async def _export(self, call: Call, name: str, at: object, sink: Sink) -> None:
        try:
            async with asyncio.timeout_at(call.deadline):
                if isinstance(at, str):
                    await _send(await self._past.exported(call, name, at), sink)
                    return
                if file := await self._sealed.whole(call, name):
                    await _send(file, sink)
                    return
                for tried in range(_TRIES):
                    way = await self._router.way(call, name, tried)
                    if isinstance(way, Permit):
                        if await self._try(way, call, name, _TrackedSink(sink)):
                            return
                        if call.caller.forwarded:
                            raise ApiError("not-leading", "this node does not lead the database")
                        way = await self._queues.others(call.app, name, call.deadline)
                    for hop in self._forwarding.best_first(way):
                        if await self._try(hop, call, name, _TrackedSink(sink)):
                            return
        except TimeoutError:
            raise ApiError("query-timeout", call.too_late) from None
        raise ApiError("unavailable", "no replica could be read")

    async def _try(self, way: Permit | Hop, call: Call, name: str, sink: _TrackedSink) -> bool:
        """Try one way. False means that nothing was sent, and that it may be tried again."""
        try:
            if isinstance(way, Permit):
                await self._local(way, call, sink)
            else:
                await self._elsewhere(way, call, name, sink)
        except Retry:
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

    async def _elsewhere(self, hop: Hop, call: Call, name: str, sink: Sink) -> None:
        try:
            await self._forwarding.link(hop).download(call, Export(name), sink)
        except (NotSent, Broken) as error:
            self._forwarding.avoid(hop)
            raise ApiError("unavailable", str(error)) from None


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
