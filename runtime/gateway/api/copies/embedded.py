"""Serves libSQL's embedded replicas, by the gRPC-Web protocol of sqld, libSQL's server.

The messages are those of ``libsql-replication/proto/`` in libSQL's repository. A client stores the
number of the last frame that it has got, and does not count frames. So the gateway sends the
database's head, which identifies its contents, as that number. The client's other protocol does
count frames, and is rejected at ``GET info``."""

from __future__ import annotations

import struct
import uuid
from collections.abc import Awaitable
from typing import Final

from attrs import frozen

from runtime.common.pages.layout import PAGE
from runtime.common.pages.protobuf import delimited, integer, varint
from runtime.common.requests.calls import checked
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import Progress
from runtime.gateway.api.copies import proxy
from runtime.gateway.api.copies.pull import Pulls
from runtime.gateway.api.copies.wire import Message, malformed
from runtime.gateway.api.endpoint import begin_call
from runtime.gateway.api.hrana.http import GRPC, call_of
from runtime.gateway.edge.exchange import Exchange
from runtime.gateway.routing.queues import Queues

_ENVELOPE: Final = struct.Struct(">BI")
"""The flags and the length that precede a message in gRPC."""
_TRAILER: Final = _ENVELOPE.pack(128, 15) + b"grpc-status:0\r\n"
_FRAME: Final = struct.Struct("<Q8xII")
"""The header of a replication frame, which carries one page: the frame's number, the page's number,
and the database's size in pages if the frame commits (otherwise 0)."""
_FRAME_FIELD: Final = b"\n" + varint(_FRAME.size + PAGE)
_FRAME_PREFIX: Final = b"\n" + varint(len(_FRAME_FIELD) + _FRAME.size + PAGE) + _FRAME_FIELD
"""The tags and lengths that precede each frame in the message ``Frames``."""
_NO_ID: Final = uuid.UUID(int=0)


@frozen
class Embedded:
    """The gRPC endpoints that libSQL's embedded replicas call. Each may raise :class:`ApiError`."""

    pulls: Pulls
    queues: Queues

    async def hello(self, exchange: Exchange) -> None:
        """Answer a replica's handshake with the id of the database's replication log. A new id
        makes the client start over. So the id changes with each restore, because the client's file
        may be newer than both the head that it reports and the restored contents."""
        await self._message(exchange)
        call = begin_call(exchange, "", b"", self.pulls.runs.config.query_timeout_s)
        name = checked(call, exchange.database)
        log_id = _NO_ID
        try:
            described = await self.queues.describe(call.app, name, call.deadline)
            log_id = uuid.uuid5(_NO_ID, f"{described.incarnation} {described.restored}")
        except ApiError as problem:
            if problem.type != "no-such-database":
                raise
        ids = delimited(1, str(log_id).encode()) + delimited(3, str(log_id).encode())
        session = delimited(4, str(_NO_ID).encode())
        # The client pulls until it has reached the index in field 5, so 0 makes it pull once.
        await _respond(exchange, ids + session + integer(5, 0))

    async def frames(self, exchange: Exchange) -> None:
        """Send the pages that a replica lacks, as one transaction."""
        next_frame = Message(await self._message(exchange)).integer(1)
        head = next_frame - 1 if 0 < next_frame < 1 << 63 else None
        call = begin_call(exchange, "", b"", self.pulls.runs.config.transfer_timeout_s)
        name = checked(call, exchange.database)
        async with self.pulls.since(call, name, Progress(head)) as pages:
            size = len(pages) * (len(_FRAME_PREFIX) + _FRAME.size + PAGE)
            if size >= 1 << 32:
                raise ApiError("too-large", "an embedded replica can have 4 GB", limit="result")

            def framing(number: int, is_last: bool) -> bytes:
                return _FRAME_PREFIX + _FRAME.pack(pages.head, number, is_last * pages.count)

            exchange.begin(200, GRPC)
            await pages.send(exchange, _ENVELOPE.pack(0, size), framing, _TRAILER)

    async def describe(self, exchange: Exchange) -> None:
        """Respond with the parameters and result columns of a statement that the replica is about
        to forward."""
        await _respond(exchange, await (await self._forwarded(exchange)).describe())

    async def execute(self, exchange: Exchange) -> None:
        """Run the statements that a replica forwards."""
        await _respond(exchange, await (await self._forwarded(exchange)).execute())

    async def _forwarded(self, exchange: Exchange) -> proxy.Forwarded:
        runs = self.pulls.runs
        call = call_of(exchange, await self._message(exchange), runs.config)
        return proxy.Forwarded(runs, call, checked(call, exchange.database))

    async def _message(self, exchange: Exchange) -> bytes:
        body = await exchange.read_all(self.pulls.runs.config.body_bytes)
        message = body[_ENVELOPE.size :]
        if body[: _ENVELOPE.size] != _ENVELOPE.pack(0, len(message)):
            raise malformed()
        return message


def _respond(exchange: Exchange, message: bytes) -> Awaitable[None]:
    return exchange.respond(_ENVELOPE.pack(0, len(message)) + message + _TRAILER, GRPC)
