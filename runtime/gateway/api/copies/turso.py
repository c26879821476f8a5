"""Turso Sync's ``POST pull-updates``, for ``@tursodatabase/sync`` and ``pyturso``.

The messages are those of ``sync/engine/src/server_proto.rs`` in Turso's repository. A client stores
a *revision*, which it never interprets. So the gateway puts the database's head, which identifies
its contents, into the revision.
"""

from __future__ import annotations

import asyncio
import re
from typing import Final

import orjson
from attrs import frozen

from runtime.common.machine import clock
from runtime.common.operations import changes as feed
from runtime.common.pages.layout import PAGE
from runtime.common.pages.protobuf import delimited, integer, varint
from runtime.common.requests.calls import Call, checked
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import Progress
from runtime.gateway.api.copies.pull import Pages, Pulls
from runtime.gateway.api.copies.wire import Message
from runtime.gateway.api.endpoint import begin_call
from runtime.gateway.api.management import Management
from runtime.gateway.edge.exchange import Exchange

_REVISION: Final = re.compile(r"torpor-([0-9]{1,19})")
_BODY_BYTES: Final = 64 << 10

# These are the numbers of the protobuf fields of a request.
_SERVER_REVISION: Final = 2
_CLIENT_REVISION: Final = 3
_WAIT_MS: Final = 4
_PAGE_SELECTOR: Final = 5
_QUERY_SELECTOR: Final = 7

_POLL_S: Final = 1.0
"""The interval at which a long poll reads a database whose changes cannot be followed, for example
because it does not exist yet."""
_ONLY_WHOLE_DATABASES: Final = (
    "Torpor syncs whole databases without a remote key: remove the options for partial sync, "
    "pullBytesThreshold and remote encryption"
)


@frozen
class TursoSync:
    """Serves ``POST pull-updates``, with which a Turso Sync client updates its local copy."""

    pulls: Pulls
    management: Management

    async def pull(self, exchange: Exchange) -> None:
        """Send the pages that the client's local copy lacks. If it is up to date, wait for a change
        for as long as the request allows (a long poll). Raises :class:`ApiError`."""
        message = Message(await exchange.read_all(_BODY_BYTES))
        is_partial = any(map(message.data, (_SERVER_REVISION, _PAGE_SELECTOR, _QUERY_SELECTOR)))
        if is_partial or b"x-turso-encryption-key" in exchange.headers:
            raise ApiError("bad-request", _ONLY_WHOLE_DATABASES)
        wait_s = min(message.integer(_WAIT_MS) / 1000, feed.LONG_POLL_S)
        call = begin_call(exchange, "", b"", wait_s + self.pulls.runs.config.transfer_timeout_s)
        name = checked(call, exchange.database)
        progress = Progress(_head_in(message.text(_CLIENT_REVISION)), for_turso=True)
        wait_until = clock.monotonic() + wait_s
        cursor = ""
        while True:
            async with self.pulls.since(call, name, progress) as pages:
                left_s = wait_until - clock.monotonic()
                if pages or left_s <= 0:
                    exchange.begin(200, "application/protobuf")
                    await pages.send(exchange, _header(pages), _framing, b"")
                    return
            exchange.ticket.waits = True
            # Without a cursor, the change feed returns one at once, and the loop reads the database
            # again before it waits. So no write is missed between a read and the wait.
            cursor = await self._follow(call, feed.Follow(name, cursor, left_s))

    async def _follow(self, call: Call, follow: feed.Follow) -> str:
        """Wait for a change, and return the next cursor of the change feed. Returns an empty string
        if the feed has failed, as it does after a restore."""
        try:
            body = await self.management.on_database(feed.CHANGES, call, follow)
        except ApiError as problem:
            # If the client has left or its credential has ended, the next read raises that again.
            if problem.type != "cursor-reset":
                await asyncio.sleep(min(_POLL_S, follow.wait))
            return ""
        return orjson.loads(body)["cursor"]


def _head_in(revision: str) -> int | None:
    """Return the head (the id of a database's contents) in a client's revision string, or None if
    the string is not in Torpor's format."""
    match = _REVISION.fullmatch(revision)
    return int(match[1]) if match and int(match[1]) < 1 << 63 else None


def _header(pages: Pages) -> bytes:
    """Return the first message of a response: the new revision, the size of the database in pages,
    and that uncompressed pages follow."""
    revision = f"torpor-{pages.head}".encode()
    message = delimited(1, revision) + integer(2, pages.count) + delimited(3) + integer(8, 1)
    return varint(len(message)) + message


def _framing(number: int, _is_last: bool) -> bytes:
    """Return the beginning of the protobuf message that carries the page ``number``: everything
    before the page's contents. Turso counts pages from 0, and SQLite from 1."""
    fields = integer(1, number - 1) + b"\x12" + varint(PAGE)
    return varint(len(fields) + PAGE) + fields
